"""A fenced write is refused if it would overwrite a change that its instance has not read."""

import copy
import pickle
from datetime import UTC, time
from decimal import Decimal

import django
import pytest
from asgiref.sync import async_to_sync
from django.db import connections, models, transaction
from django.db.models import F
from django.db.models.signals import post_init
from django.test.utils import CaptureQueriesContext

from coordination.base.guarded_models import column_snapshots
from coordination.exceptions import ConflictError, InvalidArgument, StaleToken
from coordination.models import UNFENCED
from tests.support.guarded.models import (
    Account,
    Contract,
    Invoice,
    Label,
    Profile,
    Savings,
    SmallAccount,
    Vault,
)

OLD, NEW = 5, 6
COLUMNS = [
    (Account, "balance"),
    (SmallAccount, "balance"),
    (Savings, "balance"),
    (Savings, "rate"),
    (Vault, "gold"),
    (Contract, "amount"),
    (Invoice, "amount"),
]
WRITES = {
    "save": lambda rows, row, name: row.save(token=NEW),
    "update_fields": lambda rows, row, name: row.save(token=NEW, update_fields=[name]),
    "asave": lambda rows, row, name: async_to_sync(row.asave)(token=NEW),
    "bulk_update": lambda rows, row, name: rows.fenced(NEW).bulk_update([row], [name]),
    "delete": lambda rows, row, name: row.delete(token=NEW),
}


def create(using, model=Account, **values):
    rows = model.objects.using(using)
    return rows, rows.fenced(OLD).create(**values)


def add(row, name, amount):
    setattr(row, name, getattr(row, name) + amount)


@pytest.mark.parametrize(("model", "name"), COLUMNS)
def test_write_is_refused_after_a_late_write_of_the_previous_holder(using, model, name):
    rows, previous = create(using, model)
    for count, write in enumerate(WRITES.values(), 1):
        current = rows.get()
        add(previous, name, 1)
        previous.save(token=OLD)

        add(current, name, 1)
        with transaction.atomic(using=using):
            with pytest.raises(ConflictError, match=f"{name} changed after|read at version"):
                write(rows, current, name)
            assert rows.values_list(name, "fence_token").get() == (count, OLD)


@pytest.mark.parametrize(("model", "name"), COLUMNS)
def test_one_instance_is_written_repeatedly(using, model, name):
    rows, row = create(using, model)
    for count, write in enumerate(WRITES.values(), 1):
        add(row, name, 1)
        write(rows, row, name)
        assert list(rows.values_list(name, flat=True)) == [count][: row.pk is not None]


@pytest.mark.parametrize("token", [NEW, UNFENCED])
def test_second_instance_does_not_overwrite_the_first(using, token):
    rows, _ = create(using)
    first, second = rows.fenced(NEW).claim(), rows.get()
    first.balance = 1
    first.save(token=token)

    second.name = "second"
    with pytest.raises(ConflictError, match="balance changed"):
        second.save(token=NEW)
    second.save(token=NEW, update_fields=["name"])
    with pytest.raises(ConflictError, match="balance changed"):
        second.save(token=NEW)
    assert rows.values_list("name", "balance").get() == ("second", 1)


def test_only_a_refresh_of_the_changed_column_allows_the_save(using):
    rows, row = create(using)
    rows.fenced(OLD).update(balance=1)

    row.refresh_from_db(fields=["name", "fence_token"])
    with pytest.raises(ConflictError):
        row.save(token=NEW)
    row.refresh_from_db(fields=["balance"])
    row.save(token=NEW)
    rows.fenced(NEW).update(balance=2)
    row.refresh_from_db()
    row.save(token=NEW)
    assert rows.get().balance == 2


def test_deferred_column_is_compared_from_when_it_is_loaded(using):
    rows, _ = create(using)
    row = rows.only("name").get()
    rows.fenced(OLD).update(balance=1)
    row.balance += 10
    rows.fenced(OLD).update(balance=2)

    with pytest.raises(ConflictError, match="balance changed"):
        row.save(token=NEW)


