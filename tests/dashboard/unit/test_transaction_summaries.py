"""The sentences that describe a transaction's pending step or result."""

import pytest

from coordination.transactions.observe.projection import fold
from dashboard.transactions.rows import TransactionDisplayRow
from tests.support.transactions.transaction_histories import History, branch, step

SKIPPED = "not run, because bank.deposit had voted no: closed"


def row_of(history):
    return TransactionDisplayRow.from_record(fold(history.events).as_row())


def begun():
    return History().begun(
        branch(1, "bank.withdraw", "bank_a"), branch(2, "bank.deposit", "bank_b")
    )


def committed():
    return begun().voted(1, "yes").voted(2, "yes").decided("committed").finished(1, "committed")


def refused():
    history = begun().voted(1, "no", actual="aborted", reason=SKIPPED)
    history.voted(2, "no", actual="aborted", reason="closed.")
    return history.decided("aborted").ended("aborted")


def block():
    return History().begun(
        branch(1, "concord.atomic:default", "default"),
        branch(2, "concord.atomic:billing", "billing"),
    )


SUMMARIES = {
    "Waiting for billing to commit.": block().voted(1, "yes"),
    "Committed in default and billing.": block().decided("committed").ended("committed"),
    "Rolled back in default and billing. Cause: its process died.": (
        block().decided("aborted", reason="its process died", at_s=11).ended("aborted")
    ),
    "Aborted by ada: no charge.": (
        begun().decided("aborted", reason="resolved by ada: no charge", at_s=90).ended("aborted")
    ),
    "Waiting for bank.withdraw on bank_a and bank.deposit on bank_b to vote.": begun(),
    "Waiting for bank.deposit on bank_b to vote. Retried 1 time.": (
        begun().voted(1, "yes").add("branch.sent", seq=2, phase="prepare")
    ),
    "Waiting for the decision to be recorded.": begun().voted(1, "yes").voted(2, "yes"),
    "Waiting for bank.deposit on bank_b to confirm the commit. Retried 4 times. "
    "Last error: timed out": committed().delayed(2, "finish", attempt=5),
    "Waiting for bank.s1 on bank_a to be compensated.": (
        History().begun(step(1), protocol="saga").voted(1, "yes").decided("aborted")
    ),
    "2 of 2 applied.": committed().finished(2, "committed").ended("committed"),
    "bank.deposit voted no: closed.": refused(),
    "The deadline of 10 s passed before every branch had voted.": (
        begun().decided("aborted", reason="deadline", at_s=10.2).ended("aborted")
    ),
    "Aborted: {cancelled}.": begun().decided("aborted", reason="{cancelled}").ended("aborted"),
    "bank.deposit on bank_b was rolled back against the decision. Acknowledged by ada: paid.": (
        committed()
        .finished(2, "heuristic_rollback")
        .ended("committed", heuristic="mixed")
        .add("transaction.resolved", action="acknowledge", reason="paid", actor="ada")
    ),
}


@pytest.mark.parametrize("summary", SUMMARIES)
def test_the_summary_consists_of_whole_sentences(summary):
    assert str(row_of(SUMMARIES[summary]).summary) == summary


def test_a_skipped_branch_is_not_shown_as_a_no_vote():
    row = row_of(refused())
    assert row.marks == "-n|n|nn"
    assert [str(each.state_label) for each in row.branches] == ["Skipped", "Rolled back"]


def test_only_an_overdue_unfinished_transaction_is_stuck():
    applying, finished = row_of(committed()), row_of(refused())
    much_later = applying.begun_ms + 14 * 60_000
    assert not applying.is_stuck_at(applying.decided_ms)
    assert applying.is_stuck_at(much_later)
    assert row_of(begun()).is_stuck_at(much_later)
    assert not finished.is_stuck_at(much_later)
