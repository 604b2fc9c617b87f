"""The atomicity auditor, run against the real tables of every database."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.db import connections

from coordination import conf
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.records import Verdict, Violation
from coordination.exceptions import InvalidArgument
from coordination.transactions.branches import xa
from coordination.transactions.core.types import (
    BranchWork,
    Form,
    Mode,
    NewBranch,
    NewTransaction,
    Outcome,
    Protocol,
)
from coordination.transactions.observe.auditor import BATCH_MAX, AtomicityAuditor
from coordination.transactions.observe.checker import AtomicityViolationKind
from coordination.transactions.participants.registry import registered
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.observing.observing import hold, move, pay
from tests.support.transactions.ledger import execute

pytestmark = WITH_LEDGERS


def an_auditor() -> AtomicityAuditor:
    return AtomicityAuditor("default", node=conf.current().node)


def audit() -> Verdict:
    an_auditor().step()
    return Verdict.objects.get(name="atomicity")


def unaudited() -> int:
    return Transaction.objects.filter(ended_at__isnull=False, audited_at=None).count()


def test_every_ended_transaction_is_counted_once_and_holds() -> None:
    move()
    move(500)
    hold()
    hold(spend=-500)
    pay()
    pay(spend=-500)
    first, second = audit(), audit()

    assert (first.state, first.checked, first.violations) == ("HOLDS", 6, 0)
    assert first.window_start == Transaction.objects.earliest("ended_at").ended_at
    assert second.checked == 6
    assert second.checked_at > first.checked_at
    assert first.evidence["databases"].keys() == {"bank_a", "bank_b"}
    assert (first.evidence["unaudited"], unaudited()) == (0, 0)


def test_verdict_is_unproven_until_a_transaction_has_ended() -> None:
    verdict = audit()

    assert (verdict.state, verdict.reason) == ("UNPROVEN", "nothing has ended yet")


def test_verdict_is_unproven_for_a_minute_after_unaudited_transactions_were_pruned() -> None:
    move()
    execute("default", "INSERT INTO concord_event_gap (object, events) VALUES ('transaction', 3)")
    first, second = audit(), audit()
    Verdict.objects.update(evidence=second.evidence | {"dropped_at_s": 0})

    assert (first.state, second.state, audit().state) == ("UNPROVEN", "UNPROVEN", "HOLDS")


def test_two_auditors_count_a_transaction_once() -> None:
    gids = [move() for _ in range(3)]
    one, other = an_auditor(), an_auditor()
    one.step()
    other.step()

    assert Verdict.objects.get().checked == len(gids)


def test_more_than_a_batch_is_audited_pass_by_pass() -> None:
    original = Transaction.objects.get(gid=move())
    hour = timedelta(hours=1)
    for number in range(BATCH_MAX + 1):
        original.gid = f"bank-key-{number:032x}"
        original.ended_at -= hour
        original.save(force_insert=True)
    auditor = an_auditor()

    assert auditor.step() == BATCH_MAX
    assert Verdict.objects.get().evidence["unaudited"] == 2
    assert auditor.step() == 0
    assert (Verdict.objects.get().checked, unaudited()) == (BATCH_MAX + 2, 0)


Plant = Callable[[str], Any]


def _branch(change: str) -> Plant:
    sql = f"UPDATE concord_branch SET {change} WHERE seq = 2 AND transaction_id = %s"
    return lambda gid: execute("default", sql, gid)


def _in_b(sql: str) -> Plant:
    return lambda gid: execute("bank_b", sql, f"cc:{gid}:2")


def _in_b_hold(sql: str) -> Plant:
    return lambda gid: execute("bank_b", sql, f"cc:{gid}:1")


def _event(sql: str) -> Plant:
    return lambda gid: execute("default", sql, gid)


def _leave_prepared(gid: str) -> None:
    connection = connections["bank_b"]
    connection.ensure_connection()
    with connection.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute("INSERT INTO ledger VALUES (7, 7)")
        cursor.execute(f"PREPARE TRANSACTION 'cc:{gid}:2'")
    execute(
        "default",
        "UPDATE concord_transaction SET ended_at = ended_at - interval '35 s' WHERE gid = %s",
        gid,
    )


def _declined() -> str:
    return hold(spend=-500)


def _given_back() -> str:
    return pay(spend=-500)


def _voted_down() -> str:
    return move(500)


PLANTED: dict[AtomicityViolationKind, tuple[Callable[[], str], Plant]] = {
    AtomicityViolationKind.HEURISTIC: (move, _branch("actual = 'heuristic_rollback'")),
    AtomicityViolationKind.MISSING_WITNESS: (
        move,
        _in_b("DELETE FROM concord_witness WHERE branch_gid = %s"),
    ),
    AtomicityViolationKind.WITNESS_ON_ABORT: (
        _voted_down,
        _in_b("INSERT INTO concord_witness (branch_gid, kind, at) VALUES (%s, 'W', now())"),
    ),
    AtomicityViolationKind.LEFT_PREPARED: (move, _leave_prepared),
    AtomicityViolationKind.VOTE_MISSING: (move, _branch("vote = NULL")),
    AtomicityViolationKind.OUTCOME_MISMATCH: (move, _branch("actual = 'aborted'")),
    AtomicityViolationKind.CONFIRM_MISSING: (
        hold,
        _in_b_hold("DELETE FROM concord_barrier WHERE op = 'confirm' AND branch_gid = %s"),
    ),
    AtomicityViolationKind.CANCEL_ON_COMMIT: (
        hold,
        _in_b_hold(
            "INSERT INTO concord_barrier (branch_gid, op, reason, at)"
            " VALUES (%s, 'cancel', 'cancel', now())"
        ),
    ),
    AtomicityViolationKind.CONFIRM_ON_ABORT: (
        _declined,
        _in_b_hold(
            "INSERT INTO concord_barrier (branch_gid, op, reason, at)"
            " VALUES (%s, 'confirm', 'confirm', now())"
        ),
    ),
    AtomicityViolationKind.CANCEL_MISSING: (
        _declined,
        _in_b_hold("DELETE FROM concord_barrier WHERE op = 'cancel' AND branch_gid = %s"),
    ),
    AtomicityViolationKind.ACTION_MISSING: (
        pay,
        _in_b_hold("DELETE FROM concord_barrier WHERE branch_gid = %s"),
    ),
    AtomicityViolationKind.COMPENSATION_MISSING: (
        _given_back,
        _in_b_hold("DELETE FROM concord_barrier WHERE op = 'cancel' AND branch_gid = %s"),
    ),
    AtomicityViolationKind.DECIDED_AFTER_COMMIT: (
        move,
        _branch(
            "finished_at = (SELECT decided_at - interval '1 ms' FROM concord_transaction"
            " WHERE gid = transaction_id)"
        ),
    ),
    AtomicityViolationKind.OUTCOME_CHANGED: (
        move,
        _event(
            'UPDATE concord_event SET data = data || \'{"outcome": "aborted"}\''
            " WHERE kind = 'transaction.decided' AND name = %s"
        ),
    ),
    AtomicityViolationKind.ROW_MISSING: (
        move,
        _event("DELETE FROM concord_branch WHERE seq = 2 AND transaction_id = %s"),
    ),
    AtomicityViolationKind.HISTORY_GAP: (
        move,
        _event("DELETE FROM concord_event WHERE kind = 'branch.voted' AND name = %s"),
    ),
}


def test_cases_cover_every_kind_of_violation() -> None:
    assert set(AtomicityViolationKind) == set(PLANTED)


@pytest.mark.parametrize("kind", PLANTED)
def test_each_injected_violation_sets_the_verdict_to_violated_with_evidence(
    kind: AtomicityViolationKind,
) -> None:
    run, plant = PLANTED[kind]
    move()
    gid = run()
    plant(gid)
    verdict = audit()
    (violation,) = Violation.objects.all()

    assert (verdict.state, verdict.violations, verdict.checked) == ("VIOLATED", 1, 2)
    assert (violation.gid, violation.kind) == (gid, kind)
    assert violation.sentence
    assert violation.evidence["outcome"] == Transaction.objects.get(gid=gid).outcome


def test_manual_rollback_of_a_voted_branch_is_shown_as_heuristic() -> None:
    gid = "bank-6921c0bf-00000000000000aa"
    works = [_work(gid, 1, "test.a.add", "bank_a", -10), _work(gid, 2, "test.b.add", "bank_b", 10)]
    store().begin(_new(gid, works))
    for work in works:
        ballot = xa.prepare(work, registered()[work.participant])
        store().vote(gid, [ballot], by="test")
    execute("bank_b", f"ROLLBACK PREPARED 'cc:{gid}:2'")
    for work in works:
        store().finish(gid, [xa.finish(work, Outcome.COMMITTED)], by="test")
    verdict, violation = audit(), Violation.objects.get()

    assert Transaction.objects.get(gid=gid).heuristic == "mixed"
    assert verdict.state == "VIOLATED"
    assert violation.sentence == (
        "test.b.add on bank_b ended as heuristic_rollback, outcome committed"
    )
    assert violation.evidence["witness"] is None
    assert violation.evidence["database"] == "bank_b"


def _work(gid: str, seq: int, name: str, using: str, cents: int) -> BranchWork:
    return BranchWork(
        gid=gid,
        seq=seq,
        participant=name,
        using=using,
        mode=Mode.XA,
        form=Form.PREPARE,
        args={"cents": cents},
        remaining_ms=10_000,
    )


def _new(gid: str, works: list[BranchWork]) -> NewTransaction:
    return NewTransaction(
        gid=gid,
        name="move",
        protocol=Protocol.TWO_PHASE,
        node="bank",
        key=None,
        digest="",
        deadline_ms=10_000,
        resend_after_ms=2_000,
        mailbox="",
        then_signature=None,
        branches=tuple(
            NewBranch(
                seq=work.seq,
                participant=work.participant,
                node="bank",
                using=work.using,
                mode=work.mode,
                form=work.form,
                inline=True,
                args=work.args,
            )
            for work in works
        ),
        by="test",
    )


def test_acknowledged_violation_is_counted_and_clears_the_verdict() -> None:
    _branch("vote = NULL")(move())
    audit()
    violation = Violation.objects.get()
    with pytest.raises(InvalidArgument, match="at least 10 characters"):
        acknowledge([violation.id], actor="m.keller", reason="known")
    closed = acknowledge([violation.id], actor="m.keller", reason="restored from the archive")
    verdict = audit()

    assert closed == 1
    assert (verdict.state, verdict.violations, verdict.acknowledged) == ("HOLDS", 0, 1)
    assert acknowledge([violation.id], actor="x", reason="restored from the archive") == 0


def test_unreachable_database_leaves_its_transactions_unproven(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    alone, both = move_alone(), move()
    auditor = an_auditor()
    with monkeypatch.context() as broken:
        broken.setitem(connections["bank_b"].settings_dict, "PORT", 1)
        connections["bank_b"].close()
        auditor.step()
        auditor.step()
    connections["bank_b"].close()
    verdict = Verdict.objects.get()

    assert verdict.state == "UNPROVEN"
    assert verdict.reason.startswith("cannot see bank_b: ")
    assert verdict.evidence["databases"]["bank_b"]["seen"] is False
    assert verdict.checked == 1
    assert Transaction.objects.get(gid=alone).audited_at is not None
    assert Transaction.objects.get(gid=both).audited_at is None
    assert (audit().state, unaudited()) == ("HOLDS", 0)


def move_alone() -> str:
    from coordination import distributed_transaction

    with distributed_transaction("alone") as tx:
        tx.enlist("test.a.add", cents=1)
    assert tx.gid is not None
    return tx.gid


def test_branches_of_other_nodes_are_counted_as_unverified() -> None:
    gid = move()
    execute("default", "UPDATE concord_branch SET node = 'shop' WHERE seq = 2")
    execute("bank_b", "DELETE FROM concord_witness WHERE branch_gid = %s", f"cc:{gid}:2")
    verdict = audit()

    assert (verdict.state, verdict.checked) == ("HOLDS", 1)
    assert verdict.evidence["unseen_branches"] == 1


def test_transaction_awaiting_the_sweeper_is_not_checked_yet() -> None:
    gid = move()
    _leave_prepared(gid)
    execute("default", "UPDATE concord_transaction SET ended_at = clock_timestamp()")
    audit()

    assert not Violation.objects.exists()
    assert unaudited() == 1
    execute("bank_b", f"ROLLBACK PREPARED 'cc:{gid}:2'")
    assert (audit().state, unaudited()) == ("HOLDS", 0)


def test_a_prepared_branch_without_a_transaction_is_shown_in_doubt() -> None:
    move()
    audit()
    orphan = "bank-key-" + "0" * 32
    with connections["bank_b"].cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute("INSERT INTO ledger VALUES (7, 7)")
        cursor.execute(f"PREPARE TRANSACTION 'cc:{orphan}:1'")
    verdict = audit()

    assert verdict.state == "HOLDS"
    assert verdict.evidence["in_doubt_total"] == 1
    (shown,) = verdict.evidence["in_doubt"]
    assert shown["branch_gid"] == f"cc:{orphan}:1"
    assert (shown["database"], shown["transaction"]) == ("bank_b", "unknown")
    assert verdict.evidence["databases"]["bank_b"]["prepared"] == 1
