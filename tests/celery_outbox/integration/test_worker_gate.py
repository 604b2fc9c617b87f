"""Whatever becomes of a request, the gate settles its claim and frees its process."""

import logging
import threading
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from celery import signals
from celery.exceptions import InvalidTaskError
from celery.worker import state

from coordination.celery_outbox.worker import main_process
from coordination.celery_outbox.worker.request_states import RequestState
from coordination.connections.celery import requests as celery_requests
from tests.support.celery_outbox.in_process import states
from tests.support.celery_outbox.stopped_clocks import (
    INSTANT_S,
    named,
    row,
    rows,
)
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


def outcome(name):
    return rows(name).values_list("state", "error", "starts", "crashes").get()


def is_renewed(worker, name):
    due_us = row(name).due_us
    worker.renew()
    return row(name).due_us > due_us


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("plain", ("lost", "WorkerLostError", 1, 0)),
        ("late", ("lost", "WorkerLostError", 1, 0)),
        ("once", ("saved", "WorkerLostError", 1, 1)),
    ],
)
def test_killed_child_loses_its_task_unless_that_has_once(worker, shop, kind, expected):
    worker.deliver("killed", "next", task=worker.task(kind))
    worker.jobs["killed"].accept()

    worker.jobs["killed"].die()
    worker.settle()

    assert outcome("killed") == expected
    assert (list(worker.jobs), shop.waiting()) == (["killed", "next"], [])


def test_killed_task_that_celery_requeues_is_left_to_its_redelivery(worker):
    worker.deliver("killed", task=worker.task("requeued"))
    worker.jobs["killed"].accept()

    worker.jobs.pop("killed").die()

    assert not is_renewed(worker, "killed")
    assert outcome("killed") == ("running", "", 1, 0)
    worker.receive()
    worker.settle()
    worker.jobs["killed"].finish()
    worker.settle()
    assert outcome("killed") == ("succeeded", "", 2, 1)


def test_child_that_dies_after_it_has_sent_its_ending_is_no_crash(worker):
    worker.deliver("done", task=worker.task("once"))
    worker.main._reporter.stop()  # which would also receive the ending
    worker.jobs["done"].run()

    worker.jobs["done"].die()
    worker.settle()

    assert outcome("done") == ("succeeded", "", 1, 0)


def test_retry_on_worker_lost_ends_the_killed_message_as_retried(worker, shop):
    if not hasattr(shop.echo, "retry_on_worker_lost"):
        pytest.skip("needs Celery 5.7")
    worker.deliver("killed", task=worker.task("plain", retry_on_worker_lost=True))
    worker.jobs["killed"].accept()

    worker.jobs["killed"].die()
    worker.settle()

    assert states() == ["retried", "sent"]


def test_only_a_hard_time_limit_ends_a_run_and_frees_its_process(worker):
    worker.deliver("slow", "next", task=worker.task("once"))
    worker.jobs["slow"].accept()

    worker.jobs["slow"].time_out(soft=True)
    worker.settle()
    assert named(state="running") == ["slow"]
    worker.jobs["slow"].time_out(soft=False)
    worker.settle()

    assert outcome("slow") == ("failed", "TimeLimitExceeded", 1, 0)
    assert named(state="running") == ["next"]


@pytest.mark.parametrize("cause", ["cancel", "cold shutdown"])
def test_run_that_the_worker_itself_cuts_off_is_left_to_the_sweeper(worker, monkeypatch, cause):
    worker.deliver("cut off", task=worker.task("late"))
    worker.jobs["cut off"].accept()

    if cause == "cancel":
        worker.requests["cut off"].cancel(worker.pool)
    else:
        monkeypatch.setattr(state, "should_terminate", 1)
    worker.jobs["cut off"].die()

    assert not is_renewed(worker, "cut off")
    assert outcome("cut off") == ("running", "", 1, 0)


@pytest.mark.parametrize("ending", ["revoked", "expired"])
def test_request_that_celery_drops_after_its_claim_has_not_started(worker, outbox, ending):
    outbox.send("dropped", "next")
    with worker.stalled_recorder():  # or the second receipt could start the first task
        worker.receive(2)
    worker.flush()
    assert named(state="running") == ["dropped"]

    if ending == "revoked":
        state.revoked.add("dropped")
    else:
        worker.requests["dropped"]._expires = datetime(2000, 1, 1, tzinfo=UTC)
    worker.settle()

    assert (outcome("dropped"), list(worker.jobs)) == ((ending, "", 0, 0), ["next"])


def test_second_copy_is_acknowledged_and_frees_its_process(worker, outbox):
    outbox.send("copy", "next")
    worker.flush()
    rows("copy").update(state="succeeded")

    worker.receive(2)
    worker.settle()

    assert worker.requests["copy"].acknowledged
    assert list(worker.jobs) == [each.id for each in state.reserved_requests] == ["next"]


