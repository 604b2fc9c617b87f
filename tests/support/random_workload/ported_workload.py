"""Disrupts `concord run` under random tasks, then compares each task's record with its effects."""

import os
import random
import signal
import sys
import threading
from collections import Counter
from contextlib import ExitStack, suppress
from datetime import timedelta
from pathlib import Path

import psutil
from django.db import transaction
from django.utils import timezone

from coordination import HandlerTimeout
from coordination.django_tasks import TaskCancelled, stop
from coordination.django_tasks.policy import policy_of
from coordination.django_tasks.tables import TaskRow
from coordination.queues.core.retry_rules import attempts_of
from tests.support.process_trees import assert_all_exit
from tests.support.random_workload import group_workload
from tests.support.random_workload.models import Fact
from tests.support.random_workload.ported_tasks import (
    ATOMIC,
    LOG,
    PARTS,
    PLAIN,
    STAGES,
    Declined,
    job,
    logged,
    timed_job,
)
from tests.support.supervisor.projects import in_background
from tests.support.waiting import pass_time, until

SUPERVISOR = [sys.executable, "manage.py", "concord", "run", "--only", "tasks,sweep"]
SUPERVISOR += ["--drain-timeout", "2"]
BACKLOG_MAX = 10
"""The client pauses at this many waiting tasks, so that a slow machine can catch up."""
PATIENCE_S = 120
FINAL_ERRORS = (Declined, HandlerTimeout, TaskCancelled)
"""With these settings, only a crash or a deploy leads to another attempt."""


def run(seed, *, rounds, skips_heartbeat_timeout):
    """Run the workload. Raises AssertionError if a record is not true."""
    LOG.touch()
    client = RandomClient(random.Random(f"{seed} client"))
    groups = group_workload.GroupClient(random.Random(f"{seed} groups"))
    with ExitStack() as stack:
        disruptor = Disruptor(random.Random(f"{seed} disruptor"), stack)
        client.start()
        groups.start()
        for _ in range(rounds):
            disruptor.run_round()
        client.finish()
        groups.finish()
        until(lambda: not held_messages(), "the queues are empty", within_s=PATIENCE_S)
        if skips_heartbeat_timeout:  # a killed last attempt shows as running for a minute
            expired = timezone.now() - timedelta(minutes=1)
            TaskRow.objects.filter(status="RUNNING").update(heard_until=expired)
        results = client.results + disruptor.results
        with suppress(AssertionError):  # The assertion below names the differences.
            until(lambda: not any(untrue_records(results)), within_s=PATIENCE_S)

    found = list(untrue_records(results))
    assert not found, "\n".join(found)
    assert {id_ for id_, _ in logged("started")} <= set(
        TaskRow.objects.values_list("pk", flat=True)
    )
    outcomes = Counter(f"{result.task.queue_name} {outcome(result)}" for result in results)
    print(*(f"{count:5} {name}" for name, count in sorted(outcomes.items())), sep="\n")
    print(group_workload.summary())


class RandomClient(threading.Thread):
    """Enqueues short tasks, and rolls back or stops some of them."""

    def __init__(self, chance):
        super().__init__(daemon=True)
        self.chance = chance
        self.results = []
        self.stopping = threading.Event()
        self.has_finished = False

    def run(self):
        while not self.stopping.wait(0.05):
            waiting = TaskRow.objects.filter(status="READY").exclude(call__queue=PARTS)
            if waiting.count() < BACKLOG_MAX:
                self.enqueue()
            if self.results and self.chance.random() < 0.2:
                self.stop_recent_task()
        self.has_finished = True

    def finish(self):
        self.stopping.set()
        self.join()
        assert self.has_finished, "the client has raised an error"

    def enqueue(self):
        task = self.chance.choice((job, timed_job))
        task = task.using(queue_name=self.chance.choice((PLAIN, ATOMIC)))
        commits = self.chance.random() < 0.9
        with transaction.atomic():
            result = task.enqueue(
                held_at=self.chance.choice(STAGES),
                seconds=self.chance.choice((0, 0, 0, 0.05, 0.2, 1)),  # the last meets the timeout
                fails=self.chance.random() < 0.15,
            )
            transaction.set_rollback(not commits)
        if commits:
            self.results.append(result)

    def stop_recent_task(self):
        result = self.chance.choice(self.results[-5:])
        with transaction.atomic():
            stop(result.id)
            pass_time(self.chance.choice((0, 0.2)))
            transaction.set_rollback(self.chance.random() < 0.4)


