"""A worker's main process inside the test, whose event loop, pool and clock the test advances.

The outbox, its threads, Celery's requests and tracer, and the stores are real. Only the consumer
and the pool are stand-ins, so that a test can stop between any two of their steps.
"""

import threading
import time
from contextlib import contextmanager, suppress
from functools import partial
from types import SimpleNamespace

import pytest
from billiard.einfo import ExceptionInfo
from celery.exceptions import TaskRevokedError, WorkerLostError
from celery.worker import state
from celery.worker.request import Request
from kombu import Consumer
from kombu.asynchronous import Hub

from coordination import once
from coordination.celery_outbox import relay
from coordination.celery_outbox.worker import (
    busy_time,
    gate,
    leases,
    main_process,
    recorder,
    reporter,
    requests,
)
from coordination.connections import database_waits
from tests.support.waiting import DEADLINE_S, until

RENEW_S = 3
CHILD_PID = 1
_OPTIONS = {
    "plain": {},
    "late": {"acks_late": True},
    "requeued": {"acks_late": True, "reject_on_worker_lost": True},
    "once": {},
}


class PoolJob:
    """A request in the pool. Its methods report to the worker as the prefork pool does."""

    def __init__(self, app, target, args, callbacks):
        self._job = callbacks["correlation_id"]
        self._worker_lost = None
        self._call = lambda: target(*args[:2], dict(args[2]), *args[3:], app=app)
        self._callbacks = callbacks

    def accept(self):
        self._callbacks["accept_callback"](CHILD_PID, time.monotonic())

    def run(self):
        """Run the task, but keep its result from the worker."""
        self.accept()
        return self._call()

    def finish(self):
        self._callbacks["callback"](self.run())

    def die(self):
        try:
            raise WorkerLostError
        except WorkerLostError:
            self._callbacks["error_callback"](ExceptionInfo())

    def time_out(self, *, soft):
        self._callbacks["timeout_callback"](soft, 1)

    def terminate(self, _signal):
        """Do nothing: the test calls `die`."""


class SteppedPool:
    """Keeps the last job of each task id in `jobs`."""

    is_green = False

    def __init__(self, app):
        self.num_processes = 1
        self.jobs = {}
        self._app = app
        self._pool = SimpleNamespace(_cache={}, _pool=[SimpleNamespace(pid=CHILD_PID)])

    def apply_async(self, target, args, **callbacks):
        job = PoolJob(self._app, target, args, callbacks)
        self.jobs[job._job] = self._pool._cache[job._job] = job
        return job

    def terminate_job(self, _pid, _signal):
        """Do nothing: the test calls `PoolJob.die`."""


