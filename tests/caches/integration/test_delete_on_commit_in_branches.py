"""`delete_on_commit` in a participant follows the outcome of the distributed transaction."""

import os
import uuid
from collections.abc import Iterator

import pytest
from django.core.cache import cache, caches
from django.core.management import call_command
from django.db import transaction
from pytest_django import Settings

from coordination import distributed_transaction, participant
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.client import pending_deletions
from coordination.caches.stores.tables import CacheRemoval
from coordination.exceptions import TransactionAborted
from coordination.transactions.participants.context import Context
from tests.support.transactions import ledger
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


@participant("test.cache.forget", using="bank_a")
def forget(ctx: Context, loses_hooks: bool = False) -> None:
    if loses_hooks:
        transaction.on_commit(lambda: 1 / 0, using="bank_a")
    ledger.add(ctx, using="bank_a", cents=1)
    ours = caches["default"]
    assert isinstance(ours, CoherentCache)
    ours.delete_on_commit("cents")


@pytest.fixture(autouse=True)
def project(transactional_db: None, settings: Settings) -> Iterator[None]:
    settings.CACHES = {
        "default": {
            "BACKEND": "coordination.caches.WriteNotifyCache",
            "LOCATION": f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2",
            "KEY_PREFIX": f"test-{uuid.uuid4().hex[:12]}",
        }
    }
    with ledger.ledgers():
        yield
    cache.clear()


def move(*, loses_hooks: bool = False) -> None:
    with distributed_transaction("move") as tx:
        tx.enlist("test.cache.forget", loses_hooks=loses_hooks)
        tx.enlist("test.b.add", cents=10)


def test_value_is_deleted_when_the_branch_commits() -> None:
    cache.set("cents", 100)
    move()
    assert cache.get("cents") is None
    assert not CacheRemoval.objects.using("bank_a").exists()


def test_sweeper_deletes_the_value_if_the_caller_does_not() -> None:
    cache.set("cents", 100)
    with pytest.raises(ZeroDivisionError):
        move(loses_hooks=True)
    assert cache.get("cents") == 100

    def swept() -> bool:
        call_command("concord", "sweep", "--once")
        return not CacheRemoval.objects.using("bank_a").exists()

    assert CacheRemoval.objects.using("bank_a").count() == 1
    until(swept, "it is carried out")
    assert cache.get("cents") is None


def test_value_stays_when_the_branch_aborts() -> None:
    cache.set("cents", 100)
    with pytest.raises(TransactionAborted):
        with distributed_transaction("move") as tx:
            tx.enlist("test.cache.forget")
            tx.enlist("test.b.add", cents=-500)

    assert pending_deletions.sweep_database("bank_a") == 0
    assert cache.get("cents") == 100
