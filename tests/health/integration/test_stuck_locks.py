"""A lock that keeps others waiting in vain is a problem. Contention and elections are not."""

import asyncio
import secrets
from dataclasses import replace

import pytest

from coordination import election, lock, semaphore
from coordination.connections.django_db import database
from coordination.health.api import read_health
from coordination.health.types import Cause
from coordination.locks.core.events import TIMED_OUT
from coordination.locks.observe.projection import RESYNCED, fold
from coordination.locks.observe.record_state import snapshot_data
from coordination.locks.observe.writer import LockBatch
from coordination.runtime import clock
from tests.support.dashboard.page_content import compact
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running
from tests.support.locks import lock_histories
from tests.support.locks.lock_histories import History
from tests.support.locks.lock_stores import (
    connected_store,
)
from tests.support.locks.observers import observe, record

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(params=["redis", "postgresql", "sqlite", "zookeeper"])
def using(request):
    return connected_store(request)


@pytest.mark.cases(quick=1, ci=1)
def test_only_waits_that_time_out_are_counted_on_each_store(using):
    name = secrets.token_hex(6)
    kinds = {
        "lock": lambda: lock(name, using=using),
        "semaphore": lambda: semaphore(name, 1, using=using),
    }

    async def wait_in_vain(make):
        assert await make().aacquire(wait=0) is None
        assert await make().aacquire(wait=0.05) is None
        assert await asyncio.to_thread(make().acquire, wait=0.05) is None

    for kind, make in kinds.items():
        with make():
            asyncio.run(wait_in_vain(make))
            observe()
            assert record(name, kind=kind).holders[0]["timeouts"]["count"] == 2
        observe()
        assert record(name, kind=kind).timed_out_at is None


def test_followers_of_an_election_are_not_counted():
    name = secrets.token_hex(6)
    with election(name, using="database"):
        follower = election(name, using="database")
        assert asyncio.run(follower.aacquire(wait=0.05)) is None
        observe()
        assert record(name, kind="election").timed_out_at is None


@pytest.fixture
def _times_are_relative_to_now(monkeypatch):
    monkeypatch.setattr(lock_histories, "BEGIN_US", clock.time_ms() * 1000)


def held(
    name, *timeouts_s, mode="exclusive", since=-3_000, ttl=20_000, reason=TIMED_OUT, kind="lock"
):
    history = History(f"redis {kind} {name}").granted(since, "hung", 1, ttl=ttl, mode=mode)
    for at in timeouts_s:
        history.waiting(at - 1, "waiter").add("gave_up", at, "waiter", reason=reason)
    return history


def pruned(history):
    snapshot = replace(history.events[-1], kind=RESYNCED, data=snapshot_data(fold(history.events)))
    return History(history.key, [snapshot])


def problems_of(histories):
    batch = LockBatch({})
    batch.apply([event for each in histories for event in each.events])
    database.run("default", *batch.statements())
    with all_processes_running():
        return {each.key: each for each in read_health(fresh=True).problems}


@pytest.mark.usefixtures("_times_are_relative_to_now")
def test_hold_of_an_hour_is_a_problem_while_others_wait():
    long = {"since": -9_000}
    permits = {"kind": "semaphore", "mode": "permit", **long}
    stuck = [
        held("patient", **long).waiting(-5, "a").waiting(-4, "b"),
        held("queue-is-empty", -3_000, **long),
        held("reader", mode="shared", **long).waiting(-5, "writer"),
        held("no-permits", **permits).waiting(-5, "a", mode="permit"),
        pruned(held("pruned", **long).waiting(-5, "a")),
    ]
    healthy = [
        held("unwanted", **long),
        held("young", since=-3_400).waiting(-3_300, "a"),
        held("wanted-at-first", -1_000, since=-4_000),
        held("wanted-long-ago", -4_000, **long),
        held("expired", ttl=8_999, **long).waiting(-5, "a"),
        held("passed-on", **long).waiting(-5, "a").released(-1, "hung", 1).granted(-1, "b", 2),
        held("busy", **permits).granted(-9, "b", 2, mode="permit").waiting(-5, "a", mode="permit"),
        held("leader", kind="election", **long).waiting(-8_000, "candidate"),
    ]

    problems = problems_of(stuck + healthy)

    assert problems.keys() == {(Cause.LOCK_STUCK, each.key) for each in stuck}
    problem = problems[Cause.LOCK_STUCK, "redis lock patient"]
    assert str(problem.effect) == (
        "2 callers are waiting behind the holder owner-hung. The hold has lasted over an hour."
    )
    assert "stop its process" in str(problem.fix)
    assert "election()" in str(problem.fix)


@pytest.mark.usefixtures("_times_are_relative_to_now")
def test_only_repeated_recent_timeouts_behind_one_holder_are_a_problem():
    often = -40, -20, -1
    stuck = [
        held("export", *often),
        held("hourly", -11_000, -7_400, -3_800, since=-12_000),
        held("starved-writers", *often, mode="shared").granted(0, "b", 2, mode="shared"),
        held("no-permits", *often, mode="permit"),
        pruned(held("pruned", *often)),
    ]
    healthy = [
        held("twice", -40, -1),
        held("burst", -5, -4, -3, -2, -1),
        held("long-ago", -640, -620, -600),
        held("restarted-standbys", *often, reason=""),
        held("expired", *often, ttl=2_999),
        held("contended", *often).released(0, "hung", 1).granted(0, "b", 2),
        held("busy-semaphore", *often, mode="permit").granted(0, "b", 2, mode="permit"),
    ]

    problems = problems_of(stuck + healthy)

    assert problems.keys() == {(Cause.LOCK_STUCK, each.key) for each in stuck}
    problem = problems[Cause.LOCK_STUCK, "redis lock export"]
    assert str(problem.title) == "The lock export is stuck"
    assert str(problem.effect) == "3 waiters have timed out behind the holder owner-hung."
    page = signed_in(viewer()).get("/locks/redis/lock/export")
    assert "<dt>Timed-out waiters</dt><dd>3</dd>" in compact(page.text)
