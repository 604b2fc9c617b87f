"""Health checks the locks of a PostgreSQL store outside the coordinator's database."""

from contextlib import ExitStack
from uuid import uuid4

import pytest
from django.db import connections

from coordination import lock, semaphore
from coordination.health.api import read_health
from coordination.health.types import Cause
from coordination.locks.core.types import LockMode, LockRequest, Resource, ResourceKind
from coordination.locks.stores.backends import lock_store
from tests.support.dashboard import locks as records
from tests.support.databases import ALIASES, replaced_database
from tests.support.health import all_processes_running
from tests.support.scratch_databases import migrated_template

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _separate_store(settings, _django_db_helper):
    stores = settings.COORDINATION["STORES"] | {"other": {"BACKEND": "database", "USING": "bank_a"}}
    with replaced_database("bank_a", template=migrated_template()):
        settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
        with all_processes_running():
            yield


def problems():
    return {problem.key: problem for problem in read_health(fresh=True).problems}


def move_back(seconds):
    with connections["bank_a"].cursor() as cursor:
        cursor.execute(f"UPDATE concord_event_row SET at = at - interval '{seconds} s'")
        cursor.execute(f"UPDATE concord_lock_claim SET since_us = since_us - {seconds * 1_000_000}")


def claim(name, owner, kind=ResourceKind.LOCK):
    """Acquire the lock, or leave a waiter in its queue."""
    request = LockRequest(
        resource=Resource(kind, name),
        id=uuid4().hex,
        mode=LockMode.EXCLUSIVE,
        ttl_ms=600_000,
        owner=owner,
        context=owner,
        metadata="{}",
        result_ttl_ms=1,
    )
    lock_store("other").acquire(request, waiter_ttl_ms=600_000)
    return request


def test_only_repeated_timeouts_behind_one_holder_are_a_problem():
    makers = {
        "export": lambda: lock("export", using="other"),
        "passed-on": lambda: lock("passed-on", using="other"),
        "full": lambda: semaphore("full", 1, using="other"),
        "busy": lambda: semaphore("busy", 2, using="other"),
    }

    def time_out_on_each():
        for make in makers.values():
            assert make().acquire(wait=0.02) is None

    with ExitStack() as held, ExitStack() as briefly_held:
        for name in ("export", "full", "busy"):
            held.enter_context(makers[name]())
        for name in ("passed-on", "busy"):
            briefly_held.enter_context(makers[name]())
        time_out_on_each()
        move_back(40)
        time_out_on_each()
        assert problems() == {}

        briefly_held.close()
        for name in ("passed-on", "busy"):
            held.enter_context(makers[name]())
        time_out_on_each()
        move_back(40)
        found = problems()

    assert {key for _cause, key in found} == {"other lock export", "other semaphore full"}
    problem = found[Cause.LOCK_STUCK, "other lock export"]
    assert str(problem.title) == "The lock export is stuck"
    assert str(problem.effect).startswith("3 waiters have timed out behind the holder")
    assert problems() == {}


def test_hold_of_an_hour_is_a_problem_while_others_wait():
    for name in ("patient", "queue-is-empty", "unwanted"):
        claim(name, "ann")
    claim("patient", "bob")
    for candidate in ("cat", "dan"):
        claim("leader", candidate, ResourceKind.ELECTION)
    move_back(3_000)
    assert problems() == {}

    move_back(700)
    assert lock("queue-is-empty", using="other").acquire(wait=0.02) is None

    found = problems()
    assert {key for _cause, key in found} == {"other lock patient", "other lock queue-is-empty"}
    effect = str(found[Cause.LOCK_STUCK, "other lock patient"].effect)
    assert effect == "1 caller is waiting behind the holder ann. The hold has lasted over an hour."


def test_a_deadlock_with_a_recorded_lock_is_named_once_it_has_lasted():
    waiting = records.queued("ann", context="ann", since="2020-01-01T00:00:00+00:00")
    record = records.record("x", holders=[records.held("bob", 1, context="bob")], waiters=[waiting])
    record.waiting_since = "2020-01-01T00:00:00+00:00"
    record.until = None
    record.save()
    claim("y", "ann")
    waiter = claim("y", "bob")
    assert problems() == {}

    move_back(11)

    problem = problems()[Cause.DEADLOCK, ""]
    assert str(problem.title) == "2 locks are deadlocked: x, y"
    assert "ann" in str(problem.fix)
    lock_store("other").release(waiter)
    assert problems() == {}
