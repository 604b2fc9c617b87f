"""`python -m tests.support.setups.project.postgresql_scenarios NAME`: a small pool, or several
tenants.
"""

import asyncio
import logging
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from types import SimpleNamespace
from uuid import uuid4

import django
import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from celery import current_app
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.db.transaction import atomic

import coordination as concord
from coordination.connections.django_db import database
from coordination.exceptions import InvalidArgument, StoreUnavailable, TransactionAborted
from tests.support.waiting import until

WAIT_S = 60
seen = []
"""The schema and the class of `connection.tenant` in each step that has run."""


def notes():
    from tests.support.setups.project.shop.models import Entry

    return sorted(Entry.objects.values_list("note", flat=True))


async def write(note):
    async with concord.distributed_transaction("write", deadline=WAIT_S) as tx:
        tx.enlist("shop.write", note=note)


# Django's pool


def requests_that_hold_every_pooled_connection():
    call_command("migrate", run_syncdb=True, verbosity=0)
    connection.close()

    async def request(number, everyone):
        async with ThreadSensitiveContext():
            await sync_to_async(notes)()
            await everyone.wait()
            await write(f"request {number}")
            await sync_to_async(connections.close_all)()

    async def main():
        everyone = asyncio.Barrier(2)
        await asyncio.gather(request(1, everyone), request(2, everyone))
        # Without requests: the threads take turns, and prepare statements on the same sessions.
        await asyncio.gather(*(write(f"task {number}") for number in range(6)))

    asyncio.run(main())

    stats = connection.pool.get_stats()
    assert stats["pool_available"] == stats["pool_size"]
    assert len(notes()) == 8
    with pytest.raises(StoreUnavailable, match="closed inside atomic"), atomic():
        connection.close()
        database.run("default", database.Statement("SELECT 1"))


def commands_with_more_threads_than_connections():
    from coordination.models import Cursor, OutboxMessage, TransactionRecord

    call_command("migrate", run_syncdb=True, verbosity=0)
    problems = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda record: problems.append(record.getMessage())
    logging.getLogger("coordination").addHandler(handler)

    def run_until(command, condition):
        def check():
            try:
                return condition()
            finally:
                connection.close()

        def stop_later():
            try:
                until(check)
            finally:
                os.kill(os.getpid(), signal.SIGTERM)

        with ThreadPoolExecutor(1) as thread:
            stopped = thread.submit(stop_later)
            call_command("concord", command)
        stopped.result()

    asyncio.run(write("observed"))
    with atomic():
        concord.queue("mail").publish("left to the sweeper")
        transaction.get_connection().run_on_commit.clear()
    run_until("sweep", lambda: not OutboxMessage.objects.exists())
    cursors = Cursor.objects.exclude(name__startswith="mark:")
    run_until("observe", lambda: TransactionRecord.objects.exists() and cursors.count() > 4)
    assert not problems


# django-tenants


class Flaky(concord.Saga):
    name = "flaky"
    external = False
    failing = True

    def action(self, ctx, note):
        from tests.support.setups.project.shop.models import Entry

        Entry.objects.create(note=note)

    def compensate(self, ctx, note):
        from tests.support.setups.project.shop.models import Entry

        if Flaky.failing:
            raise RuntimeError("not now")
        seen.append((connection.schema_name, type(connection.tenant).__name__))
        Entry.objects.filter(note=note).update(note="undone")


def tenants():
    from django_tenants.utils import schema_context

    from tests.support.setups.project.tenants.models import Tenant

    connection.cursor().execute(f"CREATE SCHEMA IF NOT EXISTS {connection.schema_name}")
    call_command("makemigrations", "shop", "tenants", verbosity=0)
    call_command("migrate_schemas", shared=True, verbosity=0)
    for name in ("north", "south"):
        Tenant(schema_name=name).save(verbosity=0)
    connection.set_schema_to_public()
    with connection.cursor() as cursor:
        cursor.execute("SELECT DISTINCT schemaname FROM pg_tables WHERE tablename ^@ 'concord_'")
        assert cursor.fetchall() == [(connection.schema_name,)]
    steps = (
        operators,
        outbox,
        shared_sessions,
        async_callers,
        recovery,
        several_tenants_at_once,
        handlers,
        tasks,
        dropped_schema,
    )
    for step in steps:
        for name in ("north", "south"):
            with schema_context(name), connection.cursor() as cursor:
                cursor.execute("DELETE FROM shop_entry")
        step(schema_context)


def by_tenant(schema_context):
    return [schema_context(name)(notes)() for name in ("north", "south")]


def operators(schema_context):
    from django.contrib.admin import AdminSite

    from coordination.base.admin.model_admins import ReadOnlyAdmin
    from coordination.models import Transaction
    from dashboard.web.permissions import can_view

    superuser = SimpleNamespace(is_authenticated=True, is_active=True, has_perm=lambda name: True)

    def visible():
        admin = ReadOnlyAdmin(Transaction, AdminSite())
        return admin.has_view_permission(SimpleNamespace(user=superuser)), can_view(superuser)

    assert visible() == (True, True)
    with schema_context("north"):
        assert visible() == (False, False)


def outbox(schema_context):
    queue = concord.queue("outbox", using="redis")
    with schema_context("north"), atomic():
        queue.publish("from a tenant")
    assert [each.body for each in queue.reserve(wait=WAIT_S)] == ["from a tenant"]


