"""Bounds the round trips and the written rows of everyday calls, with PostgreSQL as the only store.

Lower a bound when a call becomes cheaper. With CONCORD_SHOW_COSTS=1 all bounds are zero, so each
case fails and lists its counts, statements and rows.
"""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psycopg
import pytest
from django.db import connections, transaction

from coordination import counter, distributed_atomic, lock, queue
from coordination.connections.bounded_pool import BoundedPool
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.client.consumer import prepared_consumer
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.runtime import clock
from tests.support.connections.recording_proxy import RecordingProxy, announcing_rows
from tests.support.databases import WITH_LEDGERS, switch_database
from tests.support.django_tasks import task_bodies
from tests.support.transactions.block.writes import add
from tests.support.transactions.saga_runs import deliver, taken
from tests.support.waiting import until

pytestmark = WITH_LEDGERS

# fmt: off
BOUNDS = {
    # path                   round trips   rows written
    "request":              (7,            6),
    "enqueue":              (1,            5),
    "publish":              (1,            5),
    "drain":                (0.15,         6.5),  # for each task, with room for a split batch
    "task_in_idle_worker":  (5,            14),
    "counter_add":          (1,            3),
    "free_lock":            (2,            7),
    "one_database":         (3,            1),
    "two_databases":        (10,           4),
    "celery_participant":   (15,           22),
}
# fmt: on
if os.environ.get("CONCORD_SHOW_COSTS"):
    BOUNDS = dict.fromkeys(BOUNDS, (0, 0))

BOTH = ("default", "bank_a")
BACKLOG = 64
SAMPLES_MAX = 20
WORKER_IS_IDLE = """
SELECT NOT EXISTS (SELECT FROM concord_queue_message) AND EXISTS (SELECT FROM concord_queue_waiter)
"""
ALL_HAVE_ENDED = "SELECT NOT EXISTS (SELECT FROM concord_transaction WHERE ended_at IS NULL)"


class Site:
    """Has a method for each path. Only Concord's and Django's connections use the proxy."""

    def __init__(self, proxy, direct, cleanup):
        self._proxy = proxy
        self._direct = direct
        self._cleanup = cleanup
        self._has_worker = False
        self._delivering = threading.Lock()
        self._celery_worker = cleanup.enter_context(ThreadPoolExecutor(1))
        cleanup.callback(self._celery_worker.submit, connections.close_all)

    def sample(self, path):
        """Run a path once, and return its round trips."""
        self._proxy.trips.clear()
        getattr(self, path)()
        until(self._proxy.is_idle)
        return list(self._proxy.trips)

    def request(self):
        """Connect, update a row and enqueue a task, as a view does at CONN_MAX_AGE=0."""
        connections.close_all()
        with transaction.atomic():
            add("default")
            self.enqueue()

    def enqueue(self):
        task_bodies.add.enqueue()

    def publish(self):
        queue("orders").publish({"order": 1})

    def drain(self):
        self._run_tasks(BACKLOG)

    def task_in_idle_worker(self):
        self._run_tasks(1)

    def counter_add(self):
        counter("sold").add(1)

    def free_lock(self):
        with lock("order:1"):
            pass

    def one_database(self):
        with transaction.atomic():
            add("default")

    def two_databases(self):
        with transaction.atomic():
            add(*BOTH)

    def celery_participant(self):
        # The participant votes before the caller can poll, so the number of polls is fixed.
        self._proxy.before_request = self._deliver_celery_tasks
        with distributed_atomic("default") as tx:
            add("default")
            tx.enlist("test.a.add", cents=1)
        until(lambda: self._deliver_celery_tasks() or self._holds(ALL_HAVE_ENDED))

    def _deliver_celery_tasks(self):
        if self._delivering.acquire(blocking=False):  # the tasks' own requests must pass
            try:
                # The first task is published before the transaction's row is committed.
                if not self._holds(ALL_HAVE_ENDED):
                    self._celery_worker.submit(deliver, taken()).result()
            finally:
                self._delivering.release()

    def _run_tasks(self, count):
        """Count from the producer's COMMIT until the worker is idle again."""
        if not self._has_worker:
            self._cleanup.enter_context(task_worker())
            self._has_worker = True
        with transaction.atomic():
            for _ in range(count):
                self.enqueue()
            self._proxy.trips.clear()
        until(lambda: self._holds(WORKER_IS_IDLE))

    def _holds(self, condition):
        return self._direct.execute(condition).fetchone()[0]


