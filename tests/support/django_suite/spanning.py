"""Tests that run among Django's own, and pass only if `atomic()` spans both databases."""

from contextlib import suppress

from django.db import transaction
from django.test import TransactionTestCase
from transactions.models import Reporter


class SpanningTests(TransactionTestCase):
    available_apps = ["transactions"]
    databases = {"default", "other"}

    def test_rollback_undoes_the_write_to_the_other_database(self):
        with suppress(ZeroDivisionError), transaction.atomic():
            Reporter.objects.using("other").create()
            raise ZeroDivisionError

        assert not Reporter.objects.using("other").exists()

    def test_hook_of_the_other_database_waits_for_the_commit_of_both(self):
        counts = []

        def count():
            counts.extend(Reporter.objects.using(alias).count() for alias in self.databases)

        with transaction.atomic():
            transaction.on_commit(count, using="other")
            Reporter.objects.create()
            Reporter.objects.using("other").create()

        assert counts == [1, 1]
