"""A saga's pivot and later steps match the tables in `machine`, on every database."""

from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest

from coordination.transactions.branches import saga, tcc
from coordination.transactions.core import state_machines
from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.errors import InDoubt
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant
from tests.support.databases import ALIASES
from tests.support.transactions import branch_modes
from tests.support.transactions.branch_modes import LITE, Saga

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

FORMS = (Form.PIVOT, Form.FORWARD)
TO_BE_FINISHED = [
    (form, *key) for form in FORMS for key in state_machines.finish_table(Mode.SAGA, form)
]


@pytest.fixture(params=["bank_b", LITE])
def place(request: pytest.FixtureRequest, transactional_db: None, tmp_path: Path) -> Iterator[Saga]:
    with branch_modes.sqlite(tmp_path) if request.param == LITE else nullcontext():
        chosen = Saga(using=request.param, mode=Mode.SAGA, form=Form.PIVOT)
        with chosen.open():
            yield chosen


def brought_to(place: Saga, local: LocalState) -> BranchWork:
    work = place.work()
    if local is LocalState.DONE and place.form is Form.FORWARD:
        place.finish(work, Outcome.COMMITTED)
    elif local is LocalState.DONE:
        place.prepare(work)
    elif local is LocalState.TOMBSTONE:
        place.finish(work, Outcome.ABORTED)
    assert place.local(work) is local
    return work


@pytest.mark.parametrize(("form", "local", "outcome"), TO_BE_FINISHED, ids=str)
def test_finish_matches_the_reference_table(
    place: Saga, form: Form, local: LocalState, outcome: Outcome
) -> None:
    place.form = form
    work = brought_to(place, local)

    for _ in range(2):  # a duplicate message gets the same result
        expected = state_machines.finish(place.local(work), outcome, mode=Mode.SAGA, form=form)
        result = place.finish(work, outcome)
        assert (place.local(work), result.actual) == expected

    assert place.account == ((10, 0) if place.local(work) is LocalState.DONE else (0, 0))


@pytest.mark.cases(quick="all")
def test_committed_pivot_votes_yes_on_any_later_request(place: Saga) -> None:
    work = brought_to(place, LocalState.DONE)

    again = [
        place.prepare(branch_modes.late(work)),
        tcc.abort_unless_reserved(work, "too often", place.participant),
        tcc.abort_unless_reserved(work, "not known here", None),
    ]

    assert [ballot.vote for ballot in again] == [Vote.YES] * 3
    assert (place.account, place.runs) == ((10, 0), 1)


@pytest.mark.cases(quick="all")
def test_pivot_requested_too_late_votes_no_and_never_acts(place: Saga) -> None:
    work = place.work()

    ballot = place.prepare(branch_modes.late(work))
    later = place.prepare(work)

    assert (ballot.vote, ballot.actual, later.vote) == (Vote.NO, ActualOutcome.ABORTED, Vote.NO)
    assert (place.local(work), place.account, place.runs) == (LocalState.TOMBSTONE, (0, 0), 0)


def fails() -> None:
    raise RuntimeError("not today")


def test_failed_step_after_the_pivot_rolls_back_and_is_retried(place: Saga) -> None:
    place.form, place.meanwhile = Form.FORWARD, fails
    work = place.work()

    for _ in range(2):
        with pytest.raises(InDoubt, match="not today"):
            place.finish(work, Outcome.COMMITTED)
        assert (place.local(work), place.account) == (LocalState.IDLE, (0, 0))
    refused = branch_modes.answering(work, Vote.NO)
    place.meanwhile = lambda: None
    with pytest.raises(InDoubt, match="asked to refuse"):
        place.finish(refused, Outcome.COMMITTED)

    assert place.finish(work, Outcome.COMMITTED).actual is ActualOutcome.COMMITTED
    assert place.account == (10, 0)


def test_step_without_compensate_votes_no_before_the_pivot(place: Saga) -> None:
    place.form = Form.PREPARE
    bare = Participant(name="test.bare", using=place.using, mode=Mode.SAGA, body=place.body)
    work = place.work()

    ballot = saga.prepare(work, bare)

    assert ballot.vote is Vote.NO
    assert "compensate" in ballot.reason
    assert (place.runs, saga.finish(work, Outcome.ABORTED, bare).actual) == (
        0,
        ActualOutcome.ABORTED,
    )


@pytest.mark.parametrize("form", [Form.PREPARE, Form.FORWARD])
def test_steps_after_the_decision_have_no_deadline(place: Saga, form: Form) -> None:
    place.form = form
    told: list[float | None] = []
    seen = partial(_remaining, told)
    known = Participant(
        name="test.timed", using=place.using, mode=Mode.SAGA, body=seen, cancel=seen
    )
    work = place.work()

    if form is Form.FORWARD:
        saga.run_forward_step(work, known)
    else:
        saga.prepare(work, known)
        saga.finish(work, Outcome.ABORTED, known)

    assert told[-1] is None


def _remaining(told: list[float | None], ctx: Context, answer: str) -> None:
    told.append(ctx.remaining)