@pytest.mark.parametrize(("ending", "is_revoked"), [("discarded", True), ("succeeded", False)])
def test_only_a_discard_is_reported_as_revoked(worker, outbox, caplog, ending, is_revoked):
    outbox.send("dropped")
    worker.flush()
    rows().update(state=ending)
    request, events = worker.next_request(), []
    request._eventer = SimpleNamespace(enabled=True, send=lambda kind, **_: events.append(kind))

    with caplog.at_level(logging.INFO):
        worker.submit(request)
        worker.settle()

    assert (events, worker.jobs) == (["task-revoked"] * is_revoked, {})
    assert ("Dropped the discarded" in caplog.text) is is_revoked
    assert ("Dropped a second copy" in caplog.text) is not is_revoked


def test_unknown_task_is_kept_for_an_operator_and_an_invalid_one_fails(worker, outbox):
    outbox.send("unknown", "invalid")
    worker.flush()

    details = {"sender": None, "exc": InvalidTaskError()}
    signals.task_unknown.send(message=worker.take(), name="shop.echo", id="unknown", **details)
    signals.task_rejected.send(message=worker.take(), **details)
    worker.settle()

    assert outcome("unknown") == ("lost", "NotRegistered", 0, 0)
    assert outcome("invalid") == ("failed", "InvalidTaskError", 0, 0)
    assert named(payload__isnull=False) == ["invalid", "unknown"]


@pytest.mark.parametrize("is_granted", [True, False])
def test_reconnect_releases_a_claim_that_has_not_reached_the_pool(worker, outbox, is_granted):
    worker.pool.num_processes = 2
    worker.deliver("running")
    worker.jobs["running"].accept()
    outbox.send("claimed", "waiting")

    with worker.stalled_recorder():
        worker.receive(2)
        if not is_granted:
            worker.reconnect()
    if is_granted:
        worker.flush()
        worker.reconnect()
    worker.settle()

    assert named(state="sent", starts=0) == ["claimed", "waiting"]
    worker.deliver("second", "third")
    assert list(worker.jobs) == named(state="running") == ["running", "second"]


def test_shutdown_releases_only_the_claims_that_the_pool_has_not_started(worker):
    worker.pool.num_processes = 3
    worker.deliver("ended", "started", "unstarted")
    worker.main._reporter.stop()  # which would also receive the ending
    worker.jobs["started"].accept()
    worker.jobs["ended"].run()

    main_process.stop(worker)

    assert set(rows().values_list("task_id", "state", "starts")) == {
        ("ended", "succeeded", 1),
        ("started", "running", 1),
        ("unstarted", "sent", 0),
    }


def test_request_that_a_reconnect_has_flushed_is_released_after_a_lease(worker, clocks):
    worker.deliver("flushed")
    worker.reconnect()
    worker.deliver("next")

    for step_s, running in ((10, "flushed"), (INSTANT_S, "next")):
        clocks.now_s += step_s
        worker.tick()
        assert named(state="running") == [running]
    assert outcome("flushed") == ("sent", "MessageReturned", 0, 0)


@pytest.mark.parametrize("fate", ["ends", "dies"])
def test_run_that_the_pool_has_forgotten_keeps_its_process_until_it_is_over(worker, fate):
    worker.deliver("forgotten")
    worker.jobs["forgotten"].accept()
    worker.reconnect()
    worker.pool._pool._cache.clear()
    worker.deliver("next")
    worker.tick()
    assert list(worker.jobs) == ["forgotten"]

    if fate == "ends":
        worker.jobs["forgotten"].run()
    else:
        worker.pool._pool._pool.clear()
    worker.settle()
    worker.tick()

    assert list(worker.jobs) == ["forgotten", "next"]
    assert not is_renewed(worker, "forgotten")


def test_timer_finds_a_grown_pool_and_a_replaced_process(worker):
    worker.deliver("first", "second", "third", "fourth")
    worker.jobs["first"].accept()

    worker.pool.num_processes = 2
    worker.tick()
    assert list(worker.jobs) == ["first", "second"]
    worker.jobs["first"]._worker_lost = True
    worker.tick()
    assert list(worker.jobs) == ["first", "second", "third"]
    worker.jobs["first"].die()
    worker.settle()
    assert list(worker.jobs) == ["first", "second", "third"]


def test_pool_that_has_shrunk_to_nothing_gets_one_task(worker):
    worker.pool.num_processes = 0

    worker.deliver("first", "second")

    assert list(worker.jobs) == ["first"]


@pytest.fixture
def blocking_pool(monkeypatch):
    monkeypatch.setattr(celery_requests, "is_fed_by_blocking_calls", lambda _: True)


def test_closing_ends_the_consumers_wait_for_a_blocking_pool(blocking_pool, worker, outbox):
    worker.deliver("running")
    outbox.send("waiting")
    consumer = threading.Thread(target=worker.submit, args=[worker.next_request()], daemon=True)
    consumer.start()
    until(lambda: worker.main.gate._requests.count(RequestState.WAITING))

    worker.main.gate.close()

    until(lambda: not consumer.is_alive())
    assert list(worker.jobs) == ["running"]
