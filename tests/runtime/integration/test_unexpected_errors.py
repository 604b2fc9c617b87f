"""Background threads and loops survive an error that they do not expect."""

import sys
import threading

import pytest

from coordination import queue
from coordination.django_tasks import heartbeats_and_pruning
from coordination.membership.api import Membership
from coordination.queues.client import consumer as queue_consumer
from coordination.queues.client.execution import attempt_runner
from coordination.workers import beat
from coordination.workers.heartbeats import sender as heartbeat
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus
from tests.support.databases import ALIASES
from tests.support.waiting import until
from tests.support.workers.beats import beating

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def test_task_results_are_still_renewed(fail_once, monkeypatch):
    monkeypatch.setattr(heartbeats_and_pruning, "INTERVAL_S", 0.01)
    survived = fail_once(heartbeats_and_pruning.ResultMaintainer, "step")

    with heartbeats_and_pruning.ResultMaintainer("default").running():
        assert survived.wait(30)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("stage", ["reserve", "cleanup"])
def test_consumer_handles_the_next_message(fail_once, monkeypatch, redis_queues, name, stage):
    source, handled, stop = queue(name, using=redis_queues), [], threading.Event()
    source.publish_many([1, 2])
    if stage == "reserve":
        fail_once(queue_consumer, "_GatedReservation")

    def handle(delivery):
        if stage == "cleanup" and not handled:
            fail_once(attempt_runner, "reuse_connections")
        handled.append(delivery.body)

    consumer = threading.Thread(
        target=source.run, args=[handle], kwargs={"stop": stop, "concurrency": 1}, daemon=True
    )
    consumer.start()
    try:
        until(lambda: handled == [1, 2], "both messages are handled")
    finally:
        stop.set()
        consumer.join(30)


def test_beat_goes_on_ticking(fail_once, caplog):
    survived = fail_once(beat.SharedScheduler, "_load_last_run")
    with beating(every_s=3600, name="survives") as app:
        scheduler = beat.SharedScheduler(app)

        assert scheduler.tick() == beat.RETRY_S
        scheduler.tick()
        scheduler.connection.release()

    assert survived.is_set()
    assert "ZeroDivisionError" in caplog.text


def test_failed_heartbeat_does_not_end_a_command(caplog):
    heartbeat.ProcessHeartbeat(
        "test", lambda: ProcessStatus(kind=ProcessKind.SWEEP, host="a", pid=1, up_ms=1 // 0)
    ).send()

    assert "ZeroDivisionError" in caplog.text


def test_ring_callback_that_exits_does_not_stop_the_heartbeats(name):
    ring, other, sizes = Membership(name), Membership(name), []

    def callback(current):
        sizes.append(len(current.members))
        sys.exit()

    ring.join("first")
    ring.watch(callback)
    until(lambda: sizes, "the callback is called")
    other.join("second")
    until(lambda: 2 in sizes, "the callback sees the second member")
    other.leave()
    ring.leave()