@contextmanager
def task_worker():
    """Run tasks in one thread, in batches that do not depend on the machine's speed."""
    stop = threading.Event()
    handler = TaskHandler(ResultMaintainer("default"))
    tasks = task_backends["default"].queue("default")
    consumer = prepared_consumer(tasks, handler, ConsumerOptions(concurrency=1))
    with consumer as run, ThreadPoolExecutor(1) as pool, pytest.MonkeyPatch.context() as patch:
        now = clock.monotonic()
        patch.setattr(clock, "monotonic", lambda: now)
        running = pool.submit(run, stop)
        try:
            yield
        finally:
            stop.set()
            patch.undo()
            task_bodies.add.enqueue()  # ends the worker's wait
    running.result()


@contextmanager
def through(proxy, using):
    """Connect an alias through the proxy, with Django's default options."""
    database = connections.settings[using]
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(database, "PORT", proxy.port)
        patch.setitem(database, "OPTIONS", {"sslmode": "disable", "gssencmode": "disable"})
        patch.setitem(database, "CONN_HEALTH_CHECKS", value=False)
        patch.setitem(database, "CONN_MAX_AGE", 0)
        switch_database(using, database["NAME"])
        try:
            yield
        finally:
            switch_database(using, database["NAME"])


def connect_directly(using):
    return psycopg.connect(
        os.environ["DATABASE_URL"], dbname=connections.settings[using]["NAME"], autocommit=True
    )


@pytest.fixture
def site(settings, monkeypatch):
    # When the pool closes and reopens its second connection depends on the order of threads.
    monkeypatch.setattr(BoundedPool, "_close_surplus", lambda *_: None)
    node = settings.COORDINATION["NODE"]
    settings.COORDINATION = {
        "NODE": node,
        "ATOMIC_DATABASES": list(BOTH),
        "PARTICIPANTS": [("test.a.*", node)],
    }
    settings.TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}
    with ExitStack() as stack:
        direct = {using: stack.enter_context(connect_directly(using)) for using in BOTH}
        proxy = stack.enter_context(RecordingProxy(int(connections.settings["default"]["PORT"])))
        for using in BOTH:
            stack.enter_context(announcing_rows(direct[using]))
            stack.enter_context(through(proxy, using))
        yield Site(proxy, direct["default"], stack)


def excesses(path, trips):
    """Describe each count of these round trips that is above the path's bound."""
    calls = BACKLOG if path == "drain" else 1
    counts = {
        "round trips": len(trips) / calls,
        "rows written": sum(trip.rows.total() for trip in trips) / calls,
    }
    return [
        f"{what} grew to {count:.3g} (bound: {bound})"
        for (what, count), bound in zip(counts.items(), BOUNDS[path], strict=True)
        if count > bound
    ]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("path", BOUNDS)
def test_path_stays_within_its_round_trips_and_rows(site, path):
    samples = []
    # Some calls also connect, prepare a statement or clean up. A regression adds to every call.
    for _ in range(SAMPLES_MAX):
        samples.append(site.sample(path))
        if not excesses(path, samples[-1]):
            return

    cheapest = min(samples, key=lambda trips: sum(1 + trip.rows.total() for trip in trips))
    listing = "\n".join(f"{number:3} {trip}" for number, trip in enumerate(cheapest, start=1))
    pytest.fail(f"{path}: {', '.join(excesses(path, cheapest))}\n{listing}", pytrace=False)