class Disruptor:
    """Holds tasks at known stages, and then ends their attempts in each way."""

    def __init__(self, chance, stack):
        self.chance = chance
        self.stack = stack
        self.results = []
        self.start_supervisor()

    def start_supervisor(self):
        self.supervisor = self.stack.enter_context(in_background(SUPERVISOR, Path.cwd()))

    def run_round(self):
        ways = [self.kill_processes, self.kill_worker, self.deploy, self.stop, self.time_out]
        for disrupt in self.chance.sample(ways, len(ways)):
            gate = Path(f"gate-{len(self.results)}")
            disrupt(self.hold_tasks(timed_job if disrupt == self.time_out else job, gate))
            gate.touch()

    def hold_tasks(self, task, gate):
        places = [
            (ATOMIC, "in its hook"),
            (ATOMIC, self.chance.choice(STAGES)),
            (PLAIN, self.chance.choice(STAGES)),
        ]
        held = []
        for queue_name, stage in places:
            calls = [{"held_at": stage, "gate": str(gate)}]
            held += group_workload.enqueue_group(task.using(queue_name=queue_name), calls)
        self.results += held

        def have_arrived():
            pids = dict(logged("held"))
            return all(result.id in pids or has_ended_attempt(result) for result in held)

        until(have_arrived, "the tasks are held", within_s=PATIENCE_S)
        return held

    def kill_processes(self, held):
        """Kill the children that run the tasks. With threads, that is the worker."""
        pids = dict(logged("held"))
        victims = {pids.get(result.id) for result in held}
        kill([process for process in self.supervisor.descendants() if process.pid in victims])

    def kill_worker(self, _held):
        """Kill the supervisor and all its processes, as the loss of a machine would."""
        kill([psutil.Process(self.supervisor.process.pid), *self.supervisor.descendants()])
        self.start_supervisor()

    def deploy(self, _held):
        self.supervisor.stop()
        self.start_supervisor()

    def stop(self, held):
        for result in held:
            stop(result.id)
        if job.get_backend().options["POOL"] == "threads":  # a stop does not interrupt a hook there
            held = [result for result in held if result.kwargs["held_at"] != "in its hook"]
        self.wait_until_cut_off(held)

    def time_out(self, held):
        self.wait_until_cut_off(held)

    def wait_until_cut_off(self, held):
        until(lambda: all(map(has_ended_attempt, held)), "the attempts end", within_s=PATIENCE_S)


def kill(processes):
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
    if processes:
        assert_all_exit(processes)


def has_ended_attempt(result):
    result.refresh()
    return result.is_finished or bool(result.errors)


def held_messages():
    return sum(job.get_backend().queue(name).stats().held for name in (PLAIN, ATOMIC, PARTS))


def outcome(result):
    return [str(result.status), *(error.exception_class.__name__ for error in result.errors)]


def untrue_records(results):
    """Describe each task whose record disagrees with its effects, its starts or its policy."""
    starts = Counter(id_ for id_, _ in logged("started"))
    effects = Counter(Fact.objects.filter(kind="effect").values_list("name", flat=True))
    for result in results:
        result.refresh()
        counts = {"starts": starts[result.id], "effects": effects[result.id]}
        for rule in broken_rules(result, **counts):
            queue_name = result.task.queue_name
            yield f"{result.id} {rule}: {queue_name} {result.kwargs} {outcome(result)} {counts}"
    yield from group_workload.broken_follow_ups()


def broken_rules(result, *, starts, effects):
    is_atomic = result.task.queue_name == ATOMIC
    is_successful = result.status == "SUCCESSFUL"
    max_attempts = policy_of(result.task).max_attempts
    errors = [error.exception_class for error in result.errors]

    if not result.is_finished:
        yield "is left waiting"
    if is_successful and not effects:
        yield "is SUCCESSFUL without its effect"
    if is_atomic and effects != int(is_successful):
        yield "has not committed exactly if it is SUCCESSFUL"
    if max_attempts == 1 and starts > 1:
        yield "has started again"
    if any(error in (Declined, HandlerTimeout) for error in errors[:-1]):
        yield "was retried after its own error"
    has_given_up = result.status == "FAILED" and errors[-1] not in FINAL_ERRORS
    if has_given_up and max_attempts > 1 and last_attempt(result) < max_attempts:
        yield "was not retried after a crash or a deploy"


def last_attempt(result):
    """Return the queue's count, which includes the deliveries that a kill kept from starting."""
    receipt = TaskRow.objects.get(pk=result.id).receipt
    return attempts_of(receipt) if receipt else result.attempts
