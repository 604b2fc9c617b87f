"""Locks, messages, tasks, counters and caches in a block, and in an inline participant."""

import secrets
from contextlib import suppress

import pytest
from django.core.cache import caches
from django.db import NotSupportedError, transaction

from coordination import (
    TransactionAborted,
    counter,
    distributed_atomic,
    distributed_transaction,
    lock,
    participant,
    queue,
)
from coordination.caches.stores.tables import CacheRemoval
from coordination.django_tasks.tables import TaskRow
from tests.support.caches.backends import entry
from tests.support.django_tasks import task_bodies
from tests.support.transactions.block.callers import DECIDED, at_step
from tests.support.transactions.block.writes import (
    add,
    elsewhere,
    four_ledgers,
    list_databases,
    recorded,
    visible,
)
from tests.support.transactions.ledger import execute
from tests.support.transactions.saga_runs import by_workers, sweep_until_it_ended, work_off
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("default", "bank_a")


@pytest.fixture
def name():
    return f"test:{secrets.token_hex(6)}"


def in_block(code, *, commits=True):
    with suppress(TransactionAborted), distributed_atomic(*BOTH) as tx:
        add(*BOTH)
        code()
        if not commits:
            tx.enlist("test.b.add", cents=-101)


def in_listed_atomic(code, *, commits=True):
    with suppress(NotSupportedError), transaction.atomic():
        code()  # before any database has joined
        add(*BOTH)
        for using in () if commits else BOTH:
            execute(using, "NOTIFY cannot_be_prepared")


def register(code):
    @participant("test.ordinary", using="bank_a")
    def ordinary(ctx):
        add("bank_a")
        code()


def in_participant(code, *, commits=True):
    register(code)
    with suppress(TransactionAborted), distributed_transaction("ordinary") as tx:
        tx.enlist("test.ordinary")
        tx.enlist("test.home.add", cents=1 if commits else -101)


@pytest.fixture(params=[in_block, in_listed_atomic, in_participant])
def run(request, settings):
    if request.param is in_listed_atomic:
        list_databases(settings, *BOTH)
    return request.param


in_each_block = pytest.mark.parametrize("run", [in_block, in_listed_atomic], indirect=True)
with_each_outcome = pytest.mark.parametrize("commits", [True, False])


def before_each_finish(monkeypatch, read):
    """Return a list that receives `read()` just before each prepared branch is finished."""
    seen = []
    at_step(monkeypatch, DECIDED, lambda: seen.append(elsewhere(read)))
    return seen


@with_each_outcome
def test_hooks_follow_the_outcome(run, commits):
    seen = []

    def code():
        for using in BOTH:
            transaction.on_commit(lambda: seen.append(visible(*BOTH)), using=using)

    run(code, commits=commits)

    assert seen == [[101, 101]] * 2 * commits


@with_each_outcome
def test_lock_is_held_until_the_writes_are_visible(run, commits, name, monkeypatch):
    held = before_each_finish(monkeypatch, lambda: bool(lock(name).info().holders))

    def code():
        for _ in range(2):
            with lock(name, wait=0):
                pass

    run(code, commits=commits)

    assert held == [True] or not commits
    assert not lock(name).info().holders


@with_each_outcome
@pytest.mark.parametrize("kind", ["postgresql", "redis"])
def test_message_follows_the_outcome(run, commits, kind, name, request, monkeypatch):
    emails = queue(name, using=request.getfixturevalue(f"{kind}_queues"))
    early = before_each_finish(monkeypatch, lambda: emails.stats().ready)

    run(lambda: emails.publish("hello"), commits=commits)

    assert not any(early)
    assert [message.body for message in emails.peek()] == ["hello"] * commits


@in_each_block
@with_each_outcome
@pytest.mark.parametrize("store", ["database", "redis"])
def test_task_follows_the_outcome(run, commits, store, name, backend, monkeypatch):
    tasks = backend(store).queue(name)
    early = before_each_finish(monkeypatch, lambda: tasks.stats().ready)

    run(task_bodies.add.using(queue_name=name).enqueue, commits=commits)

    assert not any(early)
    assert tasks.stats().ready == TaskRow.objects.count() == commits


@in_each_block
@with_each_outcome
def test_counter_follows_savepoints_and_the_outcome(run, commits, name, postgresql_queues):
    sold = counter(name, using=postgresql_queues)

    def code():
        with suppress(KeyError), transaction.atomic("bank_a"):
            sold.add(10)
            raise KeyError
        sold.add(1)

    run(code, commits=commits)

    assert sold.get() == commits


@with_each_outcome
def test_counter_may_be_changed_both_ways(commits, name, postgresql_queues):
    sold = counter(name, maximum=3, using=postgresql_queues)

    with suppress(TransactionAborted), distributed_atomic(*BOTH) as tx:
        add("bank_a")
        sold.add(1)
        tx.add(sold, 2 if commits else 3)

    assert (sold.get(), visible("bank_a")) == (3 * commits, [100 + commits])


@pytest.fixture
def cache(settings, name):
    settings.CACHES = {"default": entry("WriteNotifyCache") | {"KEY_PREFIX": name}}
    caches["default"].set("balance", 100)
    return caches["default"]


@with_each_outcome
def test_cached_value_is_deleted_with_the_commit(run, commits, cache):
    run(lambda: cache.delete_on_commit("balance"), commits=commits)

    assert cache.get("balance") is None or not commits
    assert not any(CacheRemoval.objects.using(using).exists() for using in BOTH)


def test_bookkeeping_makes_no_second_database_take_part(cache, name, redis_queues, block_on):
    emails = queue(name, using=redis_queues)

    with block_on(*BOTH):
        cache.delete_on_commit("balance")
        add("bank_a")
        emails.publish("hello")

    assert (cache.get("balance"), emails.stats().ready) == (None, 1)
    assert not recorded().exists()


def test_hook_of_a_caller_that_does_not_wait_runs_after_the_commit():
    seen = []
    register(lambda: transaction.on_commit(lambda: seen.append(visible("bank_a", "bank_b"))))

    with by_workers(participants="test.b.*"):
        with distributed_transaction("later", wait=False, deadline=60) as tx:
            tx.enlist("test.ordinary")
            tx.enlist("test.b.add", cents=1)
        assert seen == []
        work_off()

        assert until(lambda: seen) == [[101, 101]]


async def test_hook_of_an_async_caller_runs_before_it_goes_on():
    seen = []
    register(lambda: transaction.on_commit(lambda: seen.append(visible("bank_a"))))

    async with distributed_transaction("async") as tx:
        tx.enlist("test.ordinary")

    assert seen == [[101]]


def test_hook_in_a_worker_votes_no():
    register(lambda: transaction.on_commit(pytest.fail, using="bank_a"))

    with by_workers(participants="test.*"):
        with distributed_transaction("elsewhere", wait=False) as tx:
            tx.enlist("test.ordinary")
        work_off()

    assert tx.result() == "aborted"
    assert "ctx.after_commit()" in recorded().get().reason


def test_hook_of_a_step_after_the_pivot_runs_once_with_the_attempt_that_commits():
    seen = []
    statements = iter(["NOTIFY cannot_be_prepared", "SELECT 1"])

    def code():
        transaction.on_commit(lambda: seen.append(visible("bank_a")))
        execute("bank_a", next(statements))

    register(code)
    with distributed_transaction("forward", protocol="saga") as tx:
        tx.enlist("test.b.pay", cents=1, pivot=True)
        tx.enlist("test.ordinary")
    sweep_until_it_ended(tx.gid)

    assert seen == [[101]]
