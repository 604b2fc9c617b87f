"""How a claimed run ends, and what becomes of the messages that it sends."""

from datetime import timedelta

import pytest
from celery import current_task
from celery.exceptions import Reject
from django.db import transaction
from django.db.models.functions import Now

from coordination import conf, once
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import relay
from coordination.celery_outbox.message_runs import RunPostponed, current_run
from coordination.celery_outbox.tables import CeleryMessage
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.queues.inbox.tables import InboxRecord
from tests.support.celery_outbox.in_process import effects, states, write
from tests.support.celery_outbox.stopped_clocks import (
    LEASE_US,
    SECOND_US,
    named,
    row,
    rows,
)
from tests.support.connections.database_outage import database_outage
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


def finish(worker, name):
    worker.jobs.pop(name).finish()
    worker.settle()


def crash_after_run(worker, name, monkeypatch):
    """Let a `@once` task's process die just before its ending."""
    job = worker.jobs.pop(name)
    with monkeypatch.context() as patch:
        patch.setattr(relay.current(), "end", lambda _: True)
        job.run()
    job.die()
    worker.settle()


def rerun(worker, outbox, name):
    outbox.purge()
    outbox.sweep()
    worker.receive()
    worker.settle()
    finish(worker, name)


@pytest.mark.parametrize(
    ("kind", "requeue", "expected", "waiting"),
    [
        ("late", True, ("sent", ""), ["rejected"]),
        ("late", False, ("failed", "Reject"), []),
        ("plain", True, ("failed", "Reject"), []),
        ("once", True, ("saved", ""), []),
    ],
)
def test_rejected_task_comes_back_in_one_way_at_most(
    worker, shop, kind, requeue, expected, waiting
):
    def reject(_):
        raise Reject(requeue=requeue)

    worker.deliver("rejected", task=worker.task(kind, reject))

    finish(worker, "rejected")

    assert (rows().values_list("state", "error").get(), shop.waiting()) == (expected, waiting)
    assert row("rejected").crashes == 0


@pytest.mark.parametrize(
    ("crashes", "is_cut_off", "delay_s"), [(0, False, 2), (2, True, 8), (9, False, 64)]
)
def test_postponement_doubles_with_each_crash(worker, outbox, clocks, crashes, is_cut_off, delay_s):
    def postpone(_):
        run = current_run.get()
        assert run.may_postpone
        run.is_cut_off = is_cut_off
        raise RunPostponed

    outbox.send("postponed", task=worker.task("plain", postpone))
    rows().update(crashes=crashes)
    worker.receive()
    worker.settle()

    finish(worker, "postponed")

    expected = ("saved", crashes + is_cut_off, clocks.now_us + delay_s * SECOND_US)
    assert rows().values_list("state", "crashes", "due_us").get() == expected


def test_once_without_a_payload_keeps_its_message_and_is_not_postponed(worker, outbox):
    seen = []
    task = worker.task("once", lambda _: seen.append(current_run.get().may_postpone))
    outbox.send("adopted", task=task)
    worker.flush()
    rows().delete()
    worker.receive()
    worker.settle()

    worker.jobs["adopted"].run()

    assert (seen, worker.requests["adopted"].acknowledged) == ([False], False)


def test_rerun_repeats_neither_effect_nor_successor(worker, outbox, shop, monkeypatch):
    task = worker.task("once", write)
    worker.deliver("parent", task=task, link=[shop.echo.si("first"), shop.echo.si("second")])
    crash_after_run(worker, "parent", monkeypatch)
    assert sorted(shop.waiting()) == ["first", "second"]

    rerun(worker, outbox, "parent")

    assert (states(), shop.waiting(), effects()) == (["sent", "sent", "succeeded"], [], ["parent"])


def test_rerun_of_a_task_that_has_sent_its_retry_does_not_start(worker, outbox, monkeypatch):
    starts = []

    def retry(name):
        starts.append(name)
        raise current_task.retry(countdown=0)

    worker.deliver("retrying", task=worker.task("once", retry))
    crash_after_run(worker, "retrying", monkeypatch)

    rerun(worker, outbox, "retrying")

    assert (starts, states()) == (["retrying"], ["retried", "sent"])


def test_task_may_send_the_same_id_twice(worker, shop):
    def send_twice(_):
        for value in ("first", "second"):
            shop.echo.apply_async([value], task_id="child")

    worker.deliver("parent", task=worker.task("plain", send_twice))

    finish(worker, "parent")

    assert (shop.waiting(), states()) == (["first", "second"], ["sent", "sent", "succeeded"])


