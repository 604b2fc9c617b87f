"""Bounds are checked when a branch prepares, never when it commits."""

import pytest

from coordination import counter
from coordination.exceptions import BoundExceeded, QueueFull
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from tests.support.databases import ALIASES
from tests.support.transactions.effects import Effect, finish, prepare, prepared

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
REFUSALS = (BoundExceeded, QueueFull)


def test_branch_without_capacity_votes_no_with_the_reason(bounded: Effect) -> None:
    bounded.do()
    work = bounded.work()

    ballot = prepare(work)
    finish(work, Outcome.ABORTED)

    assert ballot.vote is Vote.NO
    assert bounded.name in ballot.reason
    assert "othing was" in ballot.reason
    assert bounded.seen() == 1


def test_prepared_branch_commits_despite_concurrent_writers(held: Effect) -> None:
    work = prepared(held.work())

    with pytest.raises(REFUSALS):
        held.do()
    second = prepare(held.work())
    ended = finish(work, Outcome.COMMITTED)

    assert (second.vote, ended.actual, held.seen()) == (Vote.NO, ActualOutcome.COMMITTED, 1)
    assert "open transactions" in second.reason


def test_abort_frees_the_reserved_capacity(bounded: Effect) -> None:
    finish(prepared(bounded.work()), Outcome.ABORTED)

    finish(prepared(bounded.work()), Outcome.COMMITTED)

    assert bounded.seen() == 1
    with pytest.raises(REFUSALS):
        bounded.do()


def test_commit_uses_the_reserved_capacity_once(bounded: Effect) -> None:
    bounded.room = 2
    finish(prepared(bounded.work()), Outcome.COMMITTED)

    bounded.do()

    assert bounded.seen() == 2
    with pytest.raises(REFUSALS):
        bounded.do()


def test_late_prepare_reserves_nothing(bounded: Effect) -> None:
    work = bounded.work()
    finish(work, Outcome.ABORTED)
    prepare(work)

    bounded.do()

    assert bounded.seen() == 1


@pytest.mark.parametrize(
    "held", ["counter-redis", "counter-plain", "counter-sqlite", "counter-zookeeper"], indirect=True
)
@pytest.mark.parametrize(("value", "within_bounds"), [(1, True), (2, False)])
def test_rejected_set_says_whether_a_reservation_is_the_cause(held, value, within_bounds):
    work = prepared(held.work())

    with pytest.raises(BoundExceeded) as caught:
        counter(held.name, using=held.using, maximum=held.room).set(value)
    finish(work, Outcome.ABORTED)

    assert ("open transactions" in str(caught.value)) is within_bounds
    assert held.seen() == 0
