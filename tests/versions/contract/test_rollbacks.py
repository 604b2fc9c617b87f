"""An instance's version is restored when the write that incremented it is rolled back."""

import copy
import pickle
from contextlib import contextmanager, suppress

import django
import pytest
from django.db import DatabaseError, IntegrityError, connections, models, transaction
from django.test import TestCase

from coordination.exceptions import ConflictError
from coordination.transactions.core.types import Mode, Outcome, Vote
from tests.support.guarded.models import Document, Letter
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.transactions.branch_modes import XA, execute

on_postgresql_alone = pytest.mark.parametrize("using", ["default"], indirect=True)


@contextmanager
def rolled_back(using):
    with transaction.atomic(using=using):
        yield
        transaction.set_rollback(True, using=using)


@contextmanager
def savepoint_rolled_back(using):
    with transaction.atomic(using=using), rolled_back(using):
        yield


@contextmanager
def outer_block_rolled_back(using):
    with rolled_back(using), transaction.atomic(using=using):
        yield


@contextmanager
def manual_savepoint(using):
    with transaction.atomic(using=using):
        sid = transaction.get_connection(using).savepoint()
        yield
        transaction.savepoint_rollback(sid, using=using)


@contextmanager
def manual_transaction(using):
    connections[using].set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)
    try:
        yield
    finally:
        transaction.rollback(using=using)
        transaction.set_autocommit(True, using=using)


@contextmanager
def failed_commit(using):
    with pytest.raises(IntegrityError), transaction.atomic(using=using):
        yield
        Document.objects.using(using).create(owner_id=404)


@contextmanager
def closed_connection(using):
    with transaction.atomic(using=using):
        yield
        connections[using].close()


ROLLBACKS = [
    rolled_back,
    savepoint_rolled_back,
    outer_block_rolled_back,
    manual_savepoint,
    manual_transaction,
    failed_commit,
    closed_connection,
]


def create(using, model=Document):
    return model.objects.using(using).create(title="draft")


def read(row):
    return type(row).objects.using(row._state.db).get(pk=row.pk)


def bulk_update(row):
    type(row).objects.using(row._state.db).bulk_update([row], ["title", "text"])


def assert_refused_after_another_commit(row, write=Document.save):
    theirs = read(row)
    theirs.text = "theirs"
    theirs.save()
    with pytest.raises(ConflictError):
        write(row)
    assert read(row).text == "theirs"


@pytest.mark.parametrize("rollback", ROLLBACKS)
def test_rolled_back_write_is_retried_unless_the_row_has_changed(using, rollback):
    for model in (Document, Letter):
        for write in (model.save, bulk_update):
            alone, overtaken = create(using, model), create(using, model)
            with rollback(using):
                for row in (alone, overtaken, alone):
                    row.title = "final"
                    write(row)

            assert (alone.version, overtaken.version) == (1, 1)
            write(alone)
            assert (read(alone).title, alone.version) == ("final", 2)
            assert_refused_after_another_commit(overtaken, write)


@on_postgresql_alone
def test_commit_of_a_failed_transaction_counts_as_a_rollback(using):
    row = create(using)
    with transaction.atomic():
        row.save()
        with suppress(DatabaseError), connections[using].cursor() as cursor:
            cursor.execute("SELECT 1 / 0")
    assert_refused_after_another_commit(row)


def test_writes_outside_the_rolled_back_savepoint_stay(using):
    row = create(using)
    with transaction.atomic(using=using):
        row.save()
        with rolled_back(using):
            row.save()
            row.save()
        assert row.version == 2
        row.save()
    with rolled_back(using):
        create(using)

    row.save()
    assert read(row).version == 4


def test_manual_commit_is_not_undone_by_a_later_rollback(using):
    row = create(using)
    with manual_transaction(using):
        row.save()
        transaction.commit(using=using)
    assert row.version == read(row).version == 2


def test_save_adds_no_commit_callback_to_a_test_case(using):
    row = create(using)
    with rolled_back(using), TestCase.captureOnCommitCallbacks(using=using) as callbacks:
        row.save()
    assert callbacks == []


def test_copies_of_test_data_are_saved_in_each_test(using):
    with rolled_back(using):  # the class's transaction, as in setUpTestData
        row = create(using)
        row.save()
        for _ in range(2):
            with rolled_back(using):
                twin = copy.deepcopy(row)
                twin.save()
                assert twin.version == 3


def refreshed(row, **options):
    row.refresh_from_db(**options)
    return row


DUPLICATES = {
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "pickle": lambda row: pickle.loads(pickle.dumps(row)),  # noqa: S301
    "get": read,
    "refresh": refreshed,
    "refresh_version": lambda row: refreshed(row, fields=["version"]),
}


@pytest.mark.parametrize("how", DUPLICATES)
def test_rollback_restores_an_instance_that_read_the_uncommitted_version(using, how):
    rows = [create(using), create(using)]
    with rolled_back(using):
        for row in rows:
            row.save()
        alone, overtaken = map(DUPLICATES[how], rows)

    alone.save()
    assert alone.version == 2
    assert_refused_after_another_commit(overtaken)


