"""The Celery outbox with clocks that only the test moves, so that thresholds are exact.

The stores are real. Only the SQL for the database's time, and the outbox's monotonic clock, change.
"""

import time

import pytest
from celery import current_app
from django.db import transaction
from django.db.models import F

from coordination import conf
from coordination.base import portable_sql
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.once import retention, running
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.sending import autocommit, new_rows, publishing, row_buffer
from coordination.celery_outbox.sweeper import (
    broker_records,
    due_rows,
    due_times,
    job,
    saved_rows,
    sweep_states,
)
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.celery import consumers as celery_consumers
from tests.support.celery_outbox.in_process import LocalApp
from tests.support.deadlines import GENEROUS_S
from tests.support.transactions import broker

# The values that the manual promises. A test that imported them would miss a change.
SECOND_US = 1_000_000
LEASE_US = 10 * SECOND_US
DAY_US = 24 * 3600 * SECOND_US
#: A short time that floats add exactly.
INSTANT_S = 1 / 1024


class Clocks:
    """`now_s` is the time of the process, and `now_us` that of the database."""

    def __init__(self, patch):
        self._patch = patch
        # Far ahead, so that no deadline that the outbox derives from it can pass.
        self.now_s = float(int(time.monotonic()) + 1_000_000)
        senders = (publishing, autocommit, new_rows)
        for module in (*senders, due_rows, due_times, saved_rows, running, retention):
            patch.setattr(module, "clock", self)
        patch.setattr(row_buffer, "ROWS_MAX", 1)  # `delay` changes each row's times at once
        self.now_us = int(PortableSql("default").value("SELECT {now}"))
        self.advance_database(0)

    def monotonic(self):
        return self.now_s

    def time_ms(self):
        return self.now_us // 1000

    def advance_database(self, by_us):
        self.now_us += by_us
        self._patch.setitem(portable_sql._DIALECTS["postgresql"], "now", f"({self.now_us}::bigint)")
        portable_sql._in_dialect.cache_clear()


class StoppedOutbox:
    """Sends tasks whose id is their argument, and runs the sweeper at chosen times."""

    def __init__(self, shop, clocks):
        self.shop = shop
        self.clocks = clocks
        self.is_served = True
        """Whether a live worker has always served the queue."""

    def delay(self, *names, task=None, **options):
        """Call a task for each name. The rows are a microsecond apart, and the last is from now."""
        for age_us, name in zip(reversed(range(len(names))), names, strict=True):
            (task or self.shop.echo).apply_async([name], task_id=name, **options)
            # The function that inserts the row reads the real time.
            created_us = self.clocks.now_us - age_us
            rows(name).filter(state="saved").update(
                due_us=F("due_us") - F("created_us") + created_us
            )
            rows(name).update(created_us=created_us)

    def send(self, *names, **options):
        """Commit and publish these tasks."""
        with transaction.atomic():
            self.delay(*names, **options)

    def save(self, *names, **options):
        """Commit these tasks, as a caller does that dies before it has published them."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(publishing, "publish_as_caller", lambda *_, **__: None)
            self.send(*names, **options)

    def lose(self, *names, **options):
        """Send these tasks, and then let the broker lose its data."""
        self.send(*names, **options)
        self.lose_data()

    def drop(self, *names, **options):
        """Send these tasks, and then empty the queue behind Celery's back."""
        self.send(*names, **options)
        self.purge()

    def lose_data(self):
        broker_records.check_for_loss(current_app)
        self.purge()
        with broker.queues() as client:
            client.delete(f"concord.{conf.current().node}.marker")

    def purge(self):
        with broker.queues() as client:
            client.delete(self.shop.queue, *client.keys(f"{self.shop.queue}*"))

    def see_worker(self, name="live", *, up_us=DAY_US, is_receiving=True, **fields):
        sighting = WorkerSighting(worker=name, up_us=up_us, is_receiving=is_receiving, **fields)
        queue_workers.record(sighting, [self.shop.queue])

    def sweep(self, after_us=0):
        """Let the database's time pass, and do a step that searches for lost tasks."""
        self.clocks.advance_database(after_us)
        self.clocks.now_s += 60
        if self.is_served:
            self.see_worker()
        return job.step("default")

    def sweep_twice(self):
        """Do both checks of the messages that were sent just now."""
        self.sweep(LEASE_US)
        self.sweep(LEASE_US)


def rows(*names):
    """Return the rows of these tasks, or all rows."""
    everything = CeleryMessage.objects.all()
    return everything.filter(task_id__in=names) if names else everything


def row(name):
    return rows(name).get()


def named(**conditions):
    """Return the sorted names of the tasks whose rows meet the conditions."""
    return sorted(rows().filter(**conditions).values_list("task_id", flat=True))


def numbered(count, prefix="task"):
    """Return names that sort in their order."""
    return [f"{prefix} {number:03}" for number in range(count)]


@pytest.fixture
def clocks(shop, monkeypatch):
    monkeypatch.setattr(sweep_states, "_by_alias", {})
    monkeypatch.setattr(celery_consumers, "REPLY_S", 0.01)
    monkeypatch.setattr(portable_sql, "DEADLINE_MS", round(GENEROUS_S * 1000))
    # A test can then assert that a row has not changed, without waiting.
    monkeypatch.setattr(PortableSql, "change_soon", PortableSql.change)
    with pytest.MonkeyPatch.context() as patch:
        yield Clocks(patch)
    portable_sql._in_dialect.cache_clear()


@pytest.fixture
def outbox(shop, clocks):
    return StoppedOutbox(shop, clocks)


@pytest.fixture
def fragile_outbox(clocks, own_redis, settings, monkeypatch):
    """Like `outbox`, but the broker is the server `own_redis`."""
    settings.CELERY_BROKER_URL = own_redis.url
    monkeypatch.setenv("CELERY_BROKER_URL", own_redis.url)
    assert current_app.conf.broker_url == own_redis.url
    local = LocalApp()
    yield StoppedOutbox(local, clocks)
    local.app.close()