def test_successor_of_an_outage_is_published_at_once_and_saved_later(worker, shop):
    task = worker.task("plain", lambda _: shop.echo.apply_async(["child"], task_id="child"))
    worker.deliver("parent", task=task)

    with database_outage("stopped"):
        worker.jobs["parent"].finish()
        assert shop.waiting() == ["child"]

    until(lambda: states() == ["sent", "succeeded"])
    assert (row("child").sends, named(payload__isnull=False)) == (1, ["child"])


def test_task_learns_whether_its_statement_may_have_been_applied(worker, monkeypatch):
    for error in (StoreUnavailable, OutcomeUnknown):

        def fail(_statement, error=error):
            raise error("The statement has failed.")

        monkeypatch.setattr(relay.current(), "_run", fail)

        with pytest.raises((StoreUnavailable, OutcomeUnknown)) as raised:
            relay.sql_for("default").value("SELECT 1")
        assert raised.type is error


def test_child_saves_its_own_ending_if_the_main_process_is_gone(worker):
    worker.deliver("orphan")
    worker.main._reporter.stop()
    relay.current()._endings_in.close()

    worker.jobs["orphan"].run()

    assert states() == ["succeeded"]


@pytest.mark.parametrize("is_batched", [True, False])
@pytest.mark.parametrize(
    ("kind", "is_flushed"), [("plain", False), ("late", True), ("once", False)]
)
def test_claim_is_flushed_and_so_is_an_ending_whose_loss_would_repeat_effects(
    worker, monkeypatch, kind, is_flushed, is_batched
):
    flushed, run_statement = [], PortableSql.rows

    def note(self, sql, **params):
        if ("starts + 1" in sql or "'succeeded'" in sql) and "copies" not in params:
            flushed.append("{unflushed}" not in sql)
        return run_statement(self, sql, **params)

    monkeypatch.setattr(PortableSql, "rows", note)
    if not is_batched:
        monkeypatch.setattr(ClaimedMessages, "end_and_claim", lambda *_: (set(), {}))

    worker.deliver("task", task=worker.task(kind))
    finish(worker, "task")

    assert flushed == [True, is_flushed]


def test_record_of_once_is_shortened_only_with_its_own_ending(worker, monkeypatch):
    worker.deliver("crashed", "ended", task=worker.task("once"))
    crash_after_run(worker, "crashed", monkeypatch)
    crashed = InboxRecord.objects.get()

    finish(worker, "ended")

    ttl = timedelta(milliseconds=conf.current().op_id_ttl_ms)
    assert list(InboxRecord.objects.filter(forget_at__gt=Now() + ttl)) == [crashed]
    assert InboxRecord.objects.filter(forget_at__gt=Now() + ttl / 2).count() == 2


@pytest.mark.django_db(transaction=True, databases=["default", "bank_a"])
def test_row_of_another_database_is_held_renewed_and_ended_there(worker, shop, clocks):
    with transaction.atomic(using="bank_a"):
        for name in ("first", "second"):
            shop.echo.apply_async([name], task_id=name)
    worker.flush()
    worker.receive(2)

    worker.renew()

    due_us = dict(CeleryMessage.objects.using("bank_a").values_list("task_id", "due_us"))
    assert due_us == {"first": clocks.now_us + LEASE_US, "second": due_us["second"]}
    assert due_us["second"] > clocks.now_us + LEASE_US
    finish(worker, "first")
    assert (states("bank_a"), states()) == (["running", "succeeded"], [])


@pytest.mark.django_db(transaction=True, databases=["default", "bank_a"])
def test_record_in_another_database_is_shortened_there(worker, shop):
    @shop.task(name="shop.credit")
    @once(using="bank_a")
    def credit(name):
        return name

    worker.deliver("credit", task=credit)

    finish(worker, "credit")

    limit = Now() + timedelta(milliseconds=conf.current().op_id_ttl_ms)
    assert InboxRecord.objects.using("bank_a").filter(forget_at__lte=limit).count() == 1


def test_tasks_skip_the_database_for_five_seconds_after_a_slow_failure(worker, clocks, monkeypatch):
    def time_out(*_):
        clocks.now_s += 1
        raise OutcomeUnknown("The database has not replied.")

    sql = relay.sql_for("default")
    with monkeypatch.context() as patch:
        patch.setattr(PortableSql, "rows", time_out)
        with pytest.raises(OutcomeUnknown):
            sql.value("SELECT 1")

    clocks.now_s += 4
    with pytest.raises(StoreUnavailable):
        sql.value("SELECT 1")
    clocks.now_s += 1
    assert sql.value("SELECT 1") == 1