def shared_sessions(schema_context):
    from coordination.connections.django_db import database
    from coordination.connections.shared_connections import shared_connections

    connection.close()
    with shared_connections(), schema_context("north"):
        notes()
    with shared_connections():
        (result,) = database.run("default", database.Statement("SELECT current_schema()"))
    assert result.rows == [(connection.schema_name,)]


def async_callers(schema_context):
    async def request(name):
        async with ThreadSensitiveContext():
            await sync_to_async(lambda: connection.set_schema(name))()  # as the middleware does
            await write(f"{name} request")
            await sync_to_async(connections.close_all)()

    async def coroutine(name):
        with schema_context(name):
            await write(f"{name} coroutine")

    async def main():
        await asyncio.gather(
            *(f(name) for f in (request, coroutine) for name in ("north", "south"))
        )
        with pytest.raises(TransactionAborted, match="shop_entry"):
            await write("public has no such table")

    asyncio.run(main())
    with schema_context("north"):
        async_to_sync(write)("north async_to_sync")
    with schema_context("south"):
        asyncio.run(write("south asyncio.run"))
    assert by_tenant(schema_context) == [
        ["north async_to_sync", "north coroutine", "north request"],
        ["south asyncio.run", "south coroutine", "south request"],
    ]


def abort_without_compensation(schema_context, name):
    Flaky.failing = True
    with (
        schema_context(name),
        suppress(TransactionAborted),
        concord.distributed_transaction("saga", protocol="saga", deadline=WAIT_S) as tx,
    ):
        tx.enlist("flaky", note="done")
        tx.enlist("shop.vote_no")
    Flaky.failing = False
    return tx


def sweep():
    with connection.cursor() as cursor:
        cursor.execute("UPDATE concord_transaction SET next_at = now() WHERE next_at IS NOT NULL")
        cursor.execute("UPDATE concord_branch SET next_at = now() WHERE next_at IS NOT NULL")
    call_command("concord", "sweep", "--once")
    # The worker's part, in this thread and so with whichever tenant is selected here.
    with current_app.connection_for_read() as broker:
        messages = broker.SimpleQueue("setup.finish")
        for _ in range(messages.qsize()):
            message = messages.get(timeout=WAIT_S)
            args, kwargs, _ = message.payload
            task = current_app.tasks[message.headers["task"]]
            task.apply(args, kwargs, task_id=message.headers["id"], throw=True)
            message.ack()


def recovery(schema_context):
    abort_without_compensation(schema_context, "north")
    assert by_tenant(schema_context) == [["done"], []]
    with schema_context("south"):
        until(lambda: sweep() or seen)
        assert connection.schema_name == "south"
    assert seen == [("north", "Tenant")]
    assert by_tenant(schema_context) == [["undone"], []]


def several_tenants_at_once(schema_context):
    with concord.distributed_transaction("both", deadline=WAIT_S) as tx:
        for name in ("north", "south"):
            with schema_context(name):
                tx.enlist("shop.write", note="same")
        with pytest.raises(InvalidArgument, match="reserved"):
            tx.enlist("shop.write", note="x", **{"concord.tenants": {"default": "north"}})
    assert by_tenant(schema_context) == [["same"], ["same"]]


def handlers(schema_context):
    queue, stop, schemas = concord.queue(uuid4().hex, using="database"), threading.Event(), []

    def handle(message):
        schemas.append(connection.schema_name)
        connection.set_schema("south")
        if len(schemas) == 2:
            stop.set()

    with schema_context("north"):
        with atomic():
            queue.publish_many([1, 2])
        queue.run(handle, concurrency=1, stop=stop)
    assert schemas == ["north", "north"]


def tasks(schema_context):
    from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
    from coordination.django_tasks.task_handler import TaskHandler
    from coordination.queues.client.attempt import HandlerAttempt
    from tests.support.setups.project.tenants.tasks import current_schema

    with schema_context("south"):
        results = [current_schema.enqueue()]
    results.append(current_schema.enqueue())
    queue = current_schema.get_backend().queue("default")
    for result in results:
        (message,) = queue.reserve(wait=WAIT_S)
        TaskHandler(ResultMaintainer("default"))(HandlerAttempt(message))
        result.refresh()
    assert [each.return_value for each in results] == ["south", connection.schema_name]
    follow_ups(schema_context)


def follow_ups(schema_context):
    from coordination.django_tasks import enqueue_many
    from coordination.django_tasks.follow_ups import group_sweeper
    from coordination.models import TaskRow
    from tests.support.django_tasks.task_queues import attempt_next
    from tests.support.setups.project.tenants.tasks import broken, follow_up

    with schema_context("south"):
        enqueue_many(broken, [()], then=follow_up)
    attempt_next(broken.get_backend(), "default")
    assert group_sweeper.finish_all() == 1
    attempt_next(broken.get_backend(), "default", count=2)
    rows = TaskRow.objects.filter(call__task=follow_up.module_path)
    assert [row.value for row in rows] == ["south", "south"]


def dropped_schema(schema_context):
    from coordination.models import Branch

    seen.clear()
    tx = abort_without_compensation(schema_context, "south")
    with connection.cursor() as cursor:
        cursor.execute("DROP SCHEMA south CASCADE")
    failed = Branch.objects.filter(transaction_id=tx.gid, last_error__contains="no such schema")
    until(lambda: sweep() or failed.exists())
    assert not seen


if __name__ == "__main__":
    django.setup()
    import_module("coordination.tasks")
    globals()[sys.argv[1]]()
