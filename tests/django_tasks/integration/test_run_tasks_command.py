"""``manage.py concord run-tasks`` runs Django tasks until it is stopped."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from pytest_django import Settings

from coordination.django_tasks.framework import BaseTaskBackend
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessKind
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.cut_off_tasks import exporting, lines
from tests.support.django_tasks.task_queues import summary
from tests.support.examples.bank_worker import running
from tests.support.queues.handlers import LOG, told
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TASKS = {
    "default": {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"USING": "database"},
    }
}
OTHER = BaseTaskBackend.__module__.replace("backends.base", "backends.immediate.ImmediateBackend")
PROGRAM = f"""
import sys
from config import settings
settings.TASKS = {TASKS!r}
from django.core.management import execute_from_command_line
execute_from_command_line(["manage.py", "concord", "run-tasks"])
"""


@pytest.fixture(autouse=True)
def _tasks(settings: Settings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings.TASKS = TASKS
    monkeypatch.setenv(LOG, str(tmp_path / "log"))
    told().touch()


def kind_and_pid(heard: LastHeartbeat) -> tuple[ProcessKind, int]:
    return heard.report.kind, heard.report.pid


def test_runs_tasks_of_all_queues_and_finishes_them_on_shutdown(
    process_environment: dict[str, str],
) -> None:
    begun = [
        task_bodies.slow.enqueue("one"),
        task_bodies.slow.using(queue_name="mail").enqueue("two"),
    ]
    environment = process_environment | {LOG: os.environ[LOG]}
    with running(environment, "-c", PROGRAM) as process:
        until(lambda: told().read_text().count("begun") == 2)
        kept = get_heartbeat_store()
        assert kept is not None
        until(lambda: (ProcessKind.PERFORM, process.pid) in map(kind_and_pid, kept.read()))
        process.send_signal(signal.SIGTERM)
        said, _ = process.communicate(timeout=20)
        assert process.returncode == 0, said
        assert "default, mail on 'database', concurrency 4" in said
    for result in begun:
        result.refresh()
    assert [result.return_value for result in begun] == ["one", "two"]


def test_concord_run_puts_a_long_task_back_before_its_drain_ends(process_environment, tmp_path):
    log = str(tmp_path / "export.log")
    result = exporting.enqueue(log)
    (tmp_path / "deployed.py").write_text(f"from config.settings import *\nTASKS = {TASKS!r}\n")
    arguments = ["run", "--only=tasks", "--drain-timeout=8", "--settings=deployed"]
    with running(
        process_environment, "-m", "django", "concord", *arguments, f"--pythonpath={tmp_path}"
    ) as process:
        until(lambda: "locked" in lines(log))
        process.send_signal(signal.SIGTERM)
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0, output
    assert (summary(result), lines(log)[-1]) == (["READY", 0], "TaskInterrupted")


@pytest.mark.parametrize(
    ("arguments", "tasks", "word"),
    [
        (["other"], {}, "'other' is not one of the backend's QUEUES"),
        ([], {"QUEUES": []}, "QUEUES is empty"),
        (["--backend", "mail"], {}, "mail"),
        ([], {"BACKEND": OTHER}, "ImmediateBackend"),
    ],
)
def test_invalid_arguments_fail_at_once(
    settings: Settings, arguments: list[str], tasks: dict[str, object], word: str
) -> None:
    settings.TASKS = {"default": TASKS["default"] | tasks}
    with pytest.raises(CommandError, match=word):
        call_command("concord", "run-tasks", *arguments)
