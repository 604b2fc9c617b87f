"""Runs the clients until the file `stop` exists, then compares the stores with the facts."""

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
from coordination.exceptions import CoordinationError, QueueFull
from coordination.models import Transaction
from tests.support.random_workload.clients import (
    BOUNDED,
    MAX_LENGTH,
    SOLD,
    UNBOUNDED,
    Consumer,
    Observations,
    Publisher,
)
from tests.support.random_workload.models import Fact
from tests.support.random_workload.tasks import work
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
            except (CoordinationError, Error):  # an outage, a deadlock or an expired lease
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
    queues = (UNBOUNDED, BOUNDED, queue("tasks.default"))
    found = {
        "unfinished transactions": unfinished,
        "prepared branches": [gid for using in DATABASES for gid in prepared(using)],
        "torn blocks": set(facts("paired", ["default"])) ^ set(facts("paired", ["bank"])),
        "lost messages": published - seen.delivered,
        "uncommitted deliveries": seen.delivered - published - seen.maybe_published,
        "queues with messages": [it.name for it in queues if it.stats().held or it.peek()],
        "missing runs": due - ran,
        "extra runs": ran - due,
        "error of the counter": SOLD.get() - facts("added").total(),
    }
    if not any(found.values()):
        found["wrong statuses"] = [
            result_id
            for result_id in enqueued
            if work.get_result(result_id).status != ("SUCCESSFUL" if due[result_id] else "FAILED")
        ]
    return {name: difference for name, difference in found.items() if difference}
