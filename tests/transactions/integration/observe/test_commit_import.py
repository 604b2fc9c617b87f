"""The commits that a block's own databases decide reach the records and the atomicity audit."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count

import pytest
from django.core.management import call_command
from django.db import connections

from coordination import conf, distributed_atomic
from coordination.base.observer.records import Verdict, Violation
from coordination.transactions.block.decided_commit import DecidedCommit
from coordination.transactions.core import importing as rules
from coordination.transactions.deciding import importing, recovery
from coordination.transactions.deciding.importing import import_all, import_commit
from coordination.transactions.observe import auditor, branch_evidence, commit_importer
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.observe.commit_importer import CommitImporter
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.recovery import pruner
from coordination.transactions.stores.tables import Branch, CommitRecord, Transaction, Witness
from tests.support.databases import (
    ALIASES,
    PREPARED,
    WITH_LEDGERS,
    replaced_database,
    switch_database,
)
from tests.support.scratch_databases import migrated_template
from tests.support.transactions.block.writes import committing_in_order
from tests.support.transactions.ledger import execute

pytestmark = WITH_LEDGERS

BANKS = ("bank_a", "bank_b")
IDS = count(2)


class Crash(BaseException):
    pass


def crash(*_, **__):
    raise Crash


def commit(*aliases):
    with committing_in_order(*aliases) as tx:
        for using in aliases:
            execute(using, "INSERT INTO ledger VALUES (%s, 1)", next(IDS))
    return tx.gid


def abandon(*aliases, before):
    """Leave a commit as a caller does that dies before a step. Return the last branch's name."""
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Crash):
        patch.setattr(DecidedCommit, before, crash)
        patch.setattr(DecidedCommit, "_retry", lambda _: None)
        patch.setattr(DecidedCommit, "defer", lambda *_: None)
        commit(*aliases)
    return execute(aliases[-1], PREPARED)[-1][0]


def an_auditor():
    return AtomicityAuditor("default", node=conf.current().node)


def audit():
    an_auditor().step()
    return Verdict.objects.get(name="atomicity")


def count_rows(table):
    return sum(table.objects.using(using).count() for using in ALIASES)


def actuals():
    return list(Branch.objects.order_by("seq").values_list("actual", flat=True))


def change_records(change):
    for using in ALIASES:
        execute(using, f"UPDATE concord_commit SET {change}")


@contextmanager
def unreachable(using):
    name = connections[using].settings_dict["NAME"]
    switch_database(using, "no_such_database")
    try:
        yield
    finally:
        switch_database(using, name)


def test_commit_reaches_the_records_and_the_verdict_with_its_own_time():
    gid = commit(*ALIASES)
    ((committed_by,),) = execute("default", "SELECT clock_timestamp()")

    call_command("concord", "observe", "--once")

    record = TransactionRecord.objects.get(gid=gid)
    assert (record.state, record.waits_for, record.gap) == ("committed", "3 of 3 applied", False)
    assert record.begun_at <= record.decided_at <= record.ended_at < committed_by
    assert [branch["form"] for branch in record.branches] == ["last", "prepare", "prepare"]
    verdict = Verdict.objects.get(name="atomicity")
    assert (verdict.state, verdict.checked) == ("HOLDS", 1)
    assert (count_rows(CommitRecord), count_rows(Witness)) == (0, 3)


def test_abort_is_imported_with_its_reason_and_leaves_a_tombstone():
    abandon(*BANKS, before="_decide")
    recovery.recover_database("bank_b", min_age_s=0)

    call_command("concord", "observe", "--once")

    assert TransactionRecord.objects.get().waits_for == f"aborted: {recovery.REASON}"
    assert Witness.objects.using("bank_a").get().kind == "A"
    assert audit().state == "HOLDS"


def test_import_of_one_commit_survives_the_rollback_of_its_caller():
    gid = commit(*BANKS)
    commit(*BANKS)

    with pytest.raises(Crash), distributed_atomic(*ALIASES):
        assert not Transaction.objects.exists()
        assert [import_commit(gid), import_commit(gid), import_commit("'")] == [True, False, False]
        crash()

    assert Transaction.objects.get().gid == gid


@pytest.mark.parametrize("steps", range(5))
def test_crash_alarms_no_earlier_auditor_and_the_next_import_finishes(steps, monkeypatch):
    commit(*BANKS)
    hits = count()
    with monkeypatch.context() as patch:
        patch.setattr(importing, "hit", lambda _: next(hits) == steps and crash())
        with pytest.raises(Crash):
            import_all()
        # The auditor of 0.5.0 neither imports nor reads records.
        patch.setattr(CommitImporter, "step", lambda _: None)
        patch.setattr(branch_evidence, "has_table", lambda *_: False)
        assert audit().violations == 0
        assert Transaction.objects.get().next_at is None

    verdict = audit()

    assert (verdict.state, verdict.checked, count_rows(CommitRecord)) == ("HOLDS", 1, 0)


def test_importers_that_race_with_commits_store_each_once(monkeypatch):
    monkeypatch.setattr(importing, "PAGE", 3)
    stop = []

    def keep_importing():
        while not stop:
            import_all()
        connections.close_all()

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(stop.append, True)
        importers = [pool.submit(keep_importing) for _ in range(2)]
        for aliases in [BANKS, BANKS[::-1], ALIASES] * 15:
            commit(*aliases)
    import_all()

    assert [importer.exception() for importer in importers] == [None, None]
    verdict = audit()
    assert (verdict.state, verdict.checked, count_rows(CommitRecord)) == ("HOLDS", 45, 0)


