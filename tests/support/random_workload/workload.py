"""Runs the clients until the file `stop` exists, then compares the stores with the facts."""

import json
import random
import threading
import traceback
from collections import Counter
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
from django.db import Error, connections

from coordination import queue
from coordination.django_tasks import TaskCancelled
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import CoordinationError, QueueFull
from coordination.models import Transaction
from coordination.queues.core.retry_rules import attempts_of
from tests.support.random_workload.clients import (
    BOUNDED,
    MAX_LENGTH,
    SOLD,
    UNBOUNDED,
    Consumer,
    Observations,
    Publisher,
    TaskOperator,
)
from tests.support.random_workload.models import Fact
from tests.support.random_workload.tasks import LIMITS, PLAIN_QUEUE, STARTS, Fatal, work
from tests.support.waiting import pass_time, until

PUBLISHERS = 5
DATABASES = ("default", "bank")
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"


def run(seed):
    """Run the workload. Raises AssertionError if a guarantee was broken."""
    seen = Observations()
    draining = threading.Event()
    drained = threading.Event()
    publishers = [
        start(Publisher(seen, random.Random(f"{seed} publisher {number}")).step, draining, seen)
        for number in range(PUBLISHERS)
    ]
    operator = TaskOperator(seen, random.Random(f"{seed} operator"))
    publishers.append(start(operator.step, draining, seen))
    readers = [start(partial(check_length, seen), drained, seen)]
    for number, source in enumerate((UNBOUNDED, UNBOUNDED, BOUNDED)):
        consumer = Consumer(seen, random.Random(f"{seed} consumer {number}"), source, draining)
        readers.append(start(consumer.step, drained, seen))

    until(Path("stop").exists, within_s=900)
    stop(publishers, draining)
    with suppress(AssertionError):  # The assertion below names the differences.
        until(lambda: not differences(seen), within_s=120, retry_on=(CoordinationError,))
    stop(readers, drained)

    found = differences(seen)
    assert not found, found
    assert not seen.violations, seen.violations
    # No rollback or crash has leaked capacity.
    BOUNDED.publish_many(range(MAX_LENGTH))
    with pytest.raises(QueueFull):
        BOUNDED.publish("too many")


def start(step, stopping, seen):
    def repeat():
        while not stopping.wait(0.03):
            try:
                step()
            except CoordinationError, Error:  # an outage, a deadlock or an expired lease
                connections.close_all()
                pass_time(0.2)
            except Exception:  # noqa: BLE001
                seen.violations.append(traceback.format_exc())
        connections.close_all()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    return thread


def stop(threads, stopping):
    stopping.set()
    until(lambda: not any(thread.is_alive() for thread in threads))


def check_length(seen):
    if (length := BOUNDED.stats().held) > MAX_LENGTH:
        seen.violations.append(f"the bounded queue held {length} messages")


def facts(kind, databases=DATABASES):
    names = Fact.objects.filter(kind=kind).values_list("name", flat=True)
    return Counter(name for using in databases for name in names.using(using))


def prepared(using):
    with connections[using].cursor() as cursor:
        return cursor.execute(PREPARED).fetchall()


def differences(seen):
    """Return what differs from the state in which all committed work is done, and no other."""
    # Read first, because the facts are final only once every transaction has ended.
    unfinished = list(Transaction.objects.filter(ended_at=None).values_list("gid", flat=True))
    published = seen.published | set(map(int, facts("published")))
    enqueued = facts("enqueued")
    due = enqueued + facts("retried") - facts("cancelled")
    ran = facts("ran")
    queues = (UNBOUNDED, BOUNDED, queue("tasks.default"), queue(f"tasks.{PLAIN_QUEUE}"))
    found = {
        "unfinished transactions": unfinished,
        "prepared branches": [gid for using in DATABASES for gid in prepared(using)],
        "torn blocks": set(facts("paired", ["default"])) ^ set(facts("paired", ["bank"])),
        "lost messages": published - seen.delivered,
        "uncommitted deliveries": seen.delivered - published - seen.maybe_published,
        "queues with messages": [it.name for it in queues if it.stats().held or it.peek()],
        "missing runs": due - ran,
        "extra runs": ran - due,
        "changes that no unique task saw": facts("changed"),
        "error of the counter": SOLD.get() - facts("added").total(),
    }
    if not any(found.values()):
        found["wrong statuses"] = [
            result_id
            for result_id in enqueued
            if work.get_result(result_id).status != ("SUCCESSFUL" if due[result_id] else "FAILED")
        ]
        found["broken policies"] = list(broken_policies(seen))
    return {name: difference for name, difference in found.items() if difference}


def broken_policies(seen):
    """Describe each task of the plain queue that has not run as its options and its stop demand."""
    starts = [json.loads(line) for line in STARTS.read_text().splitlines()]
    runs = Counter(result_id for result_id, _ in starts)
    stopped = facts("stopped")

    for result_id, started_at in starts:
        if started_at > seen.stopped_at.get(result_id, started_at):
            yield f"{result_id} started after its stop"
    for name, limit in LIMITS.items():
        for result_id in facts(name):
            status, errors = outcome(result_id)
            if runs[result_id] > limit:
                yield f"{name} {result_id} ran {runs[result_id]} times"
            if not runs[result_id] and WorkerVanished not in errors:
                yield f"{name} {result_id} never ran: {errors}"
            if status != "FAILED" or last_attempt(result_id) < limit:
                yield f"{name} {result_id} has attempts left: {status}, {errors}"
    for result_id in facts("choosy"):
        status, errors = outcome(result_id)
        if status != "FAILED" or errors[-1:] != [Fatal] or errors.count(Fatal) > 1:
            yield f"choosy {result_id} did not end at its first Fatal: {status}, {errors}"
    for result_id in facts("stoppable"):
        status, errors = outcome(result_id)
        is_cancelled = status == "FAILED" and errors[-1:] == [TaskCancelled]
        if status != "SUCCESSFUL" and not (is_cancelled and stopped[result_id]):
            yield f"stoppable {result_id} was lost: {status}, {errors}"


def outcome(result_id):
    result = work.get_backend().get_result(result_id)
    return result.status, [error.exception_class for error in result.errors]


def last_attempt(result_id):
    """Return the queue's count, which includes the deliveries that a kill kept from starting."""
    receipt = TaskRow.objects.get(pk=result_id).receipt
    return attempts_of(receipt) if receipt else 0
