"""A one-phase branch's vote must match the final state of its database."""

from dataclasses import replace

from coordination.kernel.transaction_ids import branch_gid
from coordination.transactions.branches import one_phase, witness_rows
from coordination.transactions.core.types import ActualOutcome, BranchWork, Form, Mode, Vote
from coordination.transactions.execution import action_runner
from coordination.transactions.participants.registry import lookup
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS


def work(cents: int, **changes: object) -> BranchWork:
    made = BranchWork(
        gid="bank-00000001-0000000000000001",
        seq=1,
        participant="test.a.add",
        using="bank_a",
        mode=Mode.XA,
        form=Form.ONE_PHASE,
        args={"cents": cents},
        remaining_ms=30_000,
    )
    return replace(made, **changes)  # type: ignore[arg-type]


def test_duplicate_message_cannot_commit_after_a_no() -> None:
    participant = lookup("test.a.add")

    refused = one_phase.prepare(work(-500), participant)
    repeated = one_phase.prepare(work(5), participant)

    assert (refused.vote, refused.actual) == (Vote.NO, ActualOutcome.ABORTED)
    assert repeated.vote is Vote.NO
    assert ledger.amount("bank_a") == 100


def test_failed_attempt_votes_yes_if_another_has_committed() -> None:
    participant = lookup("test.a.add")
    one_phase.prepare(work(5), participant)

    late = one_phase.prepare(work(-500), participant)

    assert late.vote is Vote.YES
    assert ledger.amount("bank_a") == 105


def test_process_without_the_code_checks_the_witness_before_voting_no() -> None:
    one_phase.prepare(work(5), lookup("test.a.add"))

    known = action_runner.prepare_branch(work(5, participant="test.nobody"))
    unknown = action_runner.prepare_branch(work(5, participant="test.nobody", seq=2))

    assert (known.vote, unknown.vote) == (Vote.YES, Vote.NO)
    assert witness_rows.read("bank_a", branch_gid(work(5).gid, 2)) == witness_rows.TOMBSTONE
