"""When waiting sessions count as blocked, and when a database counts as slow."""

import pytest

from coordination.health.core.blockers import BlockerHarm, HoldingSession, follow_blockers
from coordination.health.root_causes import group
from coordination.health.rules.hanging_problems import RoundTripWatch
from coordination.health.types import Cause, HealthStatus, Problem
from tests.support.hanging import blocked, waiter

WORKING = {"idle_ms": 0}
IDLE = {"idle_ms": 60_000}
PSQL = IDLE | {"application": "psql"}
ONE = [waiter(2)]
PILE = [waiter(pid) for pid in (2, 3, 4)]
STANDBYS = [waiter(pid, may_be_standby=True) for pid in (2, 3, 4)]
STRANGERS = [waiter(pid, is_projects=False) for pid in (2, 3, 4)]
CHAIN = [waiter(3, 2, is_concords=True), waiter(2, is_projects=False)]
BRANCH = {"name": f"cd:shop-key-{'a' * 32}:1:ab:1000::default:pay", "is_prepared": True}

CASES = {
    "a pile-up": ([PILE] * 3, WORKING, ["degraded"]),
    "a short pile-up": ([PILE] * 2, WORKING, []),
    "a pile-up that has ended": ([PILE] * 3 + [[]] * 2, WORKING, []),
    "requests give up in turn": ([[waiter(2)], [waiter(3)], [], [waiter(4)]], {}, ["degraded"]),
    "Concord at the end of a chain": ([ONE, [], CHAIN], WORKING, ["degraded"]),
    "a batch delays one request": ([ONE] * 100, WORKING, []),
    "a batch may have paused": ([ONE] * 25, IDLE, ["ok"]),
    "a forgotten shell": ([ONE] * 61, IDLE, ["degraded"]),
    "a forgotten psql": ([ONE] * 3, PSQL, ["degraded"]),
    "standbys wait for a leader": ([STANDBYS] * 100, IDLE, []),
    "psql has the advisory lock": ([STANDBYS] * 3, PSQL, ["degraded"]),
    "another program waits": ([STRANGERS] * 100, PSQL, []),
    "Concord's branch has its own rules": ([[waiter(2, BRANCH["name"])]] * 100, BRANCH, []),
}


@pytest.mark.parametrize(("samples", "holder", "statuses"), CASES.values(), ids=CASES)
def test_status_of_a_blocker(samples, holder, statuses):
    assert [problem.status for problem in blocked(samples, **holder)] == statuses


def test_contention_is_not_blamed_on_a_session_that_keeps_committing():
    blockers = []
    for index in range(10):
        holder = HoldingSession(name="1", transaction=f"1/{index}")
        blockers = follow_blockers(blockers, PILE, [holder], index * 5_000)

    assert [blocker.harm for blocker in blockers] == [BlockerHarm.NONE]


def test_an_incident_of_an_earlier_release_is_still_described():
    params = {"pid": 7, "user": "ops", "application": "", "count": 2}
    problem = Problem(cause=Cause.SESSIONS_BLOCKED, status=HealthStatus.DEGRADED, params=params)

    assert str(problem.effect) == "2 sessions wait for a lock that session 7 (ops) holds."


@pytest.mark.parametrize(
    ("samples_ms", "statuses"),
    [
        ([120] * 9, []),
        ([1, 400, 400], ["ok"]),
        ([1, 400, 400, 1, 400, 400], ["ok"]),
        ([1, 400, 400, 120, 400], ["degraded"]),
        ([400], ["degraded"]),
        ([400, 1], []),
    ],
)
def test_status_of_round_trips(samples_ms, statuses):
    watch = RoundTripWatch("billing", "db:5432")
    for index, round_trip_ms in enumerate(samples_ms):
        problems = list(watch.update(round_trip_ms, index * 5_000))

    assert [problem.status for problem in problems] == statuses


def test_the_databases_of_a_slow_server_are_one_problem():
    watches = [RoundTripWatch("a", "one"), RoundTripWatch("b", "one"), RoundTripWatch("c", "two")]
    problems = [Problem.from_raw(raw) for watch in watches for raw in watch.update(400, 0)]

    assert [problem.subject for problem in group(problems)] == ["a", "c"]
