"""Tests that use no helper of Concord's, with the default store in the default database."""

# ruff: noqa: PT027  these run without pytest

import asyncio
from concurrent.futures import ThreadPoolExecutor

from django.core.cache import cache, caches
from django.db import connection, connections, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase

from coordination import counter, distributed_transaction, lock, queue
from coordination.exceptions import CoordinationError, QueueFull
from tests.support.setups.project.shop.models import Entry


class InTestCase(TestCase):
    def publish_and_reserve(self):
        mail = queue("mail")
        mail.publish(1)
        with transaction.atomic():
            mail.publish(2)
        with self.assertRaises(KeyError), transaction.atomic():
            mail.publish(3)
            raise KeyError

        assert [each.body for each in mail.peek()] == [1, 2]
        first, second = mail.reserve(batch=5)
        first.ack()
        second.reject(error="no")
        assert [each.body for each in queue("mail.dlq").peek()] == [2]
        assert mail.stats().totals.published == 2
        assert counter("sent").add(1) == 1

    def test_sees_its_messages(self):
        self.publish_and_reserve()

    def test_sees_no_messages_of_another_test(self):
        self.publish_and_reserve()

    def test_bounded_queue_can_be_purged(self):
        bounded = queue("bounded", max_length=1)
        bounded.publish(1)
        with self.assertRaises(QueueFull):
            bounded.publish(2)
        assert bounded.purge() == 1

    def test_testcase_transaction_defers_no_operation(self):
        queue("mail", using="redis").publish(1)
        assert queue("mail", using="redis").stats().ready == 1
        cache.set("key", 1)
        cache.delete_on_commit("key")
        assert cache.get("key") is None

    def test_write_back_cache_loads_the_rows_of_the_test(self):
        entry = Entry.objects.create(note="uncommitted")
        assert caches["entries"].get(f"entry:{entry.id}") == "uncommitted"

    async def test_async_calls_share_the_transaction(self):
        await queue("mail").apublish(1)
        (delivery,) = await queue("mail").areserve()
        await queue("mail").aack(delivery)
        assert await counter("sent").aadd(1) == 1
        async with lock("order", wait=0):
            pass


class InTransactionTestCase(TransactionTestCase):
    serialized_rollback = True

    def test_threads_count_and_read_at_once(self):
        def work(_):
            try:
                with lock("order", wait=60):
                    counter("total").add(1)
                return [counter("total").get() for _ in range(20)]
            finally:
                connections.close_all()

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(work, range(20)))
        assert counter("total").get() == 20

    def test_async_calls_leave_no_connection_that_blocks_the_drop(self):
        async def use_concords_threads():
            await queue("mail").apublish(1)
            assert len(await queue("mail").areserve(batch=2)) == 1
            assert await queue("mail").areserve(wait=0.1) == []
            if connection.vendor == "postgresql":
                async with distributed_transaction("checkout", deadline=60) as tx:
                    tx.add("sold", 1)

        asyncio.run(use_concords_threads())


class WithoutDatabase(SimpleTestCase):
    def test_lock(self):
        if connection.vendor == "sqlite":  # whose locks are in a temporary file
            with lock("simple", wait=0):
                pass
        else:
            with self.assertRaisesMessage(CoordinationError, "django.test.TestCase"):
                lock("simple").acquire(wait=0)
