"""The workout as a user's test, run by `manage.py test`."""

from django.test import TestCase, TransactionTestCase

from tests.setups.project import workout


class InTestCase(TestCase):
    def test_workout(self):
        # A TestCase never commits, so steps that wait for a commit or use threads are left out.
        steps = [workout.counters, workout.queues, workout.optimistic_values]
        steps += [workout.fenced_models, workout.versioned_models, workout.caching]
        assert workout.run(steps) == {}


class InTransactionTestCase(TransactionTestCase):
    def test_workout(self):
        assert workout.run() == {}
