"""Polling a result in its own transaction, `asyncio.run()`, and the order of tasks and hooks."""

import asyncio
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from celery import chain, group
from django.db import connection, transaction

from coordination.celery_outbox.sending import transactions
from tests.support.celery_outbox.in_process import states
from tests.support.contexts.rollbacks import PlannedRollback

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def state_by_id(task, task_id):
    return task.AsyncResult(task_id).state


POLLS = {
    "ready": lambda echo: echo.delay("polled").ready,
    "by id": lambda echo: partial(state_by_id, echo, echo.delay("polled").id),
    "chain": lambda echo: chain(echo.s("polled"), echo.s()).delay().successful,
    "completed_count": lambda echo: group([echo.s("polled")]).delay().completed_count,
}


@pytest.fixture
def read_at(monkeypatch):
    """Return a function that reads a result at each of some times."""
    clock = SimpleNamespace()
    monkeypatch.setattr(transactions, "clock", clock)

    def read_at(read, *times):
        for now in times:
            clock.monotonic = lambda now=now: now
            read()

    return read_at


@pytest.mark.parametrize("way", POLLS)
def test_polling_sends_the_task_after_a_second(shop, read_at, way, caplog):
    with transaction.atomic():
        shop.echo.delay("other")
        poll = POLLS[way](shop.echo)
        read_at(poll, 0, 0.3, 0.6, 0.9)
        assert shop.waiting() == []
        read_at(poll, 1, 2, 3, 4)
        assert shop.waiting() == ["polled"]

    shop.wait_for("polled", "other")
    assert caplog.text.count("before its transaction commits") == 1


def test_reads_without_a_loop_send_nothing(shop, read_at):
    with transaction.atomic():
        result = shop.echo.delay("looked at")
        read_at(lambda: (result.state, result.ready(), result.info), 0, 60)
        assert shop.waiting() == []


def test_loop_over_several_results_waits_only_one_second(shop, read_at):
    with transaction.atomic():
        members = group([shop.echo.s("left"), shop.echo.s("right")]).delay()
        single = shop.echo.delay("single")
        read_at(members.ready, 0, 0.5, 1)
        assert shop.waiting() == ["left", "right"]
        read_at(single.ready, 1.1, 1.2, 1.3)
        assert shop.waiting() == ["left", "right", "single"]


@pytest.mark.parametrize("is_in_async_request", [False, True])
def test_delay_under_asyncio_run_joins_the_transaction(shop, is_in_async_request):
    async def send(value):
        shop.echo.delay(value)

    def view():
        with suppress(PlannedRollback), transaction.atomic():
            asyncio.run(send("undone"))
            raise PlannedRollback
        with transaction.atomic():
            asyncio.run(send("committed"))
            assert shop.waiting() == []

    (async_to_sync(sync_to_async(view)) if is_in_async_request else view)()

    shop.wait_for("committed")


def test_event_loop_joins_no_manual_transaction_of_its_thread(shop, as_in_production):
    async def serve():
        shop.echo.delay("sent")

    transaction.set_autocommit(False)  # as a server's start-up leaves it, with AUTOCOMMIT off
    try:
        asyncio.run(serve())
    finally:
        connection.close()

    shop.wait_for("sent")
    assert len(states()) == 1


@pytest.mark.parametrize("listed", [[], ["default", "bank_a"]])
def test_tasks_are_published_after_all_commit_hooks(shop, as_in_production, settings, listed):
    if listed:
        settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": listed}

    with transaction.atomic():
        shop.echo.delay("first call")
        transaction.on_commit(lambda: shop.echo.delay("hook"))
        shop.echo.delay("second call")

    shop.wait_for("hook", "first call", "second call")
