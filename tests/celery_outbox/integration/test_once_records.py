"""What the record of a `@once` task holds, and when it is deleted."""

import threading
from datetime import timedelta
from uuid import uuid4

import pytest
from celery import chord, signals
from celery.exceptions import Ignore
from django.db import OperationalError, connection
from django.db.models.functions import Now

from coordination import conf, once
from coordination.celery_outbox.message_runs import OnceRecord, current_run
from coordination.celery_outbox.once import retention
from coordination.management.subcommands import sweep
from coordination.queues.inbox import repository
from coordination.queues.inbox.tables import InboxRecord
from tests.support.celery_outbox.in_process import effects, write

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("as_in_production"),
]


@pytest.fixture(autouse=True)
def _new_process(monkeypatch):
    monkeypatch.setattr(retention, "_prune_at", {})
    monkeypatch.setattr(retention, "_ended", {})


@pytest.fixture
def without_rows(shop, settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": False}
    return shop


def credit_task(shop, **options):
    @shop.task(name="shop.credit", **options)
    @once
    def credit(value):
        write(value)
        if value == "ignored":
            raise Ignore
        return value

    return credit


def long_lived():
    limit = Now() + timedelta(milliseconds=conf.current().op_id_ttl_ms)
    return InboxRecord.objects.filter(forget_at__gt=limit).count()


def add_record(*, days):
    expiry = Now() + timedelta(days=days)
    return InboxRecord.objects.create(key=uuid4(), published_us=0, forget_at=expiry).key


@pytest.mark.parametrize("source", ["task", "app", "call"])
def test_ignored_result_is_not_stored(shop, source):
    shop.app.conf.task_ignore_result = source == "app"
    credit = credit_task(shop, **{"ignore_result": True} if source == "task" else {})
    options = {"ignore_result": True} if source == "call" else {}

    for value in ("first", "duplicate"):
        credit.apply_async([value], task_id="id", **options)

    assert [shop.run(), shop.run()] == ["first", None]
    assert (effects(), InboxRecord.objects.get().result) == (["first"], None)


SENDERS = {
    "chain": lambda task, successor: (task | successor).delay(),
    "link": lambda task, successor: task.apply_async(link=successor),
    "chord": lambda task, successor: chord([task, task.clone()], successor).delay(),
    "call that wants it": lambda task, _: task.apply_async(ignore_result=False),
}


@pytest.mark.parametrize("reader", SENDERS)
def test_ignored_result_is_stored_for_a_reader(without_rows, reader):
    shop = without_rows
    SENDERS[reader](credit_task(shop, ignore_result=True).s("credit"), shop.echo.s())
    message = shop.take()

    assert [shop.run(message), shop.run(message)] == ["credit", "credit"]
    assert effects() == ["credit"]


def test_ignore_is_remembered_without_a_result(shop):
    credit = credit_task(shop, ignore_result=True)

    for value in ("ignored", "duplicate"):
        credit.apply_async([value], task_id="id")
        assert isinstance(shop.run(), Ignore)


def test_record_of_a_message_with_a_row_is_shortened_with_its_ending(shop):
    records = []

    def note_record(*_):
        records.append((current_run.get().once_record, long_lived()))

    credit = credit_task(shop, on_success=note_record)

    for value in ("first", "duplicate"):
        credit.apply_async([value], task_id="id")
        shop.run()

    key = InboxRecord.objects.get().key
    assert (records, long_lived()) == (
        [(OnceRecord("default", key), 1), (OnceRecord("default", key), 0)],
        0,
    )


@pytest.mark.parametrize("value", ["returned", "ignored"])
def test_record_without_a_row_is_shortened_at_the_end_of_its_task(without_rows, value, monkeypatch):
    monkeypatch.setattr(repository, "_pool", None)  # it would keep another connection open
    credit_task(without_rows).delay(value)

    without_rows.run()

    assert (InboxRecord.objects.count(), long_lived()) == (1, 0)


def test_record_is_long_lived_until_the_successors_are_sent(without_rows):
    credit_task(without_rows).apply_async(["credit"], link=without_rows.echo.s())
    seen = []

    def look(**_):
        seen.append(long_lived())

    signals.after_task_publish.connect(look)
    try:
        without_rows.run()
    finally:
        signals.after_task_publish.disconnect(look)

    assert (seen, long_lived()) == ([1], 0)


def test_connection_that_the_task_has_closed_stays_closed(without_rows):
    credit_task(without_rows, on_success=lambda *_: connection.close()).delay("credit")

    without_rows.run()

    assert connection.connection is None
    assert long_lived() == 0


def test_record_that_could_not_be_shortened_is_shortened_later(without_rows):
    def refuse(execute, sql, *args):
        if sql.startswith('UPDATE "concord_inbox" SET "forget_at"'):
            raise OperationalError
        return execute(sql, *args)

    credit = credit_task(without_rows)
    credit.delay("first")
    with connection.execute_wrapper(refuse):
        assert without_rows.run() == "first"
    assert long_lived() == 1
    credit.delay("second")
    without_rows.run()

    assert long_lived() == 0


def test_record_of_an_eager_task_is_short_lived(shop):
    credit_task(shop).apply(["eager"])

    assert (InboxRecord.objects.count(), long_lived()) == (1, 0)


@pytest.mark.parametrize("has_row", [True, False])
def test_worker_prunes_expired_records(shop, settings, has_row):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": has_row}
    expired = add_record(days=-1)
    credit_task(shop).delay("credit")

    shop.run()

    assert InboxRecord.objects.get().key != expired


def test_sweeper_prunes_expired_records_and_is_not_due_before():
    with sweep._database_jobs(threading.Event(), has_coordinator=False) as jobs:
        (job,) = [each for each in jobs if each.work.table == "concord_inbox"]

    def is_due():
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT ({job.work.sql}) <= now()")
            return bool(cursor.fetchone()[0])

    current = add_record(days=1)
    assert not is_due()
    add_record(days=-1)
    assert is_due()

    assert job.step("default") == 1
    assert (InboxRecord.objects.get().key, is_due()) == (current, False)
