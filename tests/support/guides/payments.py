"""The checks of the payments guide, with a provider whose network fails and one with webhooks."""

import contextlib
import json
from collections import Counter

import pytest
from django.test import RequestFactory, override_settings

from coordination import TransactionAborted, distributed_transaction, queue
from examples.warehouse.billing import provider as client
from tests.support.docs.commands import run_until
from tests.support.docs.django_tasks import use_backport_if_needed
from tests.support.examples.payments import serving_provider

use_backport_if_needed()

TWICE, EARLY, NEVER, DECLINED = 1, 2, 3, 4
"""The amount of a payment chooses what happens to it."""


class Provider:
    def __init__(self):
        self.payments = {}
        self.webhook = None
        self.concurrent_runs = []

    def create(self, cents, *, key, reference):
        new = {"cents": cents, "reference": reference, "status": "pending"}
        if self.payments.setdefault(f"pay_{key}", new) is new and cents == EARLY:
            new["status"] = "paid"
            self.notify(new)
            raise TimeoutError("the reply was lost")
        return f"pay_{key}"

    def status(self, provider_id):
        payment = self.payments[provider_id]
        if payment["cents"] == TWICE and self.concurrent_runs:
            self.concurrent_runs.pop()(payment["reference"])
        return payment["status"]

    def verify_webhook(self, request):
        return json.loads(request.body)

    def notify(self, payment):
        request = RequestFactory().post("/", payment, content_type="application/json")
        assert self.webhook(request).status_code == 200


class FollowUp:
    """Stands for a task, and counts how often it is enqueued."""

    def __init__(self):
        self.enqueued = Counter()

    def enqueue(self, payment_id):
        self.enqueued[payment_id] += 1


http_provider = client
webhook_provider = Provider()
ship = FollowUp()
release_stock = FollowUp()


def _pay(customer, *, country="FR"):
    """Run a saga that charges 100 cents and then books a parcel, and return its transaction."""
    with contextlib.suppress(TransactionAborted):
        with distributed_transaction("pay", protocol="saga", deadline=60) as tx:
            tx.enlist("card.charge", customer=customer, cents=100)
            tx.enlist("parcel.book", order=1, country=country, pivot=True)
    return tx


def _abort_without_reply(payments):
    """Run a saga that gets no reply to its charge, and abort it before the provider responds."""
    charge = client.charge

    def fail_for_good(*args, **kwargs):
        with pytest.raises(client.Unavailable):
            charge(*args, **kwargs)
        client.charge = charge
        payments.repair()
        raise RuntimeError("an error that retry_on does not cover")

    client.charge = fail_for_good
    assert _pay("ada").result(until="applied") == "aborted"


def check_payments():
    with serving_provider() as payments, override_settings(PAYMENT_PROVIDER_URL=payments.url):
        assert _pay("ada").result(until="applied") == "committed"
        assert _pay("unknown").result(until="applied") == "aborted"
        assert _pay("ada", country="AQ").result(until="applied") == "aborted"
        payments.loss = 1
        _abort_without_reply(payments)
        payments.is_delaying = True
        _abort_without_reply(payments)
        payments.deliver()

    assert len(payments.charges(is_refunded=True)) == 3
    assert payments.provider.balances["ada"] == 50_000 - 100


def _run_tasks():
    def is_idle():
        stats = queue("tasks.default").stats()
        return not (stats.ready or stats.delayed or stats.in_flight)

    run_until(is_idle, "run-tasks")
    assert not queue("tasks.default").stats().dead


def check_webhooks(start_payment, payment_webhook, sync_payment, sync_pending_payments):
    webhook_provider.webhook = payment_webhook
    rows = [start_payment(cents) for cents in (TWICE, EARLY, NEVER, DECLINED)]

    def statuses():
        _run_tasks()
        return list(type(rows[0]).objects.order_by("cents").values_list("status", flat=True))

    assert statuses() == ["pending", "paid", "pending", "pending"]
    twice, _, never, declined = (webhook_provider.payments[f"pay_{row.pk}"] for row in rows)
    twice["status"] = never["status"] = "paid"
    declined["status"] = "failed"
    # A second run overtakes the first, which has already found the payment pending.
    webhook_provider.concurrent_runs.append(sync_payment.call)
    for payment in (twice, twice, declined):
        webhook_provider.notify(payment)
    assert statuses() == ["paid", "paid", "pending", "failed"]

    sync_pending_payments.enqueue()
    webhook_provider.notify(twice)
    assert statuses() == ["paid", "paid", "paid", "failed"]

    assert len(webhook_provider.payments) == len(rows)
    assert ship.enqueued == {str(row.pk): 1 for row in rows[:3]}
    assert release_stock.enqueued == {str(rows[3].pk): 1}
