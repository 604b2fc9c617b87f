"""A call in one of Concord's threads sees its caller's context and releases its connections."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from types import SimpleNamespace

import pytest
from django.core.cache import caches
from django.db import connections
from django.utils import translation

from coordination.connections import thread_pools
from coordination.transactions.client.aio import in_thread

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(oldest="all")]

request_id = ContextVar("request_id", default="none")
STORE = SimpleNamespace(alias="store", deadline_ms=30_000)


def in_store_thread(call):
    return thread_pools.StoreThreadPools("test", max_workers=1).run(call, store=STORE)


def connect():
    connections["default"].ensure_connection()
    return connections["default"].connection


@pytest.mark.parametrize("run", [in_thread, in_store_thread])
def test_async_call_sees_context_variables_and_language_of_its_caller(run):
    async def caller():
        request_id.set("r-1")
        with translation.override("de"):
            return await run(lambda: (request_id.get(), translation.get_language()))

    assert asyncio.run(caller()) == ("r-1", "de")


@pytest.mark.parametrize(("max_age", "closed"), [(0, True), (None, False)])
def test_thread_closes_its_connection_as_conn_max_age_says(monkeypatch, max_age, closed):
    monkeypatch.setitem(connections.settings["default"], "CONN_MAX_AGE", max_age)

    with ThreadPoolExecutor(1) as thread:
        raw = thread.submit(thread_pools.bind(connect)).result()
        was_closed = raw.closed
        thread.submit(connections.close_all)

    assert was_closed is closed


def test_worker_thread_has_the_context_variables_but_its_own_cache_clients():
    token, own = request_id.set("r-2"), caches["default"]
    serve = thread_pools.bind_worker(lambda: (request_id.get(), caches["default"] is own))
    request_id.reset(token)

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(serve).result() == ("r-2", False)
