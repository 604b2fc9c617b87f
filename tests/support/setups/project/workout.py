"""A smoke test of every primitive. Each step takes a unique name and asserts the result."""

import asyncio
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from uuid import uuid4

from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.cache import cache, caches
from django.db import connection, transaction
from django.utils import timezone

import coordination as concord
from coordination.exceptions import ConflictError, StaleToken, TransactionAborted
from coordination.membership.api import Membership
from tests.support.queues.consumption import drained
from tests.support.setups.project.shop import tasks
from tests.support.setups.project.shop.models import Account, Document, Entry
from tests.support.waiting import pass_time, until

WAIT_S = 30
"""A generous timeout in seconds, because the machine may be busy."""


class Rollback(Exception):
    pass


def raises(expected, call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except expected:
        return True
    return False


def notes(name):
    found = Entry.objects.using("default").filter(note__startswith=name)
    return sorted(each.removeprefix(name) for each in found.values_list("note", flat=True))


def in_threads(count, function):
    with ThreadPoolExecutor(count) as pool:
        return [each.result() for each in [pool.submit(function) for _ in range(count)]]


def locks(name, store):
    tokens, inside = [], []

    def contend():
        for _ in range(3):
            with concord.lock(name, using=store, wait=WAIT_S) as grant:
                inside.append(grant)
                pass_time(0.005)
                tokens.append(grant.token)
                assert [inside.pop(), *inside] == [grant]

    in_threads(3, contend)
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 9
    with concord.multilock(name, f"{name}.other", using=store):
        assert in_threads(1, lambda: concord.lock(name, using=store).acquire(wait=0.1)) == [None]


def semaphores_elections_and_barriers(name, store):
    with concord.semaphore(name, permits=1, using=store):
        full = concord.semaphore(name, permits=1, using=store)
        assert in_threads(1, lambda: full.acquire(wait=0)) == [None]
    with concord.election(name, using=store) as term:
        assert concord.election(name, using=store).leader().holders[0].token == term.token
    arrived = in_threads(2, lambda: concord.barrier(name, parties=2, using=store).wait(WAIT_S))
    assert len(arrived) == 2


def counters(name, store):
    counter = concord.counter(name, using=store)
    in_threads(3, lambda: [counter.add(1) for _ in range(5)])
    assert [counter.add(2, op_id=name), counter.add(2, op_id=name)] == [17, 17]
    assert counter.compare_and_set(17, 3)
    assert counter.get() == 3


def queues(name, store):
    queue = concord.queue(name, using=store)
    if store != "rabbitmq":  # it has no delayed messages
        queue.publish("later", eta=timezone.now() + timedelta(hours=1))
    queue.publish("now")
    (message,) = queue.reserve(wait=WAIT_S)
    message.ack()
    assert message.body == "now"
    assert queue.reserve(wait=0.1) == []


def publishing_with_a_commit(name, store):
    queue, stop, handled = concord.queue(name, using=store), threading.Event(), []
    with suppress(Rollback), transaction.atomic():
        queue.publish("rolled back")
        raise Rollback
    with transaction.atomic():
        queue.publish("committed")

    def handle(message):
        handled.append(message.body)
        stop.set()

    queue.run(handle, stop=stop)
    assert handled == ["committed"]
    assert queue.reserve() == []


def atomic_consumers(name, store, pool="threads"):
    first, second = (concord.queue(f"{name}.{step}", using=store) for step in (1, 2))
    bodies, stop = [f".{number:02}" for number in range(20)], threading.Event()
    first.publish_many(bodies)

    def handle(message):
        Entry.objects.create(note=name + message.body)
        second.publish(message.body)
        if (message.body, message.attempts) == (bodies[0], 1):
            message.nack(delay=0)

    def receive():
        try:
            # A child would inherit the locks of a thread that is in a call during the fork.
            until(lambda: any("concord-consumer" in each.name for each in threading.enumerate()))
            return sorted(each.body for each in drained(second, at_least=len(bodies)))
        finally:
            stop.set()

    with ThreadPoolExecutor(1) as threads:
        received = threads.submit(receive)
        first.run(handle, atomic=True, timeout=WAIT_S, pool=pool, stop=stop)
    assert received.result() == notes(name) == bodies


def consumers_in_processes(name, store):
    atomic_consumers(name, store, "processes")


def optimistic_values(name, store):
    for _ in range(2):
        concord.optimistic.run(lambda a: a.set((a.value or 0) + 1), name, using=store)
    assert concord.optimistic.run(lambda a: a.value, name, using=store) == 2


def fenced_models(name, store):
    first = concord.lock(name, using=store).acquire()
    account = Account(balance=1)
    account.save(token=first)
    first.release()
    with concord.lock(name, using=store) as grant:
        current = Account.objects.get(pk=account.pk)
        current.balance += 1
        current.save(token=grant)
    assert raises(StaleToken, account.save, token=first.token)
    assert Account.objects.get(pk=account.pk).balance == 2


def versioned_models(name, store):
    key = Document.objects.create(title="new").pk
    first, second = Document.objects.get(pk=key), Document.objects.get(pk=key)
    first.title = "first"
    first.save()
    assert raises(ConflictError, second.save)
    assert Document.objects.get(pk=key).title == "first"


def caching(name, store):
    for each in (cache, caches["owned"]):
        assert each.get_or_set(name, lambda: 1, 60) == 1
        assert each.incr(name) == each.get(name) == 2
        assert each.delete(name)
        assert each.get(name) is None


def caching_with_the_database(name, store):
    cache.set(name, "old")
    with transaction.atomic():
        entry = Entry.objects.create(note=name)
        cache.delete_on_commit(name)
    assert cache.get(name) is None
    if "entries" in settings.CACHES:
        caches["entries"].set(f"entry:{entry.pk}", f"{name}.written")
        assert caches["entries"].flush(wait=WAIT_S)
        assert notes(name) == [".written"]


def membership(name, store):
    members = Membership(name, using="redis")
    members.join("only")
    assert members.ring().owner("any key") == "only"
    members.leave()


def django_tasks(name, store):
    result = tasks.double.enqueue(21)
    assert tasks.double.get_result(result.id).args == [21]


def transactions(name, store):
    with concord.distributed_transaction("order", deadline=WAIT_S) as tx:
        tx.enlist("shop.write", note=f"{name}.a")
        tx.enlist("shop.write", note=f"{name}.b")
        tx.add(concord.counter(name, using=store), 1)
    assert tx.result(until="applied", wait=WAIT_S) == "committed"

    def order(participant, protocol):
        with concord.distributed_transaction("no", protocol=protocol, deadline=WAIT_S) as tx:
            tx.enlist(participant, note=f"{name}.{protocol}")
            tx.enlist("shop.vote_no")

    assert raises(TransactionAborted, order, "shop.write", "2pc")
    assert raises(TransactionAborted, order, "shop.step", "saga")
    assert notes(name) == [".a", ".b", ".saga.undone"]
    assert concord.counter(name, using=store).get() == 1


@async_to_sync
async def with_await(name, store):
    async with concord.lock(name, using=store):
        assert await asyncio.create_task(concord.lock(name, using=store).aacquire(wait=0.1)) is None
    assert await concord.counter(name, using=store).aadd(2) == 2
    queue = concord.queue(name, using=store)
    assert await queue.areserve(wait=0.1) == []
    await queue.apublish("awaited")
    assert [each.body for each in await queue.areserve(wait=WAIT_S)] == ["awaited"]
    await cache.aset(name, "awaited")
    assert await cache.aget(name) == "awaited"


def blocks(name, store):
    for commits in (False, True):
        with (
            suppress(TransactionAborted),
            concord.distributed_atomic("default", deadline=WAIT_S) as tx,
        ):
            Entry.objects.create(note=f"{name}.block")
            tx.enlist("shop.write", note=f"{name}.participant")
            if not commits:
                tx.enlist("shop.vote_no")
    assert notes(name) == [".block", ".participant"]


def transactions_with_await(name, store):
    async def order(number):
        async with concord.distributed_transaction("order", deadline=WAIT_S) as tx:
            tx.enlist("shop.write", note=f"{name}.{number}.a")
            tx.enlist("shop.write", note=f"{name}.{number}.b")
        await tx.aresult(until="applied", wait=WAIT_S)

    async def orders():
        for number in range(6):
            await order(number)

    async_to_sync(orders)()
    assert len(notes(name)) == 12


ON_EACH_STORE = [
    locks,
    semaphores_elections_and_barriers,
    counters,
    queues,
    publishing_with_a_commit,
    optimistic_values,
    fenced_models,
    with_await,
    transactions,
]
ONCE = [
    versioned_models,
    caching,
    caching_with_the_database,
    membership,
    django_tasks,
    blocks,
    transactions_with_await,
]
CONSUMERS = [atomic_consumers, consumers_in_processes]
"""Steps for each store that do not belong in a web server."""
ALL = [*ON_EACH_STORE, *ONCE, *CONSUMERS]
ONLY = {
    "zookeeper": [locks, semaphores_elections_and_barriers, counters],
    "rabbitmq": [queues, publishing_with_a_commit, *CONSUMERS],
}
"""The steps for stores that do not offer every primitive."""
NEED_POSTGRESQL = {blocks, transactions, transactions_with_await}
NEED_ASYNCIO = {with_await, transactions_with_await}


def run(steps=(*ON_EACH_STORE, *ONCE), *, with_asyncio=True):
    """Run the steps that the project's database supports; return the traceback of each failure."""
    left_out = set() if connection.vendor == "postgresql" else set(NEED_POSTGRESQL)
    left_out |= set() if with_asyncio else NEED_ASYNCIO
    stores = list(settings.COORDINATION["STORES"])
    failures = {}
    for step in (each for each in steps if each not in left_out):
        for store in stores if step in (*ON_EACH_STORE, *CONSUMERS) else stores[:1]:
            if step not in ONLY.get(store, steps):
                continue
            try:
                step(uuid4().hex, store)
            except Exception:  # noqa: BLE001
                failures[f"{getattr(step, '__name__', step)} on {store}"] = traceback.format_exc()
    return failures
