"""Checks for the queues guide."""

from decimal import Decimal
from uuid import uuid4

import pytest
from django.apps import apps
from django.core import mail
from django.db import transaction
from django.utils import timezone

from coordination import InvalidArgument, queue
from tests.support.docs.commands import run_until


def check_consumer_sends_mail(emails):
    run_until(lambda: mail.outbox, "consume emails")

    assert [each.to for each in mail.outbox] == [["ann@example.com"]]
    assert emails.stats().held == 0


def check_atomic_consumer():
    orders = apps.get_model("shop.Order").objects
    orders.all().delete()
    queue("checkouts").publish({"email": "bob@example.com"})

    run_until(orders.exists, "consume checkouts")

    (message,) = queue("emails").reserve(10)
    assert message.body["order"] == orders.get().pk
    message.ack()


def check_rollback_publishes_nothing(emails):
    with transaction.atomic():
        emails.publish("rolled back")
        transaction.set_rollback(True)

    assert emails.stats().held == 0


def check_values_keep_their_types():
    values = (uuid4(), Decimal("1.50"), timezone.now())

    queue("values").publish(values)

    assert [each.body for each in queue("values").reserve()] == [list(values)]


def check_options_are_shared():
    declared = queue("reports").declared
    assert (declared.visibility_ms, declared.max_attempts) == (300_000, 10)
    with pytest.raises(InvalidArgument):
        queue("reports", max_attempts=7).stats()


def check_unknown_order_is_postponed():
    cancellations = queue("cancellations")
    cancellations.publish({"order": 0})

    run_until(lambda: cancellations.stats().delayed, "consume cancellations")

    assert [message.attempts for message in cancellations.peek(state="delayed")] == [0]
