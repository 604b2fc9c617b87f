"""Operator actions go through the register, need a reason, and are recorded."""

from typing import Any

import pytest
from pytest_django import Settings

from config.servers.ports import free_port
from coordination import distributed_transaction
from coordination.base.observer.tables import Event
from coordination.exceptions import InvalidArgument
from coordination.transactions import operations
from coordination.transactions.execution import worker
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import broker, ledger

pytestmark = WITH_LEDGERS

WHO = {"actor": "an operator", "reason": "the customer called"}


def in_doubt(*prepared: str) -> str:
    """Prepare branches (in bank_a by default) while the first branch's message is undelivered."""
    tx = distributed_transaction("doubt", wait=False, deadline=600)
    tx.enlist("bank.a.deposit", account=1, cents=1)
    for participant in prepared or ("test.a.add",):
        tx.enlist(participant, cents=5)
    tx.submit()
    assert prepared or ledger.prepared("bank_a") == [f"cc:{tx.gid}:2"]
    broker.clear()
    return tx.gid


def done() -> str:
    with distributed_transaction("done") as tx:
        tx.enlist("test.home.add", cents=5)
        tx.enlist("test.b.add", cents=5)
    return tx.gid


def row(gid: str) -> Transaction:
    return Transaction.objects.get(gid=gid)


def resolved(gid: str) -> list[dict[str, Any]]:
    told = Event.objects.filter(name=gid, kind="transaction.resolved").order_by("version")
    return list(told.values_list("data", flat=True))


def work_off() -> None:
    for message in broker.messages("bank.finish"):
        worker.finish(**message.kwargs)


def test_abort_ends_an_in_doubt_transaction_and_records_actor_and_reason() -> None:
    gid = in_doubt()

    told = operations.resolve(gid, outcome="aborted", **WHO)
    work_off()

    assert (told.outcome, told.changed) == ("aborted", True)
    assert row(gid).reason == "resolved by an operator: the customer called"
    assert row(gid).decided_by == "an operator"
    assert row(gid).ended_at is not None
    assert row(gid).heuristic == ""
    assert resolved(gid) == [{"action": "abort", **WHO}]
    assert (ledger.prepared("bank_a"), ledger.amount("bank_a")) == ([], 100)


def test_a_commit_without_every_vote_is_refused_and_changes_nothing() -> None:
    gid = in_doubt()

    with pytest.raises(InvalidArgument, match="cannot be committed: 1 vote is missing"):
        operations.resolve(gid, outcome="committed", **WHO)

    assert (row(gid).outcome, resolved(gid)) == (None, [])


@pytest.mark.parametrize("wish", ["committed", "aborted"])
def test_resolve_after_the_decision_returns_the_real_outcome(wish: str) -> None:
    gid = done()

    told = operations.resolve(gid, outcome=wish, **WHO)

    assert (told.outcome, told.changed) == ("committed", False)
    assert row(gid).outcome == "committed"
    assert ledger.amount("bank_b") == 105


@pytest.mark.parametrize("reason", ["", "   ", "too short", None, 7, " " * 20])
def test_a_reason_of_ten_characters_is_needed(reason: Any) -> None:
    gid = in_doubt()
    calls: list[Any] = [
        lambda: operations.resolve(gid, outcome="aborted", actor="x", reason=reason),
        lambda: operations.retry_now([gid], actor="x", reason=reason),
        lambda: operations.resolve_orphan(gid, outcome="aborted", actor="x", reason=reason),
    ]
    for call in calls:
        with pytest.raises(InvalidArgument, match="reason of at least 10"):
            call()
    assert (row(gid).outcome, resolved(gid)) == (None, [])


@pytest.mark.parametrize("outcome", ["", "commit", "COMMITTED", None, 1])
def test_an_outcome_is_committed_or_aborted(outcome: Any) -> None:
    gid = in_doubt()
    with pytest.raises(InvalidArgument, match="outcome must be 'committed' or 'aborted'"):
        operations.resolve(gid, outcome=outcome, **WHO)


@pytest.mark.parametrize("gid", ["", "nonsense", "bank-00000000-0000000000000000", None])
def test_unknown_transaction_is_rejected(gid: Any) -> None:
    with pytest.raises(InvalidArgument, match="is unknown"):
        operations.resolve(gid, outcome="aborted", **WHO)


