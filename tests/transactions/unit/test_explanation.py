"""The explanation of a waiting transaction: the next step, the actor, blockers and the retry."""

from dataclasses import replace

import pytest

from coordination.transactions.core.types import Form, Mode, Outcome, Vote
from coordination.transactions.diagnostics.explanation import (
    BlockedSession,
    BlockingBranch,
    BranchProgress,
    Explanation,
    TransactionProgress,
    explain,
)

STOCK = BranchProgress(
    seq=1,
    participant="stock.reserve",
    node="shop",
    using="shop",
    mode=Mode.XA,
    form=Form.PREPARE,
    attempts=1,
)
POINTS = replace(STOCK, seq=2, participant="points", using="default", mode=Mode.TCC)
VOTING = TransactionProgress(
    gid="shop-00000000-0000000000000000",
    name="checkout",
    outcome=None,
    reason="",
    ended=False,
    heuristic="",
    acknowledged=False,
    age_ms=1_000,
    remaining_ms=9_000,
    decided_age_ms=None,
    next_sweep_ms=1_500,
    continuation_pending=False,
    branches=(STOCK, POINTS),
)
COMMITTED = replace(
    VOTING,
    outcome=Outcome.COMMITTED,
    decided_age_ms=40_000,
    branches=(replace(STOCK, vote=Vote.YES), replace(POINTS, vote=Vote.YES, ended=True)),
)
ENDED = replace(COMMITTED, ended=True, next_sweep_ms=None)


def told(found: TransactionProgress) -> Explanation:
    return explain(found, stuck_ms=30_000, resend_after_ms=2_000)


def test_missing_votes_are_awaited_until_the_deadline() -> None:
    found = told(VOTING)

    assert found.next == "stock.reserve on shop and points on default to vote"
    assert (found.who, found.stuck) == ("a worker of shop.prepare", False)
    assert (found.blocks, found.retry_ms, found.since_ms) == ((), 1_500, 1_000)


def test_unconsumed_message_is_reported_with_its_queue() -> None:
    branches = (replace(STOCK, vote=Vote.YES), replace(POINTS, attempts=0))
    found = told(replace(VOTING, age_ms=6_000, branches=branches))

    assert found.blocks == (
        "points on default: no worker has received its message; is one consuming shop.prepare?",
    )


def test_silent_peer_is_reported() -> None:
    far = replace(STOCK, node="far", using="", attempts=0, peer=True)
    found = told(replace(VOTING, age_ms=6_000, branches=(far,)))

    assert found.blocks == ("stock.reserve: no answer from the project 'far'",)


def test_undecided_past_the_deadline_is_stuck_on_the_sweeper() -> None:
    found = told(replace(VOTING, remaining_ms=-20_000, next_sweep_ms=-20_000))

    assert found.stuck
    assert found.next == "the abort after its deadline"
    assert found.who == "a sweeper (concord sweep)"
    assert found.blocks == ("the sweep is 20 s overdue: is `concord sweep` running?",)
    assert found.retry_ms == 0


def test_deadline_that_just_passed_is_not_stuck() -> None:
    assert not told(replace(VOTING, remaining_ms=-1_000)).stuck


def test_one_phase_branch_is_awaited_past_the_deadline() -> None:
    alone = replace(STOCK, form=Form.ONE_PHASE, error="cannot connect")
    found = told(replace(VOTING, remaining_ms=-20_000, branches=(alone,)))

    assert found.next == "stock.reserve on shop to report whether it has committed"
    assert found.blocks == ("stock.reserve on shop: cannot connect",)
    assert found.stuck


@pytest.mark.parametrize(("age_ms", "stuck"), [(29_999, False), (30_000, True)])
def test_decided_transaction_becomes_stuck_after_a_while(age_ms: int, stuck: bool) -> None:
    assert told(replace(COMMITTED, decided_age_ms=age_ms)).stuck is stuck


def test_failing_finish_reports_the_branch_and_the_next_retry() -> None:
    why = "InDoubt: stock.reserve has been unavailable for 12 s (no route); next try in 8 s"
    late = replace(COMMITTED.branches[0], error=why, retry_ms=8_000, attempts=9)
    found = told(replace(COMMITTED, branches=(late, COMMITTED.branches[1])))

    assert found.next == "stock.reserve on shop to be committed"
    assert found.who == "a worker of shop.finish, or a sweeper"
    assert (found.blocks, found.retry_ms) == ((f"stock.reserve on shop: {why}",), 8_000)
    assert found.sentence == (
        "Waiting for 40 s for stock.reserve on shop to be committed; handled by a worker of "
        f"shop.finish, or a sweeper; next retry in 8 s: stock.reserve on shop: {why}."
    )


def test_sweeper_is_not_suggested_for_branches_that_need_participant_code() -> None:
    branches = (replace(POINTS, vote=Vote.YES),)
    assert told(replace(COMMITTED, branches=branches)).who == "a worker of shop.finish"


def test_pending_continuation_waits_for_the_broker() -> None:
    found = told(replace(COMMITTED, continuation_pending=True, branches=(COMMITTED.branches[1],)))

    assert found.next == "its continuation to be sent"


def test_ended_transaction_has_nothing_due() -> None:
    found = told(ENDED)

    assert (found.next, found.stuck, found.sentence) == ("", False, "Nothing is due.")


def test_heuristic_outcome_waits_for_acknowledgement() -> None:
    mixed = replace(ENDED, heuristic="mixed")

    assert told(mixed).stuck
    assert told(mixed).next == "its heuristic outcome (mixed) to be acknowledged"
    assert not told(replace(mixed, acknowledged=True)).stuck


def test_blocking_branch_has_a_one_line_summary() -> None:
    waiting = tuple(BlockedSession(pid=pid, waited_s=9.6 - pid, query="UPDATE") for pid in range(2))
    one = BlockingBranch(
        branch_gid="cc:x:1",
        using="shop",
        prepared_s=61,
        transactions=1_200,
        locks=4,
        tables=("stock",),
        sessions=waiting,
    )

    assert one.sentence == (
        "cc:x:1 has been prepared on shop for 61 s and holds 4 locks on stock; 2 sessions wait for "
        "it, the longest for 10 s; its age is 1200 database transactions"
    )


def test_project_without_a_broker_is_not_asked_about_workers() -> None:
    branch = replace(STOCK, participant="concord.atomic:shop", attempts=0)

    found = told(replace(COMMITTED, branches=(branch,), has_broker=False))

    assert found.blocks == ("shop: no process has started this step; is `concord run` running?",)
    assert "worker" not in found.sentence
