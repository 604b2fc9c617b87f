"""The checks of the transactions guide."""

import contextlib
import io
from datetime import date
from decimal import Decimal
from uuid import uuid4

import pytest
from django.apps import apps

from coordination import TransactionAborted, distributed_transaction, participant, read_fence


def _accounts():
    return apps.get_model("shop", "Account").objects.order_by("pk")


def balances(tx=None):
    """Return the stock and the money of the first account, once the transactions are applied."""
    assert tx is None or tx.result(until="applied") == "committed"
    read_fence()
    stock = apps.get_model("shop", "Stock").objects.using("warehouse").get(sku="A")
    return stock.left, _accounts().first().cents


def check_typed_arguments():
    sent, received = [uuid4(), Decimal("19.99"), date(2027, 1, 2)], []
    participant("echo")(lambda ctx, values: received.extend(values))

    with distributed_transaction("echo") as tx:
        tx.enlist("echo", values=sent)

    assert received == sent


def check_continuation(start):
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        start()
    assert printed.getvalue().split()[1] == "True"


def check_last_resource_and_tcc():
    payer, payee = (_accounts().create(cents=100) for _ in range(2))
    hold = {"payer": payer.pk, "payee": payee.pk, "cents": 30}

    with distributed_transaction("pay") as tx:
        tx.enlist("payment.hold", **hold)
        tx.enlist("till.take", account=payee.pk, cents=5)
    tx.result(until="applied")
    with pytest.raises(TransactionAborted), distributed_transaction("pay") as tx:
        tx.enlist("payment.hold", **hold)
        tx.enlist("stock.reserve", sku="A", qty=1000)
    tx.result(until="applied")

    assert [each.cents for each in _accounts().filter(pk__gte=payer.pk)] == [70, 135]


def check_saga(committed):
    assert balances(committed) == (95, 44_003)

    with (
        pytest.raises(TransactionAborted),
        distributed_transaction("order", protocol="saga") as tx,
    ):
        tx.enlist("parcel.pack", order=8)
        tx.enlist("payment.take", account=0, cents=1, pivot=True)
    tx.result(until="applied")

    parcels = apps.get_model("shop", "Parcel").objects.using("warehouse")
    assert list(parcels.values_list("order", "shipped")) == [(7, True)]


def check_nested():
    with distributed_transaction("place") as tx:
        tx.enlist("order.place", account=_accounts().first().pk)

    assert balances(tx) == (104, 41_514)
