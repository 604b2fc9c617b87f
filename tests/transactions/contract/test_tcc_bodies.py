"""The rules for the three steps of a TCC participant, on PostgreSQL and on SQLite."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from django.db import DatabaseError, connections, transaction

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, BranchBallot, Mode, Outcome, Vote
from coordination.transactions.errors import BranchBusy, InDoubt
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import branch_modes
from tests.support.transactions.branch_modes import LITE, TCC, execute
from tests.support.waiting import pass_time

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(params=["bank_b", LITE])
def place(request: pytest.FixtureRequest, transactional_db: None, tmp_path: Path) -> Iterator[TCC]:
    with branch_modes.sqlite(tmp_path):
        chosen = TCC(using=request.param, mode=Mode.TCC)
        with chosen.open():
            yield chosen


def raises(using: str) -> None:
    raise RuntimeError("it broke")


def marks_rollback(using: str) -> None:
    transaction.set_rollback(True, using=using)


def swallows_an_error_of_a_block_without_savepoint(using: str) -> None:
    with suppress(RuntimeError), transaction.atomic(using=using, savepoint=False):
        raise RuntimeError("inside")


def swallows_a_database_error(using: str) -> None:
    """This is harmless on SQLite, which undoes only the statement, but fatal on PostgreSQL."""
    with suppress(DatabaseError):
        execute(using, "SELECT nothing FROM nowhere")


def rolls_back(using: str) -> None:
    execute(using, "ROLLBACK")


def commits_and_raises(using: str) -> None:
    execute(using, "COMMIT")
    raise RuntimeError("it broke")


Fault = Callable[[str], None]
UNDONE: list[Fault] = [raises, marks_rollback, swallows_an_error_of_a_block_without_savepoint]


@pytest.mark.parametrize("fault", [*UNDONE, rolls_back])
def test_failed_reserve_votes_no_and_is_blocked_permanently(place: TCC, fault: Fault) -> None:
    place.meanwhile = lambda: fault(place.using)
    work = place.work()

    ballot = place.prepare(work)

    assert (ballot.vote, ballot.actual) == (Vote.NO, ActualOutcome.ABORTED)
    assert (place.local(work), place.account) == (LocalState.TOMBSTONE, (0, 0))
    assert connections[place.using].get_autocommit()


def test_swallowed_database_error_never_votes_yes_without_the_work(place: TCC) -> None:
    place.meanwhile = lambda: swallows_a_database_error(place.using)
    work = place.work()

    ballot = place.prepare(work)

    kept = ballot.vote is Vote.YES
    assert place.local(work) is (LocalState.PREPARED if kept else LocalState.TOMBSTONE)
    assert place.account == ((10, 0) if kept else (0, 0))
    assert kept == (place.using == LITE)


def test_a_reserve_that_committed_by_itself_and_failed_is_cancelled(place: TCC) -> None:
    place.meanwhile = lambda: commits_and_raises(place.using)
    work = place.work()

    ballot = place.prepare(work)
    ended = place.finish(work, Outcome.ABORTED)

    # The branch is not marked as finished, so the abort still cancels it.
    assert (ballot.vote, ballot.actual) == (Vote.NO, None)
    assert (ended.actual, place.account) == (ActualOutcome.ABORTED, (0, 0))


def test_reserve_that_returns_after_the_deadline_votes_no(place: TCC) -> None:
    place.meanwhile = lambda: assert_not(pass_time(0.06))
    work = place.work(remaining_ms=50)

    ballot = place.prepare(work)

    assert (ballot.vote, place.local(work), place.account) == (
        Vote.NO,
        LocalState.TOMBSTONE,
        (0, 0),
    )
    assert "deadline" in ballot.reason


def test_a_reserve_that_is_delivered_twice_votes_once(place: TCC) -> None:
    work = place.work()

    def again() -> BranchBallot:
        if place.using == LITE:
            execute(LITE, "PRAGMA busy_timeout = 50")
        return place.prepare(work)

    def deliver() -> None:
        with ThreadPoolExecutor(1) as others, pytest.raises(BranchBusy, match="still running"):
            others.submit(disconnected, again).result()

    place.meanwhile = deliver

    assert place.prepare(work).vote is Vote.YES
    assert (place.runs, place.account) == (1, (10, 0))


def assert_not(value: bool) -> None:
    assert not value


@pytest.mark.parametrize("fault", [*UNDONE, swallows_a_database_error])
@pytest.mark.parametrize("outcome", Outcome)
def test_a_confirm_or_cancel_that_fails_is_tried_again_until_it_succeeds(
    place: TCC, outcome: Outcome, fault: Fault
) -> None:
    work = place.work()
    place.prepare(work)
    place.ending = lambda: fault(place.using)
    if place.using != LITE or fault is not swallows_a_database_error:
        for _ in range(2):
            with pytest.raises(InDoubt):
                place.finish(work, outcome)
            assert (place.local(work), place.account) == (LocalState.PREPARED, (10, 0))

    place.ending = lambda: None
    ended = [place.finish(work, outcome).actual for _ in range(2)]

    assert ended == [ActualOutcome(outcome.value)] * 2
    assert place.account == ((0, 10) if outcome is Outcome.COMMITTED else (0, 0))
    assert connections[place.using].get_autocommit()
