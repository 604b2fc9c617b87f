"""The doctor's reports on the observer, queue backlogs and dead letters."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from coordination.doctor import observer
from coordination.observing.records import Verdict
from coordination.queues.observe.records import QueueRecord
from coordination.workers.types import ProcessKind
from tests.support.dashboard.workers import forget_workers, tell
from tests.support.databases import WITH_LEDGERS

pytestmark = WITH_LEDGERS


@pytest.fixture(autouse=True)
def _no_heartbeats():
    forget_workers()
    yield
    forget_workers()


def create_verdict(*, seconds_ago: int) -> None:
    at = timezone.now() - timedelta(seconds=seconds_ago)
    Verdict.objects.create(name="atomicity", state="HOLDS", checked_at=at, period_s=2)


def create_queue_record(name: str, *, waited_s: int, ready: int = 0, dead: int = 0) -> None:
    now = timezone.now()
    QueueRecord.objects.create(
        key=f"redis {name}",
        store="redis",
        name=name,
        sampled_at=now,
        oldest_at=now - timedelta(seconds=waited_s) if ready else None,
        ready=ready,
        dead=dead,
        dead_letter="" if name.endswith(".dlq") else f"{name}.dlq",
    )


def test_missing_observer_is_reported() -> None:
    (never,) = observer.probe().messages
    create_verdict(seconds_ago=100)
    (silent,) = observer.probe().messages

    assert (never.id, silent.id) == ("concord.W145", "concord.W145")
    assert "`concord observe` has never run" in never.msg
    assert re.search(r"`concord observe` has not reported for 1\d\d s", silent.msg)


def test_observer_that_stopped_after_a_recent_audit_is_reported() -> None:
    create_verdict(seconds_ago=0)

    assert observer.probe().detail == "is not running"


def test_backlogs_and_dead_letters_are_reported() -> None:
    tell("observe@orders-1", kind=ProcessKind.OBSERVE)
    create_verdict(seconds_ago=1)
    create_queue_record("flows", ready=5, waited_s=1)
    create_queue_record("emails", ready=64, waited_s=633)
    create_queue_record("images", dead=3, waited_s=0)
    create_queue_record("images.dlq", ready=3, waited_s=900)
    found = {str(message.id): message.msg for message in observer.probe().messages}

    assert set(found) == {"concord.W146", "concord.W147"}
    assert all(part in found["concord.W146"] for part in ("'emails'", "'redis'", " 64 ", "633 s"))
    assert all(part in found["concord.W147"] for part in ("'images'", "'redis'", " 3 "))
