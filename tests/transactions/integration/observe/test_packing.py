"""The events and records of audited transactions are packed, and keep serving their readers."""

import pytest
from django.core.management import CommandError, call_command

from coordination.base.observer.event_log import EventLog
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.storage import record_moves
from coordination.health.charts import sources
from coordination.health.charts.buckets import collect
from coordination.models import Event, Transaction, TransactionRecord, Violation
from coordination.transactions.observe import event_packer, scans
from coordination.transactions.observe.writer import TransactionProjection
from dashboard.event_log.queries import latest_events, transaction_events
from dashboard.package import reverse_page
from dashboard.search.objects import find_objects
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import WITH_LEDGERS
from tests.support.observing.observer_steps import run_sql
from tests.support.observing.packing import contents, pack_and_prune, rows_in
from tests.support.security.key_rotation import reencrypt
from tests.support.transactions import ledger
from tests.support.transactions.retention import FORMS, age, done, forget, judge, remembered
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    """Make a few transactions fill several batches, which split their histories."""
    monkeypatch.setattr(event_packer, "BATCH_EVENTS_MIN", 1)
    monkeypatch.setattr(event_packer, "BATCH_EVENTS_MAX", 10)
    monkeypatch.setattr(record_moves, "BATCH_RECORDS_MIN", 1)


def audited():
    gids = [done(FORMS["xa"], key=key) for key in ("first", None, None)]
    judge()
    return gids


def packed():
    gids = audited()
    pack_and_prune()
    assert rows_in("event_row", "transaction_record") == [0, 0]
    return gids


def test_readers_see_the_same_history_after_packing_and_after_a_rebuild():
    gids = audited()

    def read():
        first_page = scans.record_page("default", "", 2, 3_600_000)
        return (
            contents(Event, TransactionRecord),
            [transaction_events(gid) for gid in gids],
            latest_events(15),
            collect(sources.read_events("default", 0, 100, now_s=0)),
            [first_page, scans.record_page("default", first_page.cursor, 2, 3_600_000)],
        )

    before = read()
    pack_and_prune()
    assert rows_in("event_row", "transaction_record") == [0, 0]
    assert read() == before
    rebuild(EventLog("default"), [TransactionProjection()])
    assert read() == before


def test_pages_and_search_find_a_packed_transaction():
    gid = packed()[0]
    client = signed_in(viewer())

    assert gid in client.get(reverse_page("transactions"), {"q": "participant:test.a.add"}).text
    assert client.get(reverse_page("transaction", gid)).status_code == 200
    assert [result.name for result in find_objects("first", 5).results] == [gid]


def test_packing_waits_for_the_audit():
    audited()
    run_sql("UPDATE concord_transaction SET audited_at = NULL")
    pack_and_prune()

    assert rows_in("event_batch", "packed_record") == [0, 0]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "damage",
    [
        "DELETE FROM concord_event_batch WHERE first_seq = 1",
        "DELETE FROM concord_event WHERE kind = 'branch.voted'",
        """UPDATE concord_event SET data = data || '{"outcome": "aborted"}'""",
    ],
)
def test_verify_and_the_auditor_find_damage_to_packed_events(damage):
    packed()
    call_command("concord", "verify")
    run_sql(damage)

    with pytest.raises((CommandError, SystemExit)):
        call_command("concord", "verify")
    judge()
    assert Violation.objects.exists()


def test_packed_record_reveals_a_lost_transaction():
    gid = packed()[0]
    Transaction.objects.filter(gid=gid).delete()
    for using in ("bank_a", "bank_b"):
        ledger.execute(using, "DELETE FROM concord_witness WHERE strpos(branch_gid, %s) > 0", gid)
    judge()

    assert Violation.objects.get().gid == gid


def test_later_event_continues_a_packed_history():
    gid = packed()[0]
    sql = """SELECT concord_note(
        p_gid => %s, p_kind => 'transaction.noted', p_seq => 0, p_data => '{}',
        p_error => NULL, p_retry_ms => NULL, p_by => '')"""
    run_sql(sql, gid)
    judge()

    record = TransactionRecord.objects.get(gid=gid)
    assert (record.version, record.gap) == (len(transaction_events(gid)), False)


def test_key_is_idempotent_until_pruning_erases_its_part_of_the_batches():
    gid = packed()[0]
    amount = ledger.amount("bank_a")
    done(FORMS["xa"], key="first")
    assert ledger.amount("bank_a") == amount
    age()
    run_sql("UPDATE concord_transaction SET deadline_at = now() WHERE gid <> %s", gid)
    others = list(Event.objects.exclude(name=gid).order_by("seq").values())
    forget()

    assert list(Event.objects.order_by("seq").values()) == others
    assert not run_sql("SELECT 1 FROM concord_event_batch WHERE strpos(body::text, %s) > 0", gid)
    done(FORMS["xa"], key="first")
    judge()
    assert (ledger.amount("bank_a"), Violation.objects.count()) == (amount + 1, 0)


def test_killed_packer_and_pruner_leave_each_history_whole(die_at):
    audited()
    before = contents(Event, TransactionRecord)

    def has_ended():
        return not run_sql(
            "SELECT 1 FROM pg_stat_activity"
            " WHERE datname = current_database() AND backend_xid IS NOT NULL"
        )

    die_at("pack.batch.before", pack_and_prune)
    until(has_ended)
    assert contents(Event, TransactionRecord) == before
    pack_and_prune()
    assert rows_in("event_row") == [0]
    age()
    die_at("forget.batches.before", forget)
    until(has_ended)
    assert (contents(Event, TransactionRecord), Transaction.objects.count()) == (before, 3)
    forget()
    assert [remembered(), *rows_in("event_batch", "packed_record", "name_record")] == [0] * 4


@pytest.mark.usefixtures("empty_stores")
def test_packed_arguments_are_encrypted_rotated_and_decrypted_in_place(use_keys):
    packed()
    before = contents(Event)
    has_text = "SELECT 1 FROM concord_event_batch WHERE strpos(body::text, %s) > 0"
    for keys, replaced in ((["old"], '"cents"'), (["new", "old"], "1:old:")):
        assert run_sql(has_text, replaced)
        use_keys(*keys)
        assert reencrypt()[0] == 0
        assert not run_sql(has_text, replaced)
    use_keys("new", ENCRYPT=False)
    reencrypt()

    assert (contents(Event), rows_in("event_row")) == (before, [0])
