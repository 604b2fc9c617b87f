"""Every branch mode on every database matches the tables in `machine`, also under races."""

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest

from coordination.transactions.core import state_machines
from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchWork,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.errors import BranchBusy, InDoubt
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import branch_modes
from tests.support.transactions.branch_modes import LITE, Place

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(params=branch_modes.places(), ids=lambda one: f"{one.mode}-{one.using}")
def place(
    request: pytest.FixtureRequest, transactional_db: None, tmp_path: Path
) -> Iterator[Place]:
    chosen: Place = request.param
    chosen.runs, chosen.meanwhile = 0, lambda: None
    # Creating its tables takes longer than the tests that use them.
    with branch_modes.sqlite(tmp_path) if chosen.using == LITE else nullcontext(), chosen.open():
        yield chosen


def brought_to(place: Place, local: LocalState, work: BranchWork) -> BranchWork:
    """Return a branch in the given state, reached through real prepare and finish requests."""
    if local in (place.worked, LocalState.COMMITTED):
        assert place.prepare(work).vote is Vote.YES
    if local is LocalState.COMMITTED:
        place.finish(work, Outcome.COMMITTED)
    if local is LocalState.TOMBSTONE:
        place.finish(work, Outcome.ABORTED)
    assert place.local(work) is local
    return work


def named(value: object) -> str:
    return f"{value.mode}-{value.using}" if isinstance(value, Place) else str(value)


IN_EACH_STATE = [(place, local) for place in branch_modes.places() for local in place.states]
TO_BE_FINISHED = [
    (place, local, outcome)
    for place in branch_modes.places()
    for local, outcome in state_machines.finish_table(place.mode, place.form)
]


@pytest.mark.parametrize("body", Vote)
@pytest.mark.parametrize(("place", "local"), IN_EACH_STATE, indirect=["place"], ids=named)
def test_prepare_matches_the_reference_table(place: Place, local: LocalState, body: Vote) -> None:
    if place.mode is not Mode.XA and body is Vote.READ_ONLY:
        body = Vote.YES  # a reserve or an action always writes its barrier row
    work = brought_to(place, local, place.work())
    runs = place.runs

    ballot = place.prepare(branch_modes.answering(work, body))

    left, vote = state_machines.prepare(local, body, mode=place.mode)
    if place.mode is not Mode.XA and (local, vote) == (LocalState.IDLE, Vote.NO):
        # no scan finds orphaned reserves, so later ones must be blocked
        left = LocalState.TOMBSTONE
    assert (place.local(work), ballot.vote) == (left, vote)
    assert place.runs - runs == (local is LocalState.IDLE)


@pytest.mark.parametrize(
    ("place", "local", "outcome"), TO_BE_FINISHED, indirect=["place"], ids=named
)
def test_finish_matches_the_reference_table(
    place: Place, local: LocalState, outcome: Outcome
) -> None:
    work = brought_to(place, local, place.work())

    for _ in range(2):  # a duplicate message gets the same result
        expected = state_machines.finish(place.local(work), outcome, mode=place.mode)
        result = place.finish(work, outcome)
        assert (place.local(work), result.actual) == expected

    ended = (0, 10) if place.mode is Mode.TCC else (10, 0)
    stays = place.local(work) in (LocalState.COMMITTED, LocalState.DONE)
    assert place.account == (ended if stays else (0, 0))


def test_cancelled_branch_is_never_reserved_or_confirmed_again(
    place: Place,
) -> None:
    work = brought_to(place, place.worked, place.work())
    place.finish(work, Outcome.ABORTED)

    again = place.prepare(work)
    confirmed = place.finish(work, Outcome.COMMITTED)

    assert (again.vote, confirmed.actual) == (Vote.NO, ActualOutcome.HEURISTIC_ROLLBACK)
    assert (place.local(work), place.account, place.runs) == (LocalState.TOMBSTONE, (0, 0), 1)


@pytest.mark.parametrize("outcome", Outcome)
@pytest.mark.parametrize("wish", Outcome)
def test_branch_finished_outside_concord_is_detected(
    place: Place, wish: Outcome, outcome: Outcome
) -> None:
    work = brought_to(place, place.worked, place.work())
    place.ended_by_a_stranger(work, wish)

    result = place.finish(work, outcome)

    against = {
        Outcome.COMMITTED: ActualOutcome.HEURISTIC_COMMIT,
        Outcome.ABORTED: ActualOutcome.HEURISTIC_ROLLBACK,
    }
    if place.mode is Mode.SAGA:
        del against[Outcome.COMMITTED]  # a commit leaves no trace in its database
    expected = ActualOutcome(outcome.value) if wish is outcome else against.get(wish)
    assert result.actual == (expected or ActualOutcome(outcome.value))
    assert bool(result.reason) == result.actual.heuristic


def test_a_prepare_after_the_deadline_runs_nothing(place: Place) -> None:
    ballot = place.prepare(place.work(remaining_ms=0))

    assert (ballot.vote, ballot.actual, place.runs) == (Vote.NO, None, 0)
    assert "deadline" in ballot.reason


def test_late_duplicate_prepare_leaves_the_branch_to_the_decision(place: Place) -> None:
    work = brought_to(place, place.worked, place.work())

    ballot = place.prepare(branch_modes.late(work))

    # Either vote is valid, but it must not claim that the branch has finished.
    assert ballot.actual is None
    assert place.local(work) is place.worked


def start(threads: ThreadPoolExecutor, place: Place, work: BranchWork) -> Future[BranchBallot]:
    return threads.submit(disconnected, partial(place.prepare, work))


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2) as pool:
        yield pool


def held(place: Place) -> tuple[threading.Event, threading.Event]:
    """Provide a body that signals when it starts and blocks until it is released."""
    inside, go = threading.Event(), threading.Event()

    def meanwhile() -> None:
        inside.set()
        assert go.wait(20)

    place.meanwhile = meanwhile
    return inside, go


def test_only_one_of_two_concurrent_attempts_runs_the_body(
    place: Place, threads: ThreadPoolExecutor
) -> None:
    work, (inside, go) = place.work(), held(place)
    first = start(threads, place, work)
    assert inside.wait(20)
    second = start(threads, place, work)
    if place.using != LITE:
        with pytest.raises(BranchBusy):
            second.result(20)
    go.set()

    assert first.result(20).vote is Vote.YES
    if place.using == LITE:
        assert voted_yes_or_knows_nothing(second)
    assert (place.runs, place.local(work)) == (1, place.worked)


def voted_yes_or_knows_nothing(attempt: Future[BranchBallot]) -> bool:
    try:
        return attempt.result(20).vote is Vote.YES
    except BranchBusy, InDoubt:
        return True


def test_abort_racing_a_running_attempt_eventually_wins(
    place: Place, threads: ThreadPoolExecutor
) -> None:
    work, (inside, go) = place.work(), held(place)
    attempt = start(threads, place, work)
    assert inside.wait(20)
    if place.using != LITE:
        with pytest.raises(BranchBusy):
            place.finish(work, Outcome.ABORTED)
        go.set()
        attempt.result(20)
        ended = place.finish(work, Outcome.ABORTED)
    else:
        abort = partial(disconnected, partial(place.finish, work, Outcome.ABORTED))
        finish = threads.submit(abort)
        go.set()
        attempt.result(20)
        ended = finish.result(20)

    assert ended.actual is ActualOutcome.ABORTED
    assert (place.local(work), place.account) == (LocalState.TOMBSTONE, (0, 0))
