"""An observer process loses no counter change, although it is killed repeatedly."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from coordination import counter
from coordination.base.observer.records import Verdict, Violation
from coordination.counters.observe.records import CounterRecord
from tests.support.connections.own_redis import OwnRedis
from tests.support.counters.counter_observing import covered
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

ROUNDS = 3
CHANGES = 200


@contextmanager
def observer(environment: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """Run `manage.py concord observe` in a process that the test kills."""
    running = subprocess.Popen(
        [sys.executable, "manage.py", "concord", "--skip-checks", "observe"],
        env=environment,
        cwd=Path(__file__).parents[3],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        yield running
    finally:
        running.kill()
        running.wait()


def known(name: str) -> int:
    """Return the number of recorded changes of the counter."""
    return sum(CounterRecord.objects.filter(name=name).values_list("changes", flat=True))


def test_killed_observer_neither_loses_nor_duplicates_changes(
    own: OwnRedis, process_environment: dict[str, str]
) -> None:
    redis_url = own.url.removesuffix("/1") + "/0"
    environment = process_environment | {"REDIS_URL": redis_url}
    hot, cold = counter("hot"), counter("cold", minimum=0)
    for turn in range(1, ROUNDS + 1):
        before = known("hot")
        with observer(environment):
            for _ in range(CHANGES):
                hot.add(1)
            cold.add(1)
            # Kill it at an arbitrary point of its work.
            until(lambda seen=before: known("hot") > seen)
        hot.add_many([1] * 50)
        assert known("cold") <= turn

    with observer(environment):
        until(lambda: known("hot") == ROUNDS * (CHANGES + 50))
        until(lambda: Verdict.objects.filter(name="counter_history", state="HOLDS").exists())
    assert covered("hot") == list(range(1, ROUNDS * (CHANGES + 50) + 1))
    assert CounterRecord.objects.get(name="cold").value == ROUNDS
    assert not Violation.objects.exists()


def test_observer_process_detects_an_external_write(
    own: OwnRedis, process_environment: dict[str, str]
) -> None:
    environment = process_environment | {"REDIS_URL": own.url.removesuffix("/1") + "/0"}
    counter("a").add(3)
    with observer(environment):
        until(lambda: Verdict.objects.filter(state="HOLDS", checked=1).exists())
        (key,) = own.client().keys("*:value:a")
        own.client().set(key, "9 1")
        until(lambda: Violation.objects.filter(gid="redis a").exists())
        until(lambda: CounterRecord.objects.filter(name="a").exclude(disputed="").exists())
    assert Violation.objects.get().sentence.startswith("the stored value is 9")
