"""Tests that use the mixin. Each one finds every store empty and leaves data in all of them."""

from django.conf import settings
from django.core.cache import caches
from django.db import transaction
from django.test import TestCase, TransactionTestCase

from coordination import counter, lock, queue
from coordination.testing import ConcordTestMixin
from tests.support.setups.project import workout

STORES = settings.COORDINATION["STORES"]
# Created on import, before any test is isolated.
COUNTERS = [counter("orders", using=alias) for alias in STORES if alias != "rabbitmq"]
QUEUES = [queue("mail", using=alias) for alias in STORES if alias != "zookeeper"]
grants = []


def find_nothing_and_leave_data(concord):
    for orders in COUNTERS:
        assert orders.add(1, op_id="same") == 1, orders.store
        assert orders.add(1) == 2, orders.store
        grants.append(lock("order", using=orders.store).acquire(wait=0))
        assert grants[-1] is not None, orders.store
    for mail in QUEUES:
        assert concord.published(mail) == []
        with transaction.atomic():
            mail.publish("first", op_id="same")
        assert [each.body for each in concord.drain(mail, lambda _: None)] == ["first"], mail
        mail.publish("left behind")
        assert concord.published(mail) == ["first", "left behind"]
    for alias in ("default", "owned"):
        assert caches[alias].add("key", 1)


class Leaving(ConcordTestMixin):
    def setUp(self):
        """Does not call `super()`."""

    def test_one(self):
        find_nothing_and_leave_data(self.concord)

    def test_two(self):
        find_nothing_and_leave_data(self.concord)


class InTestCase(Leaving, TestCase):
    @classmethod
    def setUpTestData(cls):
        counter("of-the-class", using="redis").add(1)


class InTransactionTestCase(Leaving, TransactionTestCase):
    pass


class EveryPrimitive(ConcordTestMixin, TransactionTestCase):
    def test_workout(self):
        failures = workout.run()
        assert not failures, failures
