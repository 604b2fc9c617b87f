"""A live worker keeps its leases and its endings, also while it stops or lacks its database."""

from contextlib import contextmanager

import pytest
from celery.worker import state

from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.tables import CeleryWorker
from coordination.celery_outbox.worker import broker_reports, main_process
from coordination.celery_outbox.worker.outage import Availability
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.connections.celery import mailboxes as celery_mailboxes
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from tests.support.celery_outbox.in_process import states
from tests.support.celery_outbox.stopped_clocks import (
    INSTANT_S,
    LEASE_US,
    SECOND_US,
    named,
    row,
    rows,
)
from tests.support.connections.database_outage import database_outage
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

HOLD_US = 300 * SECOND_US


def leases_us(clocks):
    return {
        name: due_us - clocks.now_us for name, due_us in rows().values_list("task_id", "due_us")
    }


def sightings():
    return sorted(CeleryWorker.objects.values_list("claims", "is_receiving", "prefetch"))


def become(worker, availability):
    def has_become():
        worker.recorder._wakeup.set()  # its wait follows the real clock
        return worker.recorder.availability is availability

    until(has_become)


def lose_replies(monkeypatch, count):
    """Apply the next batches, but raise an error in place of their replies."""
    errors = [OutcomeUnknown("The connection has broken.") for _ in range(count)]
    end_and_claim = ClaimedMessages.end_and_claim

    def lose_reply(*args):
        reply = end_and_claim(*args)
        if errors:
            raise errors.pop()
        return reply

    monkeypatch.setattr(ClaimedMessages, "end_and_claim", lose_reply)


@contextmanager
def without_table():
    execute("default", "ALTER TABLE concord_celery_message RENAME TO unmigrated")
    try:
        yield
    finally:
        execute("default", "ALTER TABLE unmigrated RENAME TO concord_celery_message")


def test_leases_outlast_a_warm_shutdown_and_holds_end_with_the_worker(worker, clocks, monkeypatch):
    worker.deliver("running", "held")
    worker.jobs["running"].accept()
    worker.renew()
    assert leases_us(clocks) == {"running": LEASE_US, "held": HOLD_US}
    assert sightings() == [(True, True, 4)]
    worker.deliver("recent")

    monkeypatch.setattr(state, "should_stop", 0)
    worker.main.gate.close()
    state.reserved_requests.clear()
    worker.renew()

    held_us = HOLD_US - 3 * SECOND_US
    assert leases_us(clocks) == {"running": LEASE_US, "held": held_us, "recent": HOLD_US}
    assert sightings() == [(True, False, 4)]
    main_process.stop(worker)
    assert set(leases_us(clocks).values()) == {LEASE_US}
    assert sightings() == [(True, False, 0)]


def test_reconnect_ends_the_holds_and_records_the_lost_prefetch(worker, clocks):
    worker.deliver("running", "held")
    worker.jobs["running"].accept()
    worker.renew()

    worker.reconnect()
    state.reserved_requests.clear()
    worker.renew()

    assert leases_us(clocks) == {"running": LEASE_US, "held": LEASE_US}
    assert sightings() == [(True, False, 4), (True, True, 4)]


def test_native_thread_renews_only_while_the_greenlets_stand_still(worker, clocks):
    worker.deliver("computing")
    reporter = worker.main._reporter
    reporter.stop()
    clocks.advance_database(SECOND_US)

    with worker.stalled_recorder():
        for step_s, lease_us in ((0, LEASE_US - SECOND_US), (2, LEASE_US)):
            clocks.now_s += step_s
            reporter._renew_in_stall()
            assert leases_us(clocks) == {"computing": lease_us}

    assert sightings() == [(True, False, 4)]


def test_cut_off_worker_reports_its_endings_and_then_its_leases(worker, shop, clocks):
    worker.pool.num_processes = 2
    worker.deliver("ended", "running")

    with worker.stalled_recorder():
        worker.jobs["ended"].run()
        worker.wait_for_reporter()
        for step_s in (1, 4, 4):
            clocks.advance_database(step_s * SECOND_US)
            clocks.now_s += step_s
            worker.wait_for_reporter()
            until(lambda: broker_reports.apply_all(shop.app, "default"))
            assert named(state="succeeded") == ["ended"]
            assert leases_us(clocks)["running"] == LEASE_US


def test_worker_that_stops_in_an_outage_leaves_its_endings_in_the_broker(worker, shop):
    worker.deliver("ended")

    with database_outage("stopped"):
        worker.jobs["ended"].finish()
        main_process.stop(worker)

    assert states() == ["running"]
    until(lambda: broker_reports.apply_all(shop.app, "default"))
    assert states() == ["succeeded"]


