"""Health names the session behind the project's waiting statements, and a slow database."""

from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from django.db import connections

from bench.harness.delaying_proxy import delaying_proxy
from coordination import distributed_atomic
from coordination.connections.postgresql.pool import drop_all
from coordination.health import server_checks, thresholds
from coordination.health.api import blocking_sessions, read_health, reset_health
from coordination.health.rules.hanging_problems import describe_blocker
from coordination.health.types import Cause
from coordination.transactions.block import declarations
from tests.support.connections.database_outage import database_outage
from tests.support.databases import WITH_LEDGERS
from tests.support.hanging import hanging, session
from tests.support.health import all_processes_running
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = WITH_LEDGERS

UPDATE = "UPDATE ledger SET amount = 0"
ADVISORY = "SELECT pg_advisory_lock(7)"


@pytest.fixture
def stack(ledgers, monkeypatch):
    monkeypatch.setattr(thresholds, "BLOCKED_MS", 50)
    monkeypatch.setattr(thresholds, "PILED_WAIT_MS", 50)
    with all_processes_running(), ExitStack() as opened:
        yield opened


def problems():
    return read_health(fresh=True).problems


def waiting_count():
    problems()
    return sum(len(blocker.waiters) for blocker in blocking_sessions()["bank_a"])


def start_waiting(stack, statements):
    for count, sql in enumerate(statements, start=1):
        stack.enter_context(hanging("bank_a", sql))
        until(lambda count=count: waiting_count() == count)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("held", "waiting"),
    [
        pytest.param([UPDATE], [UPDATE] * 3, id="row"),
        pytest.param(["TABLE ledger"], ["TRUNCATE ledger", UPDATE, UPDATE], id="migration"),
        pytest.param([ADVISORY, "COMMIT"], ["SELECT pg_advisory_xact_lock(7)"] * 3, id="advisory"),
        pytest.param([UPDATE, "PREPARE TRANSACTION 'o''ther'"], [UPDATE] * 3, id="prepared"),
    ],
)
def test_the_problem_has_the_statement_that_ends_the_blocker(stack, held, waiting):
    blocker = stack.enter_context(session("bank_a"))
    for sql in held:
        blocker.execute(sql)
    start_waiting(stack, waiting)

    (problem,) = problems()
    execute("bank_a", str(problem.fix).rpartition(": ")[2])

    assert problem.key == (Cause.SESSIONS_BLOCKED, "bank_a")
    assert problem.params["age_ms"] >= 50
    assert ("transaction began" in str(describe_blocker(problem.params))) == (ADVISORY not in held)
    assert ("advisory lock" in str(problem.fix)) == (ADVISORY in held)
    assert problem.params["tables"] == ([] if ADVISORY in held else ["ledger"])
    until(lambda: waiting_count() == 0)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("held", "waiting"),
    [
        pytest.param(UPDATE, [f"SELECT FROM concord_outbox; {UPDATE}"], id="batch"),
        pytest.param(ADVISORY, [ADVISORY] * 3, id="leader"),
    ],
)
def test_an_ordinary_wait_is_listed_but_raises_no_alarm(stack, held, waiting):
    stack.enter_context(session("bank_a")).execute(held)
    start_waiting(stack, waiting)

    assert problems() == ()


def test_an_unnamed_database_counts_once_blocks_need_it(stack, monkeypatch):
    monkeypatch.setattr(server_checks, "project_participants", list)
    monkeypatch.setattr(declarations, "decorated", {})
    distributed_atomic("default", "bank_a")(problems)
    stack.enter_context(session("bank_a")).execute(UPDATE)
    start_waiting(stack, [UPDATE] * 3)

    assert [problem.key for problem in problems()] == [(Cause.SESSIONS_BLOCKED, "bank_a")]


def test_no_blocker_is_listed_while_the_database_is_unreachable(stack):
    def listed():
        problems()
        return blocking_sessions()["default"]

    stack.enter_context(session("default")).execute(ADVISORY)
    stack.enter_context(hanging("default", ADVISORY))
    (before,) = until(listed)

    with database_outage("stopped"):
        until(lambda: not listed())

    (after,) = until(listed)
    assert after.since_ms == before.since_ms


def test_a_slow_database_is_reported_with_its_round_trip(stack, monkeypatch, settings):
    monkeypatch.setattr(thresholds, "SLOW_DATABASE_MS", 0)
    entry = connections.settings["bank_a"]
    url = stack.enter_context(delaying_proxy(f"//{entry['HOST']}:{entry['PORT']}", 0.2))
    stack.callback(drop_all)
    patch = stack.enter_context(monkeypatch.context())
    patch.setitem(entry, "PORT", urlsplit(url).port)
    drop_all()

    (problem,) = until(problems)
    settings.SILENCED_SYSTEM_CHECKS = ["concord.W184"]
    reset_health()

    assert problem.key == (Cause.DATABASE_SLOW, "bank_a")
    assert f"{problem.params['round_trip_ms']:,} ms" in str(problem.effect)
    assert problems() == ()


def test_a_database_that_is_too_busy_for_the_health_query_is_not_called_down(stack, monkeypatch):
    def read_slowly(pool, settings, deadline_ms):
        pool.rows("SELECT pg_sleep(2)", deadline_ms=200)

    monkeypatch.setattr("coordination.health.queries.read_coordinator", read_slowly)

    def reported():
        return [(str(problem.title), problem.status) for problem in problems()]

    until(lambda: reported() == [("The database default is overloaded", "degraded")])
