"""Runs one `@once` task with the same ids in several tenants, and beside the code of 0.8.0."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from functools import partial

import django
import pytest
from celery import Celery
from celery.app.trace import build_tracer
from django.apps import apps
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.db.models.functions import Now

from coordination import once

app = Celery("shop")
runs = []


@app.task(name="shop.credit")
@once
def credit():
    runs.append(connection.schema_name)
    return connection.schema_name


@app.task(name="shop.switch")
@once
def switch(schema):
    connection.set_schema(schema)
    runs.append(schema)
    return schema


def run(task_id, *schemas):
    """Run the task in each schema. Return its results, and the schemas in which its body ran."""
    from django_tenants.utils import schema_context

    runs.clear()
    results = []
    for schema in schemas:
        with schema_context(schema):
            results.append(credit.apply(task_id=task_id).get())
    return results, runs


@contextmanager
def shared_run(task_id):
    """Claim a task for every schema, and commit at the end of the block."""
    from coordination.queues.inbox import repository

    key = repository.key_of("celery shop.credit 0 []", task_id)
    with transaction.atomic():
        yield repository.claim(key, published_us=0, replaces_us=-1, using="default")


def each_schema_has_its_own_record():
    for schemas in (["north", "south", "shared"], ["shared", "north", "south"]):
        assert run(schemas[0], *schemas, *schemas) == (schemas * 2, schemas)


def shared_record_counts_in_every_schema():
    with shared_run("old"):
        pass
    assert run("old", "north", "shared") == ([None, None], [])


def tenants_task_waits_for_a_shared_run():
    from coordination.celery_outbox.once.running import _OnceRun

    block = shared_run("in flight")
    with ThreadPoolExecutor(1) as other_worker:
        other_worker.submit(block.__enter__).result()

        def commit(*_):
            other_worker.submit(block.__exit__, None, None, None).result()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_OnceRun, "_wait_for_other_run", commit)
            assert run("in flight", "north") == ([None], [])
        other_worker.submit(connections.close_all)


def tenant_that_an_earlier_task_has_left_selected_repeats_nothing():
    for first in ("shared", "north", "south"):
        runs.clear()
        for left in (first, "shared", "north", "south"):
            connection.set_schema(left)
            assert switch.apply(["north"], task_id=first).get() == "north"
        assert runs == ["north"], runs
    connection.set_schema_to_public()


def task_that_selects_no_tenant_is_not_repeated_in_a_leftover_one():
    from coordination.celery_outbox.message_runs import MessageRun
    from coordination.celery_outbox.worker import claiming

    trace = build_tracer(credit.name, credit, app=app)
    for first in ("shared", "north"):
        runs.clear()
        for left in (first, "shared", "north", "south"):
            connection.set_schema(left)
            request = {"id": f"leftover {first}"}
            claiming._run(MessageRun(), partial(trace, request["id"], (), {}, request))
        assert runs == [first], runs
    connection.set_schema_to_public()


def records_are_shortened_from_any_thread():
    from coordination.queues.inbox import repository

    records = apps.get_model("coordination.InboxRecord").objects
    long_lived = records.filter(forget_at__gt=Now() + timedelta(days=30))
    assert not long_lived.exclude(published_us=0).exists()
    records.update(forget_at=Now() + timedelta(days=400))
    keys = list(records.values_list("key", flat=True))
    with ThreadPoolExecutor(1) as thread:
        thread.submit(repository.shorten, keys, using="default").result()
    assert not long_lived.exists()


def main():
    django.setup()
    for schema in ("shared", "north", "south"):
        connection.cursor().execute(f"CREATE SCHEMA IF NOT EXISTS {schema}")
    call_command("makemigrations", "shop", "tenants", verbosity=0)
    call_command("migrate_schemas", shared=True, verbosity=0)
    each_schema_has_its_own_record()
    shared_record_counts_in_every_schema()
    tenants_task_waits_for_a_shared_run()
    records_are_shortened_from_any_thread()
    tenant_that_an_earlier_task_has_left_selected_repeats_nothing()
    task_that_selects_no_tenant_is_not_repeated_in_a_leftover_one()


if __name__ == "__main__":
    main()
