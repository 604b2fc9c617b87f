"""Models, stand-ins and checks for the guide "Keep Celery". Its tasks run in a real worker."""

import shlex

import pytest
from celery import current_app
from celery.contrib.testing.worker import start_worker
from django.core.management import call_command
from django.db import models, transaction

from coordination.celery_outbox import celery_hooks
from coordination.celery_outbox.core.states import UNFINISHED
from coordination.celery_outbox.row_changes import messages
from tests.support.waiting import until

receipts = []


class Order(models.Model):
    cents = models.IntegerField()

    def __str__(self):
        return f"order {self.pk}"


class Account(models.Model):
    balance = models.IntegerField(default=0)

    def __str__(self):
        return f"account {self.pk}"


def email_receipt(order):
    receipts.append(order.cents)


def reserve_stock(order):
    if order.cents < 0:
        raise LookupError("sold out")


def _use_the_broker():
    current_app.conf.update(CELERY_TASK_ALWAYS_EAGER=False)
    # The page adds the setting after start-up.
    celery_hooks.adopt(current_app._get_current_object())


def _run_waiting_tasks():
    with start_worker(current_app._get_current_object(), perform_ping_check=False):
        until(lambda: not messages("default").filter(state__in=UNFINISHED), "the tasks' ends")


def _queue_length():
    with current_app.connection_for_read() as connection:
        return connection.default_channel.client.llen("celery")


def check_checkout(checkout):
    _use_the_broker()

    with pytest.raises(LookupError):
        checkout(-1)
    checkout(500)

    assert _queue_length() == 1
    _run_waiting_tasks()
    assert receipts == [500]


def check_discard(options):
    waiting = current_app.send_task("shop.tasks.send_receipt", [1])

    call_command("concord", "celery-tasks", *shlex.split(options), "--no-input")

    assert messages("default").get(task_id=waiting.id).state == "discarded"
    assert current_app.control.purge() == 1


def check_credit(credit):
    account = Account.objects.create()

    for task_id in ("first", "first", "second"):
        credit.apply_async((account.pk, 5), task_id=task_id)
    _run_waiting_tasks()

    assert Account.objects.get().balance == 10


def check_exclusion():
    with transaction.atomic():
        current_app.send_task("shop.tasks.send_receipt", [1])
        current_app.send_task("shop.tasks.report_failed_login")
        transaction.set_rollback(True)

    assert _queue_length() == 1
