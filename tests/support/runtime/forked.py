"""`python -m tests.support.runtime.forked`: fork while every primitive is in use."""

import json
import os
import sys
import threading
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import django
from celery import Celery
from django.conf import settings
from django.db import connections

django.setup()

import coordination as concord  # noqa: E402
from coordination.exceptions import NotOwner  # noqa: E402
from coordination.locks.client.lease_renewal import lease_renewer  # noqa: E402
from coordination.membership.api import Membership  # noqa: E402
from coordination.transactions.client import group_commit  # noqa: E402
from coordination.transactions.messaging import backpressure  # noqa: E402
from coordination.transactions.participants import breakers  # noqa: E402
from tests.support.runtime.steps import WAIT_S, failures_of, lock_stores, queue_stores  # noqa: E402
from tests.support.setups.project import workout  # noqa: E402

NAME = uuid4().hex
STEPS = [workout.locks, workout.counters, workout.queues, workout.membership, workout.transactions]
app = Celery(broker=settings.COORDINATION["STORES"]["redis"]["LOCATION"])


def fork_while_a_thread_holds(mutexes):
    holding, forked = threading.Event(), threading.Event()

    def hold():
        with ExitStack() as stack:
            for mutex in mutexes:
                mutex.acquire()
                stack.callback(mutex.release)
            holding.set()
            forked.wait()

    threading.Thread(target=hold, daemon=True).start()
    holding.wait()
    pid = os.fork()
    if pid:
        forked.set()
    return pid


def backend_pid():
    with connections["default"].cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


def child(grants, members, parents_backend, parents_broker_pool):
    def holds_nothing(store):
        assert "forked" in grants[store].lost
        assert workout.raises(NotOwner, grants[store].release)
        assert concord.lock(NAME, using=store).acquire(wait=0) is None

    def has_no_message_of_the_parent(store):
        assert concord.queue(NAME, using=store).reserve() == []

    def is_no_member(store):
        assert not members.still_member()
        members.leave()

    def has_its_own_connections(store):
        assert app.pool is not parents_broker_pool
        assert parents_backend is None or backend_pid() != parents_backend

    def waits_for_no_mutex_of_the_parent(store):
        assert backpressure.worker_backlog.admits(NAME, is_retry=False)
        breakers.clear()

    failures = {}
    for store in lock_stores():
        failures |= failures_of(holds_nothing, store)
    for store in queue_stores():
        failures |= failures_of(has_no_message_of_the_parent, store)
    for step in (is_no_member, has_its_own_connections, waits_for_no_mutex_of_the_parent):
        failures |= failures_of(step, "the child")
    return failures | workout.run(STEPS)


def main():
    failures = workout.run(STEPS)
    grants = {each: concord.lock(NAME, using=each, ttl=120).acquire() for each in lock_stores()}
    messages = {}
    for store in queue_stores():
        concord.queue(NAME, using=store, visibility=120).publish("for the parent")
        (messages[store],) = concord.queue(NAME, using=store).reserve(wait=WAIT_S)
    members = Membership(NAME)
    members.join("parent")
    backend = backend_pid() if connections["default"].vendor == "postgresql" else None
    broker_pool = app.pool
    mutexes = [
        lease_renewer._thread.mutex,
        members._mutex,
        breakers._process_breakers._lock,
        group_commit._group_commit._lock,
        backpressure.worker_backlog._mutex,
    ]
    if (pid := fork_while_a_thread_holds(mutexes)) == 0:
        Path("child.json").write_text(json.dumps(child(grants, members, backend, broker_pool)))
        sys.exit()  # with its exit handlers, which must not end the parent's sessions
    assert os.waitpid(pid, 0)[1] == 0
    failures |= json.loads(Path("child.json").read_text())

    for store in lock_stores():
        failures |= failures_of(lambda store: grants[store].release(), store)
    for store in queue_stores():
        failures |= failures_of(lambda store: messages[store].ack(), store)
    assert backend is None or backend_pid() == backend
    print(json.dumps(failures))


main()
