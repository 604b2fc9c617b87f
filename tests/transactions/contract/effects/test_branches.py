"""On every store, a branch's messages and additions are visible if and only if it commits."""

import pytest

from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from tests.support.databases import ALIASES
from tests.support.transactions.effects import Effect, finish, late, prepare, prepared

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def test_effect_is_visible_only_after_the_commit(effect: Effect) -> None:
    work = prepared(effect.work(units=3))
    before = effect.seen()

    ended = finish(work, Outcome.COMMITTED)

    assert (before, ended.actual, effect.seen()) == (0, ActualOutcome.COMMITTED, 3)


def test_aborted_branch_leaves_nothing(effect: Effect) -> None:
    work = prepared(effect.work(units=3))

    ended = finish(work, Outcome.ABORTED)

    assert (ended.actual, effect.seen()) == (ActualOutcome.ABORTED, 0)


def test_every_step_is_idempotent(effect: Effect) -> None:
    work = effect.work(units=2)

    votes = [prepare(work).vote for _ in range(2)]
    ends = [finish(work, Outcome.COMMITTED).actual for _ in range(3)]

    assert votes == [Vote.YES] * 2
    assert (ends, effect.seen()) == ([ActualOutcome.COMMITTED] * 3, 2)


def test_cancel_is_idempotent(effect: Effect) -> None:
    work = prepared(effect.work())

    ends = [finish(work, Outcome.ABORTED).actual for _ in range(3)]

    assert (ends, effect.seen()) == ([ActualOutcome.ABORTED] * 3, 0)


def test_prepare_after_cancel_is_rejected(effect: Effect) -> None:
    work = effect.work()

    ended = finish(work, Outcome.ABORTED)
    ballot = prepare(work)

    assert (ended.actual, ballot.vote, effect.seen()) == (ActualOutcome.ABORTED, Vote.NO, 0)


def test_prepare_after_commit_has_no_effect(effect: Effect) -> None:
    work = prepared(effect.work())
    finish(work, Outcome.COMMITTED)

    prepare(work)

    assert finish(work, Outcome.COMMITTED).actual is ActualOutcome.COMMITTED
    assert effect.seen() == 1


def test_prepare_after_the_deadline_is_rejected(effect: Effect) -> None:
    work = effect.work()

    ballot = prepare(late(work))

    assert ballot.vote is Vote.NO
    assert "deadline" in ballot.reason


def test_branches_of_several_transactions_do_not_wait_for_each_other(held: Effect) -> None:
    held.room = 4
    works = [prepared(held.work()) for _ in range(4)]

    for index, work in enumerate(works):
        finish(work, Outcome.COMMITTED if index % 2 else Outcome.ABORTED)

    assert held.seen() == 2


def test_participant_name_includes_its_queue_or_counter(effect: Effect) -> None:
    participant = effect.part().participant

    kind = "concord.counter.add" if "counter" in participant else "concord.queue.publish"
    assert participant == f"{kind}:{effect.name}@{effect.using}"
