"""MAX_TASKS_PER_CHILD and MAX_MEMORY_PER_CHILD replace a child process between tasks."""

import logging
import signal
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from django.contrib.auth.models import Group
from django.db import connections

from coordination.django_tasks.backend_options import worker_options
from coordination.django_tasks.worker import run_worker
from coordination.runtime.children import start_method
from coordination.runtime.children.resident_memory import resident_kib
from tests.support.databases import ALIASES
from tests.support.django_tasks import leaking_tasks
from tests.support.django_tasks.task_queues import finished, summary
from tests.support.queues import agents
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def warnings(tmp_path):
    return tmp_path / "warnings"


@pytest.fixture
def limited_worker(name, tmp_path, warnings):
    """Start a forked worker with a pool of processes and these OPTIONS."""
    started = []

    def start(backend, *, concurrency=1, **options):
        backend.options = {**backend.options, "POOL": "processes", **options}
        chosen = replace(worker_options(backend, name), concurrency=concurrency)

        def work(_):
            handler = logging.FileHandler(warnings)
            handler.setLevel(logging.WARNING)
            # This process has inherited the sockets and threads of earlier tests.
            handler.addFilter(lambda record: "child_process_started" not in record.getMessage())
            logging.getLogger("coordination").addHandler(handler)
            run_worker(backend, {name: chosen})

        connections.close_all()
        started.append(agents.start(tmp_path / "log", work))
        return started[-1]

    yield start
    for agent in started:
        agent.kill()


def pids_of(results):
    """Wait for the tasks, each of which must succeed at its first attempt."""
    assert [summary(finished(result)) for result in results] == [["SUCCESSFUL", 1]] * len(results)
    return [result.return_value for result in results]


def is_running(pid):
    return Path(f"/proc/{pid}").exists()


@pytest.mark.cases(ci=1)
def test_child_is_replaced_after_its_number_of_tasks(every_store, name, limited_worker, warnings):
    results = [leaking_tasks.leak.using(queue_name=name).enqueue() for _ in range(24)]
    limited_worker(every_store, MAX_TASKS_PER_CHILD=8)

    tasks_by_pid = Counter(pids_of(results))

    assert list(tasks_by_pid.values()) == [8, 8, 8]
    until(lambda: not any(map(is_running, tasks_by_pid)))
    until(lambda: every_store.queue(name).stats().held == 0)
    assert warnings.read_text() == ""


def test_child_is_replaced_after_the_task_that_exceeds_its_memory(database, name, limited_worker):
    limited_worker(database, MAX_MEMORY_PER_CHILD=resident_kib() + 50 * 1024)
    leak = leaking_tasks.leak.using(queue_name=name)

    pids = [finished(leak.enqueue(mib)).return_value for mib in (0, 0, 200, 0, 0)]

    assert list(Counter(pids).values()) == [3, 2]


def test_limit_below_the_size_of_a_new_child_warns_once(database, name, limited_worker, warnings):
    results = [leaking_tasks.leak.using(queue_name=name).enqueue() for _ in range(4)]
    limited_worker(database, MAX_MEMORY_PER_CHILD=1)

    assert len(set(pids_of(results))) == 4
    (warning,) = warnings.read_text().splitlines()
    assert "each child runs only one task" in warning


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("may_fork", [True, False])
def test_atomic_tasks_take_effect_once_with_a_child_for_each(
    database, name, limited_worker, warnings, monkeypatch, may_fork
):
    monkeypatch.setattr(start_method, "may_fork", lambda: may_fork)
    tasks = [leaking_tasks.create_group, leaking_tasks.acreate_group] * 2
    results = [
        task.using(queue_name=name).enqueue(f"{name} {number}", name)
        for number, task in enumerate(tasks)
    ]
    limited_worker(database, concurrency=2, ATOMIC=True, MAX_TASKS_PER_CHILD=1)

    assert len(set(pids_of(results))) == 4
    assert Group.objects.filter(name__startswith=name).count() == 4
    assert warnings.read_text() == ""


def test_slow_exit_holds_up_the_shutdown_but_no_task(database, name, limited_worker, tmp_path):
    slow = leaking_tasks.exit_slowly.using(queue_name=name).enqueue(str(tmp_path))
    worker = limited_worker(database, MAX_TASKS_PER_CHILD=1)
    (pid,) = pids_of([slow])

    pids_of([leaking_tasks.leak.using(queue_name=name).enqueue()])
    assert is_running(pid)
    worker.send(signal.SIGTERM)
    (tmp_path / "go").touch()

    assert worker.wait() == 0
    assert (tmp_path / "exited").exists()


def test_shutdown_among_replacements_uses_no_attempt(database, name, limited_worker, warnings):
    results = [leaking_tasks.leak.using(queue_name=name).enqueue() for _ in range(40)]
    worker = limited_worker(database, concurrency=3, MAX_TASKS_PER_CHILD=1)
    finished(results[3])

    worker.send(signal.SIGTERM)

    assert worker.wait() == 0
    assert {tuple(summary(result)) for result in results} <= {("SUCCESSFUL", 1), ("READY", 0)}
    waiting = sum(result.status == "READY" for result in results)
    stats = database.queue(name).stats()
    assert (stats.ready, stats.held) == (waiting, waiting)
    assert warnings.read_text() == ""
