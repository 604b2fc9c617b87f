"""The calls that the benchmark makes in the site's own processes."""

import time
from datetime import datetime, timedelta
from uuid import uuid4

from celery import current_app
from django.contrib.auth.models import User
from django.db import connections
from django.test import Client
from django.utils import timezone

from bench.aged.project.tasks import call_webhook, remind, send_receipt
from coordination import Message, counter, distributed_atomic, lock, queue
from coordination.django_tasks import cancel
from coordination.transactions.deciding.importing import import_all

BATCH = 250


def place_order(order: str) -> None:
    with lock(f"order:{order}"), distributed_atomic("default", "bank"):
        for connection in connections.all():
            with connection.cursor() as cursor:
                cursor.execute("INSERT INTO orders VALUES (%s)", [order])
    counter(f"items:{order}").add(1)


def place_recorded_order(order: str) -> None:
    """Place an order, and add its commit to the coordinator's tables, as an observer would."""
    place_order(order)
    if import_all() != 1:
        raise RuntimeError(f"the commit of the order {order} was not imported")


def place_an_order_each_second() -> None:
    while True:
        place_order(uuid4().hex[:8])
        send_receipt.enqueue(order_id=0)
        time.sleep(1)


def enqueue_each_task() -> None:
    send_receipt.enqueue(order_id=0)
    call_webhook.enqueue(order_id=0)
    remind.using(run_after=timezone.now() + timedelta(days=3)).enqueue(order_id=0)


def copy_messages(scheduled: int, dead: int) -> None:
    """Publish copies of the scheduled task's message and of the dead letter."""
    tasks = queue("tasks.default")
    (dead_letter,) = queue("tasks.default.dlq").peek(1)
    (delayed,) = tasks.peek(1, state="delayed")
    due = datetime.fromisoformat(delayed.body["run_after"])
    for original, count, eta in ((dead_letter, dead, None), (delayed, scheduled, due)):
        headers = dict(original.headers)
        for first in range(1, count, BATCH):
            numbers = range(first, first + BATCH)
            bodies = [original.body | {"kwargs": {"order_id": number}} for number in numbers]
            messages = [Message(body, headers=headers, priority=4, eta=eta) for body in bodies]
            tasks.publish_many(messages)
            if eta is None:
                error = TimeoutError("The partner did not respond.")
                tasks.reject(tasks.reserve(BATCH), error=error)


def add_empty_queues(count: int) -> None:
    for number in range(count):
        customer = queue(f"customer.{number}")
        customer.publish(number)
        customer.ack(customer.reserve())


def fill_celery_queue(name: str, count: int) -> None:
    """Give the broker as many messages as there are rows, so that none seems to have vanished."""
    with current_app.connection_for_write() as connection:
        waiting = connection.SimpleQueue(name)
        waiting.clear()
        for number in range(count):
            waiting.put(number)


def cancel_task(task_id: str) -> None:
    if not cancel(task_id):
        raise RuntimeError(f"the task {task_id} was not cancelled")


def print_session_key() -> None:
    user, _ = User.objects.get_or_create(username="operator", is_staff=True, is_superuser=True)
    client = Client()
    client.force_login(user)
    print(client.cookies["sessionid"].value)
