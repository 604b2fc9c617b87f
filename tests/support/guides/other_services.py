"""Stand-ins for docs/guides/other-services.md, and a Celery worker in a thread."""

import os

from celery.contrib.testing.worker import start_worker
from django.test import override_settings
from shop.celery import app as concord_app

import coordination.tasks  # noqa: F401  registers the tasks
from tests.support.security.signed_calls import documented_sign

os.environ["PEER_SECRET"] = "s" * 40
os.environ["STOREFRONT_KEY"] = "k" * 40
marked = []
sign = documented_sign
override_settings(CELERY_TASK_ALWAYS_EAGER=False).enable()
worker = start_worker(concord_app, queues=["orders.call"], perform_ping_check=False)


def mark_order(order, paid, reason):
    marked.append((order, paid))


def run_callback(app):
    """Run the next task in the storefront's queue."""
    with app.connection() as connection, connection.SimpleQueue("storefront") as queue:
        message = queue.get(timeout=30)
        message.ack()
    args, kwargs, _ = message.payload
    app.tasks[message.headers["task"]](*args, **kwargs)