class SteppedWorker:
    """Serves the queue of a `StoppedOutbox`, with one process unless the test adds more."""

    def __init__(self, outbox, connection):
        self._outbox = outbox
        self.app = self._app = app = outbox.shop.app
        self.hostname = "stepped"
        self._queue = app.amqp.queues[outbox.shop.queue](connection.default_channel)
        self._soon = []
        self.pool = SteppedPool(app)
        self.jobs = self.pool.jobs
        self.requests = {}
        self.consumer = SimpleNamespace(
            app=app,
            hub=Hub(),
            pool=self.pool,
            timer=SimpleNamespace(call_repeatedly=self._set_timer),
            call_soon=lambda *call: self._soon.append(partial(*call)),
            task_consumer=Consumer(connection.default_channel, [self._queue]),
            task_buckets={},
            cancel_task_queue=lambda _: None,
            _schedule_bucket_request=lambda _: None,
            qos=None,
            initial_prefetch_count=4,
            restart_count=0,
            on_connection_error_after_connected=None,
        )
        self.main = main_process.start(self)
        relay.current()._pid = None  # so that tasks use the sockets, as a forked child does
        self.main.connect(self.consumer, self._start)
        self.recorder = self.main.recorder_of("default")
        self.settle()

    def task(self, kind, function=lambda _: None, **options):
        """Declare a task of a kind in `_OPTIONS`."""

        def run(*args):
            return function(*args)

        body = once(run) if kind == "once" else run
        task = self._outbox.shop.task(body, name=f"shop.{kind}", **_OPTIONS[kind], **options)
        requests.repeat_once_tasks(self._app)
        return task

    def take(self):
        """Return the queue's next message, unacknowledged."""
        return until(self._queue.get)

    def next_request(self):
        """Receive the next message, which is not due until `submit`."""
        message = self.take()
        request = Request(
            message,
            app=self._app,
            on_ack=message.ack_log_error,
            on_reject=message.reject_log_error,
            connection_errors=(),
        )
        self.requests[request.id] = request
        self.main.receive(request)
        return request

    def submit(self, request):
        state.task_reserved(request)
        self.main.submit(request)

    def receive(self, count=1):
        """Pass the next messages to the gate, and do not wait for their claims."""
        for _ in range(count):
            self.submit(self.next_request())

    def deliver(self, *names, **options):
        """Send and receive these tasks, and pass as many to the pool as it has room for."""
        self._outbox.send(*names, **options)
        self.flush()
        self.receive(len(names))
        self.settle()

    def flush(self):
        """Wait until the recorders have saved all that they were given. The loop stands still."""
        self.main._receive_endings()
        # The relay serves statements in order, so its earlier ones have now reached a recorder.
        relay.sql_for("default").value("SELECT 1")
        for each in list(self.main._recorders.values()):
            for _ in range(2):  # the first may join a round that has already begun
                is_done = threading.Event()
                each.change_soon(is_done.set)
                assert is_done.wait(DEADLINE_S)

    def run_loop(self):
        """Do the loop's pending work, and return whether it had any."""
        hub = self.consumer.hub
        events = hub.poller.poll(0) or []
        for descriptor, _ in events:
            callback, args = hub.readers[descriptor]
            callback(*args)
        while self._soon:
            self._soon.pop(0)()
        return bool(events)

    def settle(self):
        """Let the recorders and the loop work until neither has anything left."""
        self.flush()
        while self.run_loop():
            self.flush()

    def tick(self):
        """Fire the gate's timer."""
        self._on_timer()
        self.settle()

    def renew(self):
        """Let the time between two renewals pass, and wait for the next one."""
        self.settle()
        self._outbox.clocks.advance_database(RENEW_S * 1_000_000)
        self._outbox.clocks.now_s += RENEW_S
        self.flush()

    def stop(self):
        main_process.stop(self)

    def reconnect(self):
        self.main.gate.close()
        self.consumer.restart_count += 1
        self.main.connect(self.consumer, self._start)

    @contextmanager
    def stalled_recorder(self):
        """Keep the recorder's thread busy, as a slow statement does."""
        has_begun, may_end = threading.Event(), threading.Event()

        def stand_still():
            has_begun.set()
            may_end.wait()

        self.recorder.change_soon(stand_still)
        try:
            assert has_begun.wait(DEADLINE_S)
            yield
        finally:
            may_end.set()

    def wait_for_reporter(self):
        """Wait until the reporter has done a whole round."""
        for _ in range(2):
            self.main._reporter._polled_at = 0
            until(lambda: self.main._reporter._polled_at)

    def _set_timer(self, _interval_s, function):
        self._on_timer = function
        return SimpleNamespace(cancel=lambda: None)

    def _start(self, request):
        with suppress(TaskRevokedError):
            request.execute_using_pool(self.pool)


def _clear_celerys_lists():
    for each in (state.requests, state.reserved_requests, state.active_requests, state.revoked):
        each.clear()


@pytest.fixture
def worker(outbox, clocks, as_in_production, monkeypatch):
    for module in (busy_time, gate, leases, recorder, reporter):
        monkeypatch.setattr(module, "clock", clocks)
    monkeypatch.setattr(database_waits, "PAUSE_S", 0.01)
    monkeypatch.setattr(reporter, "POLL_S", 1 / 64)
    for module, name in (
        (main_process, "FIRST_CONTACT_S"),
        (recorder, "STOP_S"),
        (relay, "WAIT_S"),
        (reporter, "TIMEOUT_S"),
    ):
        monkeypatch.setattr(module, name, DEADLINE_S)
    _clear_celerys_lists()
    with outbox.shop.app.connection_for_read() as connection:
        try:
            stepped = SteppedWorker(outbox, connection)
            yield stepped
        finally:
            for started in list(main_process._outboxes):
                main_process.stop(started)
            _clear_celerys_lists()
        stepped.consumer.hub.close()