@pytest.mark.cases(oldest="all")
@pytest.mark.skipif(django.VERSION < (6, 1), reason="Django has no fetch modes")
def test_deferred_column_is_compared_also_with_fetch_peers(using):
    rows, _ = create(using)
    create(using)
    row, _peer = (
        Account.objects.using(using).fetch_mode(models.FETCH_PEERS).only("name").order_by("pk")
    )
    row.balance += 10
    rows.fenced(OLD).update(balance=2)

    with pytest.raises(ConflictError, match="balance changed"):
        row.save(token=NEW)


def test_column_that_was_never_loaded_is_protected_by_the_token(using):
    rows, _ = create(using)
    row = rows.defer("balance").get()
    rows.fenced(NEW).update(balance=1)

    row.balance = 10
    with pytest.raises(ConflictError, match="balance changed"):
        row.save(token=NEW + 1)


def test_expression_on_the_column_overwrites_nothing(using):
    rows, row = create(using)
    rows.fenced(OLD).update(balance=1)

    row.balance = F("balance") + 10
    row.save(token=NEW)
    assert rows.get().balance == 11


def test_save_without_a_conflict_is_one_statement(using):
    rows, _ = create(using)
    row = rows.get()
    with CaptureQueriesContext(connections[using]) as queries:
        for row.balance in (1, 2):
            row.save(token=NEW)
    assert len(queries) == 2


CHANGES = {
    "data": lambda row: row.data.setdefault("tags", []).append((1, 2)),
    "price": lambda row: add(row, "price", Decimal("1.005")),
    "ratio": lambda row: setattr(row, "ratio", (row.ratio or 0) + 0.1),
    "avatar": lambda row: setattr(row, "avatar", f"{row.avatar}x"),
    "blob": lambda row: setattr(row, "blob", bytes(row.blob) + b"x"),
    "label": lambda row: setattr(row.label, "text", row.label.text + "x"),
}


@pytest.mark.parametrize("name", CHANGES)
def test_every_type_of_column_is_compared_without_false_conflicts(using, name):
    rows, previous = create(using, Profile, price=2, label=Label("a"))
    current = rows.get()
    for _ in range(2):
        CHANGES[name](previous)
        previous.save(token=OLD)

    with pytest.raises(ConflictError, match=f": {name} changed"):
        current.save(token=NEW)
    current.refresh_from_db()
    for _ in range(2):
        CHANGES[name](current)
        current.save(token=NEW)


def test_refresh_ignores_rows_that_a_post_init_receiver_loads(using):
    rows, row = create(using, Savings, balance=1)
    _, other = create(using, balance=2)

    def load_other(**_):
        Account.objects.using(using).get(pk=other.pk)

    post_init.connect(load_other, sender=Savings)
    row.refresh_from_db()
    post_init.disconnect(load_other, sender=Savings)
    row.save(token=NEW)
    assert rows.get().fence_token == NEW


@pytest.mark.parametrize(
    ("model", "values"), [(Account, {"name": "a" + " " * 30}), (Profile, {"ratio": float("nan")})]
)
def test_value_that_the_database_alters_is_saved_again(using, model, values):
    rows, row = create(using, model, **values)
    row.save(token=NEW)
    assert rows.get().fence_token == NEW


@pytest.mark.parametrize(
    ("field", "value"),
    [(models.DurationField(), "1 day"), (models.TimeField(), time(1, tzinfo=UTC))],
)
def test_value_that_postgresql_converts_is_not_remembered(field, value):
    assert column_snapshots.stored_value(field, value) is column_snapshots.UNKNOWN


def test_json_that_is_too_deep_to_copy_is_loaded_and_saved(using):
    data = []
    for _ in range(600):
        data = [data]
    rows, _ = create(using, Profile, data=data)
    rows.get().save(token=NEW)
    assert rows.get().data == data


def test_custom_values_are_compared_whatever_their_eq():
    class Strict(Label):
        __hash__ = None

        def __eq__(self, other):
            return self.text == other.text

    assert not column_snapshots.equal(None, Strict("a"))
    # 0 and 8 share a slot, so the order of insertion decides the order in a pickle.
    assert column_snapshots.equal(Label(set(range(0, 9, 8))), Label(set(range(8, -1, -8))))
    assert not column_snapshots.equal(Label({0}), Label({8}))


