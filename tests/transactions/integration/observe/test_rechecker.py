"""Damage after a transaction's first audit is found, and retention is not mistaken for it."""

import pytest
from django.db import transaction

from coordination.base.observer.records import Verdict, Violation
from coordination.health.api import read_health
from coordination.health.causes import Cause
from coordination.models import LossReport
from coordination.transactions import operations
from coordination.transactions.observe import branch_evidence, rechecker
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.recovery import orphans
from tests.support.databases import WITH_LEDGERS
from tests.support.observing.observing import move, pay
from tests.support.transactions.crashes.outages import out_of_reach
from tests.support.transactions.ledger import execute
from tests.support.transactions.recovery import begun
from tests.support.transactions.retention import age, forget, judge
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


def an_auditor():
    return AtomicityAuditor("default", node="bank")


def state(auditor):
    auditor.step()
    return Verdict.objects.get(name="atomicity").state


def violated():
    return set(Violation.objects.values_list("gid", flat=True))


def lose_witness(gid):
    execute("bank_b", "DELETE FROM concord_witness WHERE branch_gid = %s", f"cc:{gid}:2")


@pytest.fixture
def small_pages(monkeypatch):
    for name in ("SHORT_ROUND", "NEWEST", "OLDER_PAGE", "REAUDIT_PAGE"):
        monkeypatch.setattr(rechecker, name, 2)
    monkeypatch.setattr(rechecker, "REAUDIT_SHARE", 1)
    monkeypatch.setattr(rechecker, "OLDER_EVERY_S", 0)


FORGET = "TRUNCATE concord_transaction, concord_branch, concord_transaction_record"
FLIP = """ALTER TABLE concord_transaction DISABLE TRIGGER USER;
UPDATE concord_transaction SET outcome = 'aborted';
ALTER TABLE concord_transaction ENABLE TRIGGER USER"""


@pytest.mark.parametrize(
    ("run", "using", "sql", "kind"),
    [
        (move, "bank_b", "DELETE FROM concord_witness", "missing_witness"),
        (pay, "bank_b", "DELETE FROM concord_barrier", "action_missing"),
        (move, "default", FLIP, "outcome_changed"),
        (move, "default", FORGET, "row_missing"),
        (lambda: move(500), "default", "DELETE FROM concord_transaction", "row_missing"),
    ],
    ids=["witness", "barrier", "outcome", "all rows", "aborted row"],
)
def test_later_damage_is_found_under_load(run, using, sql, kind, monkeypatch):
    monkeypatch.setattr(rechecker, "ROUND_EVERY_S", 0)
    gid, auditor = run(), an_auditor()
    judge()
    assert state(auditor) == "HOLDS"
    with transaction.atomic(using):
        execute(using, sql)
    move(1)

    assert state(auditor) == "VIOLATED"
    assert violated() == {gid}
    assert Violation.objects.filter(kind=kind).exists()


@pytest.mark.usefixtures("small_pages")
def test_loss_names_every_torn_transaction_once_however_old():
    gids = [move(1) for _ in range(7)]
    judge()
    for gid in gids[:3]:
        lose_witness(gid)
    auditor = an_auditor()
    for _ in range(12):
        auditor.step()

    reports = LossReport.objects.all()
    assert sorted(gid for each in reports for _, gid in each.names) == sorted(gids[:3])
    assert sum(each.lost["transactions"] for each in reports) == 3
    assert all("bank_b" in each.store and each.since for each in reports)


@pytest.mark.usefixtures("small_pages")
def test_replaced_database_withholds_the_verdict_until_the_reaudit_is_done():
    for _ in range(5):
        move(1)
    assert state(an_auditor()) == "HOLDS"
    execute("bank_b", "VACUUM FULL concord_witness")  # a new file, as after a complete restore

    assert state(an_auditor()) == "CHECKING"
    successor = an_auditor()
    assert state(successor) == "CHECKING"
    until(lambda: state(successor) == "HOLDS")
    assert not LossReport.objects.exists()


@pytest.mark.usefixtures("small_pages")
def test_old_transactions_wait_for_a_slow_pass_that_restarts_continue(monkeypatch):
    monkeypatch.setattr(rechecker, "OLDER_EVERY_S", 600)
    oldest, *_ = [move(1) for _ in range(9)]
    judge()
    lose_witness(oldest)
    auditor = an_auditor()
    assert {state(auditor) for _ in range(6)} == {"HOLDS"}

    assert "VIOLATED" in [state(an_auditor()) for _ in range(3)]


def test_pruning_is_no_damage_at_any_stage():
    gid = move()
    pay()
    judge()
    age()
    lose_witness(gid)  # the pruner's first step
    assert state(an_auditor()) == "HOLDS"
    forget()
    assert state(an_auditor()) == "HOLDS"


@pytest.mark.parametrize("upgraded", [False, True])
def test_raised_retention_does_not_expose_half_pruned_transactions(settings, upgraded):
    gid = move()
    judge()
    age()
    lose_witness(gid)
    if upgraded:
        execute("default", "UPDATE concord_verdict SET evidence = evidence - 'recheck'")
    longer = settings.COORDINATION.get("TRANSACTIONS", {}) | {"RETENTION": 30 * 86_400}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": longer}

    assert [state(an_auditor()) for _ in range(2)] == ["HOLDS", "HOLDS"]


def orphan_problems():
    an_auditor().step()
    problems = read_health(fresh=True).problems
    return [(p.subject, p.params["count"]) for p in problems if p.cause is Cause.ORPHAN_BRANCH]


def test_only_an_old_unknown_branch_of_this_node_is_an_orphan(monkeypatch):
    for gid in ("bank-key-" + "0" * 32, "shop-key-" + "0" * 32, begun()):
        execute("bank_b", f"BEGIN; PREPARE TRANSACTION 'cc:{gid}:1'")
    monkeypatch.setattr(orphans, "MIN_AGE_S", 3_600)
    assert orphan_problems() == []
    monkeypatch.setattr(orphans, "MIN_AGE_S", 0)
    assert orphan_problems() == [("bank_b", 1)]
    with out_of_reach("bank_b"):
        an_auditor().step()
    assert "bank_b" in Verdict.objects.get(name="atomicity").evidence["orphans"]["bank"]

    operations.resolve_orphans(actor="ada", reason="the coordinator was restored")

    assert orphan_problems() == []


def test_database_without_its_tables_does_not_count_as_having_returned():
    """Otherwise each round would start the re-audit over, and older transactions never be read."""
    execute("bank_b", "ALTER TABLE concord_barrier RENAME TO hidden")
    try:
        with pytest.raises(branch_evidence.EvidenceUnavailable), branch_evidence.reading("bank_b"):
            branch_evidence.read_incarnation("bank_b")
    finally:
        execute("bank_b", "ALTER TABLE hidden RENAME TO concord_barrier")