def test_an_actor_and_a_reason_of_any_length_are_recorded() -> None:
    gid = in_doubt()

    operations.resolve(gid, outcome="aborted", actor="a" * 150, reason="r" * 5_000 + "\x00")

    assert row(gid).decided_by == "a" * 100
    assert resolved(gid)[0]["actor"] == "a" * 150
    assert row(gid).reason.startswith(f"resolved by {'a' * 150}: rrrr")


def test_retry_resends_pending_requests_and_is_recorded() -> None:
    gid, ended = in_doubt(), done()
    Branch.objects.filter(transaction=gid).update(next_at="2999-01-01T00:00Z")

    assert operations.retry_now([gid, ended, "nonsense"], **WHO) == 1

    assert [each.kwargs for each in broker.messages("bank.prepare")] == [{"gid": gid, "seqs": [1]}]
    assert resolved(gid) == [{"action": "retry", **WHO}]
    assert resolved(ended) == []


def test_forced_abort_of_a_single_branch_is_checked_against_its_witness() -> None:
    """The branch may have committed without voting, in which case the abort is heuristic."""
    tx = distributed_transaction("alone", wait=False, deadline=600)
    tx.enlist("bank.a.deposit", account=1, cents=1)
    tx.submit()
    Branch.objects.filter(transaction=tx.gid).update(participant="test.a.add", args={"cents": 5})
    assert Branch.objects.get(transaction=tx.gid).form == "one_phase"

    operations.resolve(tx.gid, outcome="aborted", **WHO)
    work_off()
    worker.prepare(tx.gid, [1])

    assert (row(tx.gid).outcome, row(tx.gid).heuristic) == ("aborted", "")
    assert ledger.amount("bank_a") == 100


def orphaned() -> str:
    """Return a transaction that is prepared in bank_a and has lost its rows."""
    gid = in_doubt()
    lose_rows(gid)
    return gid


def lose_rows(gid: str) -> None:
    Branch.objects.filter(transaction=gid).delete()
    Transaction.objects.filter(gid=gid).delete()


@pytest.mark.parametrize(("outcome", "amount"), [("committed", 105), ("aborted", 100)])
def test_prepared_branch_without_a_row_waits_for_an_operator(outcome: str, amount: int) -> None:
    gid = orphaned()
    assert orphans.sweep(min_age_s=0) == 0
    assert ledger.prepared("bank_a") == [f"cc:{gid}:2"]

    assert operations.resolve_orphan(gid, outcome=outcome, **WHO) == 1

    assert (ledger.prepared("bank_a"), ledger.amount("bank_a")) == ([], amount)


@pytest.mark.usefixtures("without_foreign_holds")
def test_lost_transaction_follows_its_finished_branches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(orphans, "MIN_AGE_S", 0)
    half = in_doubt("test.a.add", "test.b.add")
    ledger.execute("bank_b", f"COMMIT PREPARED 'cc:{half}:3'")
    untouched, known = in_doubt("test.home.add"), in_doubt("test.b.add")
    lose_rows(half)
    lose_rows(untouched)
    Branch.objects.filter(transaction=known).update(mode="new")

    done = {each.gid: each for each in operations.resolve_orphans(**WHO)}

    outcomes = {gid: each.outcome for gid, each in done.items()}
    assert outcomes == {half: "committed", untouched: "aborted"}
    assert done[half].because == "a branch on bank_b was committed"
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (105, 105)
    assert (ledger.prepared("bank_a"), ledger.prepared("bank_b")) == ([], [f"cc:{known}:2"])


@pytest.mark.usefixtures("without_foreign_holds")
def test_resolve_orphans_logs_an_unreachable_store(
    settings: Settings, caplog: pytest.LogCaptureFixture
) -> None:
    away = {"away": {"BACKEND": "redis", "LOCATION": f"redis://127.0.0.1:{free_port()}/0"}}
    usual = settings.COORDINATION
    settings.COORDINATION = usual | {"STORES": usual["STORES"] | away}
    operations.resolve_orphans(**WHO)
    assert "in store 'away'" in caplog.text


def test_a_branch_with_a_row_is_no_orphan() -> None:
    gid = in_doubt()
    with pytest.raises(InvalidArgument, match="not an orphan"):
        operations.resolve_orphan(gid, outcome="aborted", **WHO)
    assert ledger.prepared("bank_a") == [f"cc:{gid}:2"]
