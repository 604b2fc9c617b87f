"""Features that need Concord's tables, with MySQL as the default database and stores in Redis."""

# ruff: noqa: PT027  these run without pytest

import io
from datetime import timedelta

from celery import signature
from django.conf import settings
from django.contrib import admin
from django.contrib.auth.models import User
from django.core.cache import caches
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import transaction
from django.db.models.functions import Now
from django.test import RequestFactory, TransactionTestCase

from coordination import distributed_transaction, queue
from coordination.exceptions import InvalidArgument
from coordination.models import CacheDeadLetter, InboxRecord, OutboxMessage
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.exactly_once import run_once
from coordination.queues.inbox.repository import prune
from coordination.tasks import run_locked
from coordination.testing import ConcordTestMixin
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.setups.project.shop.models import Entry
from tests.support.waiting import until


class OnMySQL(ConcordTestMixin, TransactionTestCase):
    serialized_rollback = True

    def test_checks_and_dumpdata_pass(self):
        assert [each for each in run_checks(databases=["default"]) if not each.is_silenced()] == []
        call_command("dumpdata", stdout=io.StringIO())

    def test_outbox_keeps_messages_for_a_paused_queue(self):
        mail = queue("mail")
        mail.pause()
        with self.assertLogs("coordination", "WARNING"), transaction.atomic():
            mail.publish(1, group="ä" * 100)
            mail.publish(2, group="ä" * 100)
        assert OutboxMessage.objects.count() == 2

        mail.resume()
        OutboxMessage.objects.update(due_at="2000-01-01T00:00Z")
        call_command("concord", "sweep", "--once")

        assert [each.body for each in self.concord.drain(mail, lambda _: None)] == [1, 2]
        assert OutboxMessage.objects.count() == 0

    def test_atomic_consumer_takes_effect_once(self):
        orders = queue("orders")
        orders.publish_many(range(20))

        def handle(message):
            Entry.objects.create(note=message.body)
            if message.attempts == 1 and message.body % 2:
                message.nack(delay=0)

        unacked = one(orders)
        assert run_once(HandlerAttempt(unacked), lambda: handle(unacked), using="default")
        unacked.nack(delay=0)
        with running(orders, handle, atomic=True):
            until(lambda: orders.stats().totals.acked == 20)

        assert sorted(int(each.note) for each in Entry.objects.all()) == list(range(20))
        assert InboxRecord.objects.filter(forget_at__lt=Now() + timedelta(days=2)).count() == 20
        InboxRecord.objects.update(forget_at="2000-01-01T00:00Z")
        assert prune("default") == 20

    def test_write_back_cache_writes_rows_and_keeps_refused_ones(self):
        cache = caches["entries"]
        cache.set("entry:1", "written")
        cache.set("entry:2", "too long" * 100)

        cache.flush()

        assert list(Entry.objects.values_list("id", "note")) == [(1, "written")]
        assert CacheDeadLetter.objects.count() == 1

    def test_what_needs_postgresql_is_refused(self):
        with self.assertRaisesRegex(InvalidArgument, "mysql database 'default'"):
            with distributed_transaction("checkout") as tx:
                tx.add("sold", 1)
        with self.settings(COORDINATION=settings.COORDINATION | {"CONTINUATIONS": ["shop.*"]}):
            result = run_locked.apply(["order", signature("shop.ship")]).get()
        assert "to a PostgreSQL alias" in result["message"], result

    def test_admin_hides_pages_without_tables(self):
        request = RequestFactory().get("/")
        request.user = User(is_superuser=True)
        pages = [page for page in admin.site._registry.values() if "concord" in page.opts.db_table]

        shown = [page for page in pages if page.has_view_permission(request)]
        tables = {page.opts.db_table for page in shown}
        assert tables == {"concord_schedule", "concord_celery_message"}
        assert not [row for page in shown for row in page.model.objects.all()]