@pytest.mark.parametrize("model", [Document, Letter])
@pytest.mark.parametrize("how", ["get", "refresh", "refresh_version"])
def test_version_read_after_a_rolled_back_update_is_not_trusted(using, model, how):
    rows = [create(using, model), create(using, model)]
    with rolled_back(using):
        model.objects.using(using).filter(pk=rows[0].pk).update(count=1)
        updated, untouched = map(DUPLICATES[how], rows)

    assert_refused_after_another_commit(updated)
    untouched.title = "final"
    untouched.save()
    assert read(untouched).title == "final"


def test_rollback_restores_an_instance_from_update_or_create(using):
    row = create(using)
    with rolled_back(using):
        row, _ = Document.objects.using(using).update_or_create({"count": 1}, pk=row.pk)
    assert_refused_after_another_commit(row)


def test_rolled_back_insert_is_retried_but_overwrites_no_other_row(using):
    rows = Document.objects.using(using)
    with rolled_back(using):
        first = rows.create(pk=1, title="first")
        (second,) = rows.bulk_create([Document(pk=2)])
        third = read(rows.create(pk=3))
    for pk in (2, 3):
        rows.create(pk=pk, title="theirs")

    first.save()
    for row in (second, third):
        with pytest.raises(ConflictError, match="exists already"):
            row.save()
    assert dict(rows.values_list("pk", "title")) == {1: "first", 2: "theirs", 3: "theirs"}


@pytest.mark.parametrize("committed", [True, False])
def test_instance_pickled_by_another_process_is_checked_against_the_row(using, committed, tmp_path):
    row = create(using)
    connections.close_all()

    def save_and_pickle():
        with transaction.atomic(using=using):
            row.title = "final"
            row.save()
            (tmp_path / "row").write_bytes(pickle.dumps(row))
            transaction.set_rollback(not committed, using=using)
        connections.close_all()
        return True

    assert succeeded(fork(save_and_pickle))
    cached = pickle.loads((tmp_path / "row").read_bytes())  # noqa: S301
    if committed:
        cached.count = 1
        cached.save()
        assert (read(row).count, cached.version) == (1, 3)
    else:
        assert_refused_after_another_commit(cached)


@pytest.mark.parametrize("outcome", [Outcome.COMMITTED, Outcome.ABORTED])
def test_version_follows_the_outcome_of_a_prepared_transaction(on_postgresql, outcome):
    place = XA(using="default", mode=Mode.XA)
    with place.open():
        alone, overtaken = create("default"), create("default")
        place.meanwhile = lambda: (alone.save(), overtaken.save())
        work = place.work()
        assert place.prepare(work).vote is Vote.YES
        with pytest.raises(ConflictError, match="has not finished"):
            alone.save()
        place.finish(work, outcome)
        execute("default", "DELETE FROM concord_witness")

        assert_refused_after_another_commit(overtaken)
        alone.save()
        assert read(alone).version == (3 if outcome is Outcome.COMMITTED else 2)


def test_version_loaded_after_the_other_fields_hides_no_change(using):
    rows = [create(using), create(using)]
    alone, overtaken = Document.objects.using(using).defer("version").order_by("pk")
    rows[1].text = "theirs"
    rows[1].save()

    alone.title = "changed before the version is loaded"
    assert (alone.version, overtaken.version) == (1, 2)
    alone.save()
    with pytest.raises(ConflictError, match="version 2, but its values differ"):
        overtaken.save()


@pytest.mark.cases(oldest="all")
@pytest.mark.skipif(django.VERSION < (6, 1), reason="Django has no fetch modes")
def test_version_loaded_with_fetch_peers_hides_no_change(using):
    rows = [create(using), create(using)]
    peers = Document.objects.using(using).fetch_mode(models.FETCH_PEERS)
    alone, overtaken = peers.defer("version").order_by("pk")
    rows[1].text = "theirs"
    rows[1].save()

    assert (alone.version, overtaken.version) == (1, 2)
    with pytest.raises(ConflictError):
        overtaken.save()


@pytest.mark.django_db(transaction=True, databases="__all__")
@pytest.mark.usefixtures("ledgers")
@pytest.mark.parametrize("commits", [True, False])
def test_version_follows_the_outcome_of_a_block(using, commits, block_on):
    document = Document.objects.using(using).create()
    first_version = document.version

    with suppress(DatabaseError), block_on(using, "bank_a"):
        document.save()
        execute("bank_a", "UPDATE ledger SET amount = 1")
        if not commits:
            execute("bank_a", "NOTIFY cannot_be_prepared")
        if not commits and connections[using].vendor == "postgresql":
            execute(using, "NOTIFY cannot_be_prepared")  # or bank_a would decide, and not prepare
    document.save()

    assert Document.objects.using(using).get().version == first_version + 1 + commits


@pytest.mark.django_db(transaction=True, databases="__all__")
@pytest.mark.parametrize("is_connected", [True, False])
def test_version_is_restored_in_a_database_that_joins_late(using, is_connected, block_on):
    block = block_on("bank_a", using)
    for model in (Document, Letter):
        row = create(using, model)
        if not is_connected:
            connections[using].close()

        with block:
            with rolled_back("bank_a"):
                row.save()
            assert row.version == 1
            row.save()
            transaction.set_rollback(True, using="bank_a")

        assert (row.version, read(row).version) == (1, 1)
        assert_refused_after_another_commit(row)
