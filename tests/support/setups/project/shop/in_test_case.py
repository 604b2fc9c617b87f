"""Runs the smoke tests in `workout.py` as a project's own tests, under `manage.py test`."""

from django.test import TestCase, TransactionTestCase

from tests.support.setups.project import workout


class InTestCase(TestCase):
    def test_workout(self):
        # A TestCase never commits, so steps that wait for a commit or use threads are left out.
        steps = [workout.counters, workout.queues, workout.optimistic_values]
        steps += [workout.fenced_models, workout.versioned_models, workout.caching]
        steps += [workout.blocks]
        assert workout.run(steps) == {}


class InTransactionTestCase(TransactionTestCase):
    def test_workout(self):
        assert workout.run() == {}
