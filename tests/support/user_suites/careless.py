"""Tests that use every store in every phase of a run, and nothing of `coordination.testing`."""

# ruff: noqa: PT027  these run without pytest

import atexit
import io
import math
import os
import subprocess
import sys
import threading
import unittest
from contextlib import suppress

from celery import current_app
from django.conf import settings
from django.core.cache import caches
from django.core.management import call_command
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase

from coordination import CoordinationError, counter, lock, queue
from coordination import tasks as api
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.sweeper import saved_rows
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery.broker import in_memory
from coordination.consensus.api import register
from tests.support.setups.project import workout
from tests.support.setups.project.shop import tasks

STORES = settings.COORDINATION["STORES"]
SERVERS = [alias for alias in STORES if alias != "database"]
COUNTERS = [counter("stock", using=alias) for alias in SERVERS if alias != "rabbitmq"]
QUEUES = [queue("mail", using=alias) for alias in SERVERS if alias != "zookeeper"]
DATABASE_CALLS = [
    lambda: counter("stock", using="database").set(5),
    lambda: queue("mail", using="database").publish("from a test"),
    lambda: queue("mail", using="database").purge(),
]
if connection.vendor == "postgresql":
    DATABASE_CALLS.append(lambda: lock("order", using="database").acquire(wait=0).release())


def use_servers():
    for stock in COUNTERS:
        assert stock.get() != 100, stock.store
        stock.set(5)
        with lock("order", using=stock.store, wait=30):
            pass
    for mail in QUEUES:
        mail.publish("from a test")
    for alias in ("default", "owned"):
        assert caches[alias].get("stock") != 100
        caches[alias].set("stock", 5)
        caches[alias].clear()
    caches["entries"].set("entry:900", "from a test")
    tasks.double.enqueue(1)
    api.counter_add.delay(name="stock")


def use_everything():
    use_servers()
    for call in DATABASE_CALLS:
        with suppress(CoordinationError, AssertionError, RuntimeError):  # the runners' bans
            call()
    with suppress(CoordinationError, AssertionError, RuntimeError):
        caches["entries"].flush(wait=0.1)


def use_everything_at_exit():
    if os.getpid() == IMPORTER:
        thread = threading.Thread(target=use_everything)
        thread.start()
        thread.join()
        use_everything()


IMPORTER = os.getpid()
use_everything()
atexit.register(use_everything_at_exit)


class Plain(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        use_everything()

    def test_after_the_project_has_connected(self):
        with suppress(RuntimeError):
            connection.ensure_connection()
        use_everything()

    def test_subprocess_shares_the_data_of_the_run(self):
        shared = counter("shared", using="redis")
        shared.set(1)
        script = (
            "import django; django.setup(); from coordination import counter;"
            "counter('shared', using='redis').add(1); counter('stock', using='database').set(5)"
        )
        done = subprocess.run(
            [sys.executable, "-c", script], capture_output=True, text=True, check=False
        )
        assert "is the real one" in done.stderr, done.stderr
        assert shared.get() == 2


class Simple(SimpleTestCase):
    def test_servers_work(self):
        use_servers()

    def test_database_is_banned(self):
        for call in DATABASE_CALLS:
            with self.assertRaisesRegex(Exception, "TestCase"):
                call()


class RolledBack(TestCase):
    def test_servers_work(self):
        use_servers()

    def test_database_works(self):
        for call in DATABASE_CALLS:
            call()


class Committed(TransactionTestCase):
    def test_every_primitive_works(self):
        failures = workout.run()
        assert not failures, failures

    def test_quorum_needs_no_bootstrap(self):
        if "CONSENSUS" in settings.COORDINATION:
            assert register("winner", deadline=30).decide("test") == "test"

    def test_outbox_sends_only_the_projects_own_calls_to_its_broker(self):
        def send():
            with transaction.atomic():
                current_app.send_task("shop.ship", queue="of-the-project", ignore_result=True)

        send()
        publishing._paused_until = math.inf  # as after an outage, which leaves it to the sweeper
        send()
        publishing._paused_until = 0.0
        CeleryMessage.objects.update(due_us=1)
        brokers = ["", celery_addresses.of_app(current_app)]
        assert saved_rows.send("default", batch_size=9, brokers=brokers, due_after_us=0)

        with current_app.connection_for_write() as broker:
            channel = broker.default_channel
            assert channel.queue_purge("of-the-project") == 1
            channel.client.delete(*channel.client.keys("_kombu.*.of-the-project"))
        call_command("concord", "sweep", "--once", stdout=io.StringIO())
        assert in_memory().default_channel.queue_purge("of-the-project") == 1


def test_pytest_function_without_a_mark():
    use_servers()
    for call in DATABASE_CALLS:
        with unittest.TestCase().assertRaisesRegex(Exception, "django_db"):
            call()


def test_pytest_function_with_the_database(db):
    for call in DATABASE_CALLS:
        call()
