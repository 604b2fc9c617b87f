"""`Postpone` uses no attempt, and `Reject` leaves none."""

import logging
from functools import partial

import pytest
from asgiref.sync import sync_to_async

from coordination import Postpone, Reject, lock, locked, queue
from coordination.locks.client import retry_pacing
from coordination.queues.core.types import Capability
from tests.support.databases import ALIASES
from tests.support.logged_errors import logged_errors
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(newest="rabbitmq"),
]


def decide(effects, folder, message):
    effects.add(f"{message.body} {message.attempts}")
    if message.body == "never":
        raise Reject("no such customer")
    with (folder / "calls").open("a") as calls:
        calls.write(".")
        if calls.tell() <= 3:
            raise Postpone(0.05)


async def adecide(*args):
    await sync_to_async(decide)(*args)


def run_both(made, effects, folder, kind, **options):
    q = made(max_attempts=2)
    q.publish_many(["later", "never"])
    handler = partial(adecide if kind == "async" else decide, effects, folder)
    pool = "processes" if kind == "processes" else "threads"
    (folder / "calls").touch()
    with running(q, handler, pool=pool, concurrency=1, **options):
        until(lambda: (folder / "calls").read_text() == "...." and q.stats().dead)
    dead = one(queue(f"{q.name}.dlq", using=q.store.alias))
    dead.ack()
    assert (dead.body, dead.error) == ("never", "Reject: no such customer")
    assert q.stats().held == 0


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize("kind", ["threads", "processes", "async"])
def test_postpone_and_reject(made, effects, tmp_path, kind, caplog):
    run_both(made, effects, tmp_path, kind)
    assert effects.counts() == {"later 1": 4, "never 1": 1}
    if kind != "processes":
        assert logged_errors(caplog) == ["Reject"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("kind", ["threads", "processes", "async"])
def test_atomic_handler_rolls_back_for_both(made, effects, tmp_path, kind):
    run_both(made, effects, tmp_path, kind, atomic=effects.alias)
    assert effects.counts() == {"later 1": 1}


@pytest.mark.cases(ci=1)
def test_longest_delay_is_accepted(q):
    q.publish("x")

    def postpone(message):
        raise Postpone(30 * 86_400)

    with running(q, postpone):
        until(lambda: q.stats().delayed == 1)


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.GROUPS)
def test_group_waits_for_its_postponed_message(q):
    q.publish("first", group="ann")
    q.publish("second", group="ann")
    calls = []

    def handle(message):
        calls.append(message.body)
        if len(calls) < 3:
            raise Postpone(0.05)

    with running(q, handle):
        until(lambda: len(calls) == 4)
    assert calls == ["first", "first", "first", "second"]


@pytest.mark.parametrize("using", ["redis"], indirect=True)
@pytest.mark.parametrize("is_async", [False, True])
def test_busy_lock_holds_no_thread_and_uses_no_attempt(made, is_async, monkeypatch, caplog):
    monkeypatch.setattr(retry_pacing, "RETRY_DELAY_S", (0.05, 0.05))
    q = made(max_attempts=1)
    q.publish_many(["ada", "bob"])
    done = []

    def handle(message):
        done.append(message.body)

    async def ahandle(message):
        handle(message)

    one_at_a_time = locked(q.name + "{message.body}", on_busy="retry")
    held = lock(q.name + "ada")
    held.acquire()
    with running(q, one_at_a_time(ahandle if is_async else handle), concurrency=1):
        until(lambda: done and q.stats().totals.delivered > 3)
        held.release()
        until(lambda: done == ["bob", "ada"])
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]
