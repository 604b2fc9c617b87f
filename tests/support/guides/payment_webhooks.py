"""A provider that confirms payments later, and the checks of the webhook recipe."""

import json
from collections import Counter

from django.test import RequestFactory

from coordination import queue
from tests.support.docs.commands import run_until
from tests.support.docs.django_tasks import use_backport_if_needed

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


provider = Provider()
ship = FollowUp()
release_stock = FollowUp()


def _run_tasks():
    def is_idle():
        stats = queue("tasks.default").stats()
        return not (stats.ready or stats.delayed or stats.in_flight)

    run_until(is_idle, "run-tasks")
    assert not queue("tasks.default").stats().dead


def check_webhooks(start_payment, payment_webhook, sync_payment, sync_pending_payments):
    provider.webhook = payment_webhook
    rows = [start_payment(cents) for cents in (TWICE, EARLY, NEVER, DECLINED)]

    def statuses():
        _run_tasks()
        return list(type(rows[0]).objects.order_by("cents").values_list("status", flat=True))

    assert statuses() == ["pending", "paid", "pending", "pending"]
    twice, _, never, declined = (provider.payments[f"pay_{row.pk}"] for row in rows)
    twice["status"] = never["status"] = "paid"
    declined["status"] = "failed"
    # A second run overtakes the first, which has already found the payment pending.
    provider.concurrent_runs.append(sync_payment.call)
    for payment in (twice, twice, declined):
        provider.notify(payment)
    assert statuses() == ["paid", "paid", "pending", "failed"]

    sync_pending_payments.enqueue()
    provider.notify(twice)
    assert statuses() == ["paid", "paid", "paid", "failed"]

    assert len(provider.payments) == len(rows)
    assert ship.enqueued == {str(row.pk): 1 for row in rows[:3]}
    assert release_stock.enqueued == {str(rows[3].pk): 1}
