"""Versioned and fenced rows under a router that reads from a replica.

The replica is a second database that the test copies rows to, so it lags until `replicate()`.
"""

import pytest
from django.db import connections, transaction
from django.db.models import QuerySet

from coordination import optimistic
from coordination.exceptions import ConflictError, InvalidArgument
from tests.support.guarded.forms import DocumentForm, submitted
from tests.support.guarded.installing import name_stores, sqlite
from tests.support.guarded.models import Account, Document, Owner

PRIMARY, REPLICA = "default", "lite"


class ReplicaRouter:
    def db_for_read(self, model, **hints):
        return REPLICA

    def db_for_write(self, model, **hints):
        return PRIMARY

    def allow_relation(self, one, other, **hints):
        return True


@pytest.fixture
def two_databases(on_postgresql, settings, tmp_path):
    name_stores(settings)
    with sqlite(tmp_path):
        yield


@pytest.fixture
def replica(two_databases, settings):
    routers = settings.DATABASE_ROUTERS
    settings.DATABASE_ROUTERS = [ReplicaRouter(), *routers]
    yield
    settings.DATABASE_ROUTERS = routers


def replicate():
    with transaction.atomic(using=REPLICA), connections[REPLICA].cursor() as cursor:
        for model in (Owner, Account, Document):
            cursor.execute(f"DELETE FROM {model._meta.db_table}")
            QuerySet(model, using=REPLICA).bulk_create(QuerySet(model, using=PRIMARY))


def stored(model, *names):
    return list(model.objects.using(PRIMARY).values_list(*names))


WRITES = {
    "save": Document.save,
    "bulk_update": lambda row: Document.objects.bulk_update([row], ["title"]),
    "delete": Document.delete,
}


@pytest.mark.parametrize("verb", WRITES)
def test_row_from_the_replica_is_written_unless_the_replica_lags(replica, verb):
    Document.objects.create(title="draft")
    replicate()
    current, lagging = Document.objects.get(), Document.objects.get()

    current.title = "final"
    WRITES[verb](current)
    with pytest.raises(ConflictError, match="was read at version 1"):
        WRITES[verb](lagging)
    assert stored(Document, "title") == ([] if verb == "delete" else [("final",)])


def test_deferred_fields_are_not_copied_from_a_lagging_replica(replica):
    Account.objects.fenced(5).create()
    replicate()
    Account.objects.fenced(5).update(balance=1)

    account = Account.objects.only("name").get()
    account.name = "new"
    account.save(token=6)
    assert stored(Account, "name", "balance") == [("new", 1)]


def test_field_loaded_later_is_not_older_than_the_version(replica):
    Document.objects.create()
    replicate()
    Document.objects.update(count=1)

    row = Document.objects.using(PRIMARY).defer("count").get()
    row.count += 1
    row.save()
    row.refresh_from_db(fields=["count"])
    row.save()
    assert stored(Document, "count") == [(2,)]

    row.refresh_from_db(using=REPLICA, fields=["count"])
    with pytest.raises(ConflictError):
        row.save()


def test_get_or_create_and_update_or_create_read_the_primary(replica):
    for rows, name in ((Document.objects, "count"), (Account.objects.fenced(5), "balance")):
        assert rows.get_or_create(pk=1)[1]
        assert not rows.get_or_create(pk=1)[1]
        assert not rows.update_or_create({name: 1}, pk=1)[1]
        assert stored(rows.model, name) == [(1,)]


def test_fenced_row_from_a_lagging_replica_is_refused_and_claim_reads_the_primary(replica):
    Account.objects.fenced(5).create()
    replicate()
    Account.objects.fenced(5).update(balance=1)

    with pytest.raises(ConflictError, match="balance changed"):
        Account.objects.get().save(token=6)
    account = Account.objects.fenced(6).claim()
    account.balance += 1
    account.save(token=6)
    assert stored(Account, "balance") == [(2,)]


def test_deleted_fenced_row_does_not_come_back_from_the_replica(replica):
    Account.objects.fenced(5).create()
    replicate()
    Account.objects.fenced(6).delete()

    with pytest.raises(ConflictError, match="was deleted"):
        Account.objects.get().save(token=5)
    assert stored(Account, "pk") == []


def test_update_without_a_token_is_refused_for_rows_that_the_replica_lacks(replica):
    Account.objects.fenced(5).create()
    with pytest.raises(InvalidArgument, match="needs a token"):
        Account.objects.update(balance=1)


def test_optimistic_retries_a_body_that_read_a_lagging_replica(replica, name):
    Document.objects.create()
    replicate()
    Document.objects.update(count=1)

    for attempt in optimistic(name, using=PRIMARY):
        with attempt as a:
            row = Document.objects.get()
            replicate()
            row.count += 1
            row.save()
            a.set(a.number)

    assert optimistic.run(lambda a: a.value, name, using=PRIMARY) == 2
    assert stored(Document, "count") == [(2,)]


def test_form_is_compared_with_the_primary(replica):
    Document.objects.create(title="draft")
    replicate()
    data = submitted(DocumentForm(instance=Document.objects.get()))

    DocumentForm(data | {"title": "first"}, instance=Document.objects.get()).save()
    second = DocumentForm(data | {"title": "second"}, instance=Document.objects.get())
    assert second.has_error("__all__", "conflict")


def test_row_is_still_copied_to_an_unrelated_database(two_databases):
    Document.objects.create(title="draft").save(using=REPLICA)
    account = Account.objects.fenced(5).create()
    for account.balance in (1, 2):
        account.save(token=5, using=PRIMARY)
        Account.objects.get().save(token=5, using=REPLICA)

    assert Document.objects.using(REPLICA).get().title == "draft"
    assert Account.objects.using(REPLICA).get().balance == 2