def test_no_run_is_given_up_while_a_report_is_unread(outbox, shop, monkeypatch):
    outbox.send("live")
    rows().update(state="running", worker="cut off", is_suspect=True, due_us=0)
    for running in ([], [row("live").id]):
        broker_reports.send_runs(shop.app, "default", worker="cut off", running=running, endings=[])
    monkeypatch.setattr(celery_mailboxes, "DRAIN_S", -1)  # one report for each check

    outbox.sweep()
    assert named(state="running", is_suspect=True) == ["live"]
    with database_outage("stopped"), pytest.raises(StoreUnavailable):
        broker_reports.apply_all(shop.app, "default")
    outbox.sweep()

    assert named(state="running", is_suspect=False) == ["live"]


def test_claim_survives_each_single_lost_reply(worker, monkeypatch):
    worker.pool.num_processes = 2
    for name in ("first", "second"):
        lose_replies(monkeypatch, 1)
        worker.deliver(name)

    assert list(worker.jobs) == named(state="running", starts=1) == ["first", "second"]


def test_claim_with_an_unknown_outcome_is_released_when_its_message_is_given_back(
    worker, outbox, shop, monkeypatch
):
    outbox.send("returned")
    worker.flush()
    lose_replies(monkeypatch, 2)

    worker.receive()
    until(worker.run_loop)
    become(worker, Availability.READY)
    worker.settle()

    assert (worker.jobs, shop.waiting()) == ({}, ["returned"])
    assert named(state="sent", starts=0) == ["returned"]
    worker.receive()
    worker.settle()
    assert list(worker.jobs) == ["returned"]


def test_read_only_database_is_awaited_for_30_seconds_and_then_tried_every_ten(worker, clocks):
    worker.deliver("ended")

    with database_outage("read-only"):
        clocks.now_s += 60  # since the last write, which does not count
        worker.jobs["ended"].finish()
        become(worker, Availability.AWAY)
        clocks.now_s += 30
        failures = worker.recorder._outage.failures
        until(lambda: worker.recorder._outage.failures > failures + 1)
        clocks.now_s += INSTANT_S
        become(worker, Availability.UNUSABLE)
        until(lambda: worker.recorder._renew_at == clocks.now_s + 10)

    clocks.now_s += 10
    become(worker, Availability.READY)
    assert states() == ["succeeded"]


def test_worker_without_the_table_runs_tasks_and_reports_that(worker, outbox, shop):
    outbox.send("unrecorded")
    worker.flush()

    with without_table():
        worker.receive()
        until(worker.run_loop)
        assert worker.recorder.availability is Availability.UNUSABLE
        worker.jobs["unrecorded"].finish()
        worker.wait_for_reporter()

    assert shop.app.AsyncResult("unrecorded").state == "SUCCESS"
    until(lambda: broker_reports.apply_all(shop.app, "default"))
    workers, _ = queue_workers.read()
    assert sorted(each.claims for each in workers[shop.queue]) == [False, True]


def test_change_is_repeated_after_a_broken_connection(worker):
    errors, saved = [StoreUnavailable("The connection has broken.")], []

    def change():
        if errors:
            raise errors.pop()
        saved.append("change")

    worker.recorder.change_soon(change)
    worker.flush()

    assert saved == ["change"]


def test_countdown_that_arrives_in_an_outage_is_given_back_for_good(worker, outbox, shop, clocks):
    outbox.send("countdown", countdown=60)
    worker.flush()

    with database_outage("stopped"):
        clocks.now_s += 3
        become(worker, Availability.AWAY)
        request = worker.next_request()
        worker.run_loop()
    become(worker, Availability.READY)
    worker.submit(request)
    worker.settle()

    assert (worker.jobs, shop.waiting(), states()) == ({}, ["countdown"], ["sent"])


@pytest.mark.parametrize(
    ("pool", "blocked_s", "is_receiving"),
    [("solo", 3, True), ("solo", 3.5, False), ("prefork", 3.5, True)],
)
def test_solo_worker_is_not_receiving_if_it_waits_for_its_pool_most_of_the_time(
    worker, clocks, monkeypatch, pool, blocked_s, is_receiving
):
    monkeypatch.setattr(type(worker.pool), "__module__", f"celery.concurrency.{pool}")
    worker.renew()

    with worker.stalled_recorder():
        with worker.main._leases.blocked_time:
            clocks.now_s += blocked_s
        clocks.now_s += 3
    worker.flush()

    assert sightings() == [(True, is_receiving, 4)]
