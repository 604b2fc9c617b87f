"""`python -m tests.support.runtime.under_gevent early|late`: use Concord from greenlets.

`late` patches after Concord was used, and while it holds a lock and a membership.
"""

import sys

from gevent import monkey

if sys.argv[1] == "early":
    monkey.patch_all()

import json
import os
import threading
from contextlib import suppress
from unittest import TestCase
from uuid import uuid4

import django
import gevent
from django.db import connection, connections, transaction

django.setup()

import coordination as concord  # noqa: E402
from coordination import runtime  # noqa: E402
from coordination.exceptions import Deadlock, InvalidArgument  # noqa: E402
from coordination.locks.client.lease_renewal import lease_renewer  # noqa: E402
from coordination.membership.api import Membership  # noqa: E402
from tests.support.runtime.steps import WAIT_S, failures_of, lock_stores  # noqa: E402
from tests.support.setups.project import workout  # noqa: E402
from tests.support.setups.project.shop.models import Entry  # noqa: E402
from tests.support.waiting import until  # noqa: E402

TTL_S = 4


def spawn(function, *args):
    def run():
        try:
            return function(*args)
        finally:
            connections.close_all()

    return gevent.spawn(run)


def contention_is_no_deadlock_and_the_lease_is_renewed(store):
    name = uuid4().hex
    with concord.lock(name, using=store, ttl=TTL_S) as grant:
        waiter = spawn(lambda: concord.lock(name, using=store).acquire(wait=WAIT_S).release())
        # Longer than the lease, and than the deadlock detector needs.
        waiter.join(TTL_S + 1)
        assert not waiter.ready(), waiter.exception
        grant.ensure_held()
    waiter.get(timeout=WAIT_S)


def a_real_deadlock_is_detected(store):
    names, both_hold = [uuid4().hex, uuid4().hex], threading.Barrier(2)

    def cross(first, second):
        with suppress(Deadlock), concord.lock(first, using=store):
            both_hold.wait(WAIT_S)
            with concord.lock(second, using=store, wait=WAIT_S):
                return "done"
        return "victim"

    greenlets = [spawn(cross, *names), spawn(cross, *reversed(names))]
    assert sorted(each.get() for each in greenlets) == ["done", "victim"]


def a_lock_kept_until_the_commit_is_not_shared(store):
    name = uuid4().hex

    def enter():
        with suppress(concord.exceptions.LockTimeout), concord.lock(name, using=store, wait=0):
            return "entered"
        return "busy"

    with transaction.atomic():
        with concord.lock(name, using=store):
            pass
        assert spawn(enter).get() == "busy"
        assert enter() == "entered"


def waiting_for_the_database_lets_the_holder_commit(store):
    counter = concord.counter(uuid4().hex, using=store)
    with transaction.atomic():
        counter.add(1)
        second = spawn(counter.add, 1)
        second.join(0.5)
        assert not second.ready(), second.exception
    assert second.get(timeout=WAIT_S) == 2


def waiting_for_a_row_lets_the_holder_commit(store):
    rows = Entry.objects.filter(pk=Entry.objects.create(note="row").pk)
    with transaction.atomic():
        rows.update(note="first")
        second = spawn(lambda: rows.update(note="second"))
        second.join(0.5)
    assert second.get(timeout=WAIT_S) == 1


def the_parents_greenlets_end_in_a_child(store):
    """An inherited kazoo greenlet would reconnect with the parent's session and disconnect the
    parent.
    """
    name = uuid4().hex
    with concord.lock(name, using=store) as grant:
        concord_greenlets = list(runtime.threads._threads.greenlets.values())
        assert concord_greenlets
        # A greenlet that was woken just before the fork is the first to run in the child.
        lease_renewer._thread._pause()
        if (pid := os.fork()) == 0:
            try:
                assert concord.lock(name, using=store).acquire(wait=0.2) is None
                until(lambda: all(each.dead for each in concord_greenlets))
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
        grant.renew()


def a_handler_times_out_and_the_next_commits(store):
    jobs, stop = concord.queue(uuid4().hex, using=store, max_attempts=1), threading.Event()
    jobs.publish_many(["slow", "next"])
    entries = Entry.objects.filter(note__startswith=jobs.name)

    def handle(message):
        Entry.objects.create(note=f"{jobs.name} {message.body}")
        if message.body == "slow":
            stop.wait()

    options = {"concurrency": 1, "atomic": True, "timeout": 3, "stop": stop}
    assert workout.raises(InvalidArgument, jobs.run, handle, pool="processes", **options)
    with TestCase().assertLogs("coordination", "WARNING") as logs:
        consumer = spawn(lambda: jobs.run(handle, **options))
        try:
            until(entries.exists)
        finally:
            stop.set()
        consumer.get(timeout=WAIT_S)
    assert "in handle\n" in "".join(logs.output), logs.output
    assert ([each.note for each in entries], jobs.stats().dead) == ([f"{jobs.name} next"], 1)


def main():
    failures = {}
    if sys.argv[1] == "late":
        failures |= workout.run([workout.locks, workout.counters, workout.queues])
    early_grant = concord.lock(uuid4().hex, ttl=2 * TTL_S).acquire()
    members = Membership(uuid4().hex)
    members.join("early")
    monkey.patch_all()
    first_expiry = early_grant.expires_at

    def leases_from_before_the_patch_are_renewed(store):
        until(lambda: early_grant.expires_at > first_expiry)
        assert members.still_member()
        early_grant.release()

    def every_primitive_works(store):
        workout_failures = workout.run(with_asyncio=False)
        assert not workout_failures, "\n".join(workout_failures.values())

    at_once = [
        *((contention_is_no_deadlock_and_the_lease_is_renewed, each) for each in lock_stores()),
        *((a_real_deadlock_is_detected, each) for each in lock_stores()),
    ]
    in_turn = [
        (a_lock_kept_until_the_commit_is_not_shared, "redis"),
        (waiting_for_the_database_lets_the_holder_commit, "database"),
        (leases_from_before_the_patch_are_renewed, "redis"),
        (every_primitive_works, "all stores"),
        (a_handler_times_out_and_the_next_commits, "database"),
        *((the_parents_greenlets_end_in_a_child, each) for each in lock_stores()),
    ]
    if connection.vendor == "postgresql":
        in_turn.append((waiting_for_a_row_lets_the_holder_commit, "database"))
    for greenlet in [spawn(failures_of, *each) for each in at_once]:
        failures |= greenlet.get()
    for each in in_turn:
        failures |= spawn(failures_of, *each).get()
    print(json.dumps(failures))


main()