def pickled(row):
    return pickle.loads(pickle.dumps(row))  # noqa: S301


@pytest.mark.parametrize("duplicate", [copy.copy, pickled])
def test_copy_is_compared_like_its_original(using, duplicate):
    _, row = create(using)
    twin = duplicate(row)
    row.balance = 1
    row.save(token=OLD)

    with pytest.raises(ConflictError):
        twin.save(token=NEW)
    duplicate(row).save(token=NEW)
    assert b"coordination" not in pickle.dumps(row)  # an older release can load it


@pytest.mark.parametrize("verb", ["save", "bulk_update"])
@pytest.mark.parametrize("other_writer", [False, True])
def test_rolled_back_write_is_retried_unless_the_row_has_changed(using, verb, other_writer):
    rows, row = create(using)
    row.balance += 1
    with transaction.atomic(using=using):
        WRITES[verb](rows, row, "balance")
        transaction.set_rollback(True, using=using)

    if other_writer:
        rows.fenced(OLD).update(balance=F("balance") + 1)  # to the value that was rolled back
        with pytest.raises(ConflictError):
            WRITES[verb](rows, row, "balance")
    else:
        WRITES[verb](rows, row, "balance")
    assert rows.get().balance == 1


def test_rolled_back_insert_is_retried_but_overwrites_no_other_row(using):
    with transaction.atomic(using=using):
        rows, first = create(using, pk=1, balance=1)
        (second,) = rows.fenced(OLD).bulk_create([Account(pk=2, balance=2)])
        transaction.set_rollback(True, using=using)
    create(using, pk=2, balance=20)

    first.save(token=NEW)
    with pytest.raises(ConflictError):
        second.save(token=NEW)
    assert dict(rows.values_list("pk", "balance")) == {1: 1, 2: 20}


@pytest.mark.parametrize(("model", "name"), COLUMNS)
def test_claim_refuses_the_previous_holder_so_the_save_succeeds(using, model, name):
    rows, previous = create(using, model)
    current = rows.fenced(NEW).claim(pk=previous.pk)

    add(previous, name, 1)
    with pytest.raises(StaleToken):
        previous.save(token=OLD)
    add(current, name, 10)
    current.save(token=NEW)
    assert rows.values_list(name, flat=True).get() == 10


def test_deleted_row_with_an_unfenced_parent_does_not_come_back(using):
    rows, row = create(using, Vault)
    rows.fenced(NEW).delete()
    with pytest.raises(ConflictError, match="was deleted"):
        row.save(token=OLD)
    assert not rows.exists()


def test_claim_takes_exactly_one_row_and_a_current_token(using):
    rows, first = create(using)
    create(using)
    with pytest.raises(InvalidArgument, match=r"\.fenced\(grant\)\.claim"):
        rows.claim(pk=first.pk)
    with pytest.raises(Account.MultipleObjectsReturned):
        rows.fenced(NEW).claim()
    with pytest.raises(Account.DoesNotExist):
        rows.fenced(NEW).claim(name="absent")
    with pytest.raises(StaleToken):
        rows.fenced(OLD - 1).claim(pk=first.pk)

    assert async_to_sync(rows.fenced(NEW).aclaim)(pk=first.pk).fence_token == NEW
    assert list(rows.order_by("pk").values_list("fence_token", flat=True)) == [NEW, OLD]


@pytest.mark.parametrize("model", [Contract, Invoice])
def test_model_with_both_guards_applies_both(using, model):
    rows, row = create(using, model)
    stale = rows.get()
    row.save(token=NEW)
    rows.fenced(NEW).update(amount=0)
    row.refresh_from_db()

    assert (row.version, row.fence_token) == (3, NEW)
    with pytest.raises(StaleToken):
        row.save(token=OLD)
    for token in (NEW, UNFENCED):
        with pytest.raises(ConflictError, match="read at version 1"):
            stale.save(token=token)
    with pytest.raises(InvalidArgument, match="needs a token"):
        rows.update(amount=1)
    assert model.check() == []