def test_stuck_commit_is_in_doubt_and_delays_no_other(monkeypatch):
    monkeypatch.setattr(importing, "PAGE", 1)
    abandon(*ALIASES, before="_apply")
    execute("bank_a", f"COMMIT PREPARED '{execute('bank_a', PREPARED)[0][0]}'")
    gid = commit("default", "bank_a")  # a block in bank_b would finish the stuck commit

    evidence = audit().evidence

    assert Transaction.objects.get().gid == gid
    assert (evidence["databases"]["bank_b"]["prepared"], evidence["in_doubt_total"]) == (1, 0)
    monkeypatch.setattr(auditor, "IN_DOUBT_AGE_S", 0)
    assert audit().evidence["in_doubt_total"] == 1
    recovery.recover_database("bank_b", min_age_s=0)
    assert (audit().state, audit().checked) == ("HOLDS", 2)


def test_unreachable_database_withholds_the_verdict_and_delays_no_other_commit(monkeypatch):
    monkeypatch.setattr(importing, "PAGE", 1)
    for _ in range(3):
        commit(*ALIASES)
    commit("default", "bank_a")

    with unreachable("bank_b"):
        verdict = audit()

    assert (verdict.state, verdict.checked) == ("UNPROVEN", 1)
    assert "bank_b" in verdict.reason
    assert (import_all(), audit().state) == (3, "HOLDS")


def test_verdict_waits_for_an_old_backlog(monkeypatch):
    monkeypatch.setattr(importing, "PAGE", 1)
    for _ in range(3):
        commit(*BANKS)
    change_records("at = at - interval '1 minute'")

    assert [audit().state for _ in range(3)] == ["CHECKING", "CHECKING", "HOLDS"]


@pytest.mark.parametrize("using", BANKS)
@pytest.mark.parametrize(
    "damage", ["DELETE FROM concord_commit", "UPDATE concord_commit SET outcome = 'aborted'"]
)
def test_damaged_record_is_a_violation(using, damage):
    gid = commit(*BANKS)
    execute(using, damage)

    assert audit().state == "VIOLATED"
    assert Violation.objects.get().gid == gid


def test_malformed_records_withhold_the_verdict_and_delay_no_other_commit():
    gid = commit(*BANKS)
    change_records("details = '[]'")
    commit(*BANKS)

    verdict = audit()

    assert (verdict.state, verdict.checked) == ("UNPROVEN", 1)
    assert gid in verdict.reason


@pytest.mark.parametrize(
    ("before", "command", "expected"),
    [
        ("_apply", "ROLLBACK", ["committed", "committed", "heuristic_rollback"]),
        # This looks the same as a decider that has lost its commit.
        ("_decide", "COMMIT", ["heuristic_rollback", "committed", "committed"]),
    ],
)
def test_branch_finished_by_hand_is_a_violation(before, command, expected):
    name = abandon(*ALIASES, before=before)
    execute("bank_b", f"{command} PREPARED '{name}'")
    assert name.split(":")[1] in audit().reason

    recovery.recover_database("bank_a", min_age_s=0)

    assert (audit().state, actuals()) == ("VIOLATED", expected)


def test_decision_outlasts_a_branch_whose_alias_leads_to_another_database(monkeypatch):
    template = migrated_template()  # which can take longer than the commit stays in doubt
    abandon(*BANKS, before="_apply")
    with replaced_database("bank_b", template):
        assert "bank_b" in audit().reason
        assert not Transaction.objects.exists()
        monkeypatch.setattr(rules, "OTHER_DATABASE_S", 0)
        assert (audit().state, actuals()) == ("VIOLATED", ["committed", "heuristic_hazard"])
    call_command("concord", "observe", "--once")
    long_ago = "2000-01-01T00:00Z"
    Violation.objects.update(acknowledged_at=long_ago)
    Transaction.objects.update(created_at=long_ago, deadline_at=long_ago, ended_at=long_ago)

    assert [candidate.retained for candidate in pruner.candidates()] == ["prepared"]
    recovery.recover_database("bank_b", min_age_s=0)
    assert CommitRecord.objects.using("bank_b").get(pk__startswith="cc:").outcome == "committed"


@pytest.mark.parametrize("changed", ['"[0-9a-f]{16}"', '"bank_b"'], ids=["dumped", "renamed"])
def test_commit_is_imported_after_its_databases_were_moved(changed):
    commit(*BANKS)
    change_records(f"""details = regexp_replace(details, '{changed}', '"former"', 'g')""")

    assert (audit().state, actuals()) == ("HOLDS", ["committed", "committed"])


def test_restore_that_undoes_only_the_import_is_no_violation(monkeypatch):
    commit(*BANKS)
    record = CommitRecord.objects.using("bank_b").get()
    import_all()
    Witness.objects.using("bank_b").all().delete()
    record.save(using="bank_b")
    monkeypatch.setattr(CommitImporter, "step", lambda _: None)

    assert audit().state == "HOLDS"


@pytest.mark.parametrize("using", BANKS)
def test_half_pruned_commit_is_a_gap_and_no_violation(using):
    commit(*BANKS)
    change_records("at = '2000-01-01'")
    execute(using, "DELETE FROM concord_commit")

    verdict = audit()

    assert (verdict.state, verdict.evidence["dropped"]) == ("UNPROVEN", 1)
    assert count_rows(CommitRecord) + count_rows(Witness) == 0


def test_commit_without_the_coordinator_ends_the_rest(monkeypatch):
    monkeypatch.setattr(commit_importer, "VISITS_MIN", 1)
    resting = an_auditor()
    resting.step()
    is_unchanged = resting.rest().is_unchanged
    assert all(is_unchanged(None) for _ in importing.aliases())

    gid = commit(*BANKS)

    assert not all(is_unchanged(None) for _ in importing.aliases())
    resting.step()
    assert Transaction.objects.get().gid == gid
