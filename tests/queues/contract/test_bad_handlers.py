"""A handler that hangs, holds the GIL or crashes harms only its own message."""

import asyncio
import ctypes
import os
import signal
import subprocess
import threading
from contextlib import contextmanager, suppress

import psutil
import pytest
from django.db import Error, connections, transaction

from coordination import queue
from coordination.exceptions import HandlerTimeout
from coordination.queues.client.execution import workers
from coordination.security import failures
from tests.support.databases import ALIASES
from tests.support.process_trees import assert_all_exit
from tests.support.queues import agents
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, one
from tests.support.queues.stores import SQLITE
from tests.support.waiting import hold_gil, pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

on_redis = pytest.mark.parametrize("using", ["redis"], indirect=True)
# The inbox is in PostgreSQL, except for a queue in SQLite. Each ends a transaction in its own way.
on_each_inbox = pytest.mark.parametrize("using", ["redis", SQLITE], indirect=True)


def dead_letter(q):
    return one(queue(f"{q.name}.dlq", using=q.store.alias))


def traceback_of(q, message_id):
    (failure,) = failures.recent("message", f"{q.store.alias} {message_id}")
    return failure.detail["traceback"]


@pytest.fixture
def in_processes(tmp_path):
    """Run `handler(message, log)` in the children of a consumer, which must then stop cleanly."""

    @contextmanager
    def start(q, handler, **options):
        def work(log):
            q.run(lambda message: handler(message, log), pool="processes", **options)

        connections.close_all()
        agent = agents.start(tmp_path / "log", work)
        try:
            yield agent
            agent.send(signal.SIGTERM)
            assert agent.wait() == 0
        finally:
            agent.kill()

    return start


@pytest.mark.cases(ci=1, of="using")
def test_handler_that_holds_the_gil_keeps_its_lease(made, in_processes):
    q = made(visibility=3)
    q.publish("x")

    def handle(message, log):
        hold_gil(5)
        log.line("done", message.attempts)

    with in_processes(q, handle, concurrency=2) as agent:
        until(lambda: agent.logged("done"))
    assert (agent.logged("done"), q.reserve()) == (["1"], [])


@pytest.mark.parametrize(
    ("crash", "words"),
    [
        (lambda: ctypes.string_at(0), "killed by signal 11"),
        (lambda: os._exit(3), "status 3"),
    ],
    ids=["segfault", "exit"],
)
@on_redis
def test_crash_costs_no_other_message_an_attempt(made, in_processes, crash, words):
    q = made(max_attempts=2)
    q.publish_many(range(40))

    def handle(message, log):
        if message.body == 20:
            crash()
        log.line("done", message.attempts)

    with in_processes(q, handle) as agent:
        dead = dead_letter(q)
        until(lambda: len(agent.logged("done")) == 39)
    assert (dead.body, agent.logged("done")) == (20, ["1"] * 39)
    assert dead.error.startswith("HandlerCrashed")
    assert words in dead.error


@pytest.mark.cases(ci=1)
@on_each_inbox
def test_timeout_kills_the_child_and_its_subprocess(made, in_processes, effects):
    q = made(max_attempts=1)
    slow = q.publish("slow")
    q.publish("next")

    def hang(message, log):
        effects.add(message.body)
        if message.body == "slow":
            sleeper = subprocess.Popen(["sleep", "600"])
            log.line("pid", sleeper.pid)
            sleeper.wait()

    with in_processes(q, hang, concurrency=1, timeout=5, atomic=effects.alias) as agent:
        (pid,) = until(lambda: agent.logged("pid"))
        # On SQLite, the handler blocks every call to the queue until it is killed.
        until(lambda: is_zombie(int(pid)))
        assert dead_letter(q).error.startswith("HandlerTimeout")
        assert until(effects.counts) == {"next": 1}
    assert "in hang" in traceback_of(q, slow)


def is_zombie(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@on_redis
def test_child_settles_through_its_parent(made, in_processes):
    q = made()
    q.publish_many(["ack", "reject"])

    def handle(message, log):
        getattr(message, message.body)()
        log.line("settled", message.body)
        os._exit(1)

    with in_processes(q, handle) as agent:
        until(lambda: len(agent.logged("settled")) == 2)
    assert (dead_letter(q).body, q.reserve(), q.stats().in_flight) == ("reject", [], 0)


@pytest.mark.cases(ci=1, of="using")
def test_children_end_with_their_parent_and_are_replaced_while_idle(q, tmp_path):
    def work(log):
        def handle(message):
            log.line("pid", f"{os.getpid()} {message.attempts}")
            pass_time(message.body)

        q.run(handle, pool="processes", concurrency=1)

    connections.close_all()
    agent = agents.start(tmp_path / "log", work)
    try:
        q.publish(0)
        first = int(until(lambda: agent.logged("pid"))[0].split()[0])
        until(lambda: q.stats().held == 0)
        pass_time(0.5)  # on RabbitMQ, `stats` does not show another process's messages
        os.kill(first, signal.SIGKILL)
        until(lambda: is_zombie(first))
        q.publish(600)
        until(lambda: len(agent.logged("pid")) == 2)
        assert agent.logged("pid")[1].endswith(" 1")
        descendants = psutil.Process(agent.pid).children(recursive=True)
    finally:
        agent.kill()
    assert_all_exit(descendants)


@on_redis
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_hanging_handler_times_out_and_the_next_message_starts(made, in_processes, pool):
    q = made(max_attempts=1)
    q.publish_many(["a", "b"])
    go_on = threading.Event()
    start = running if pool == "threads" else in_processes
    try:
        with start(q, lambda *_: go_on.wait(10 * DEADLINE_S), concurrency=1, timeout=0.1):
            assert dead_letter(q).error.startswith("HandlerTimeout")
            assert dead_letter(q).error.startswith("HandlerTimeout")
    finally:
        go_on.set()


@pytest.mark.cases(ci=1, of="using")
def test_timeout_in_a_thread_fails_the_attempt_and_frees_its_slot(made):
    q = made(max_attempts=1)
    slow, _ = q.publish_many(["slow", "next"])
    go_on, done = threading.Event(), []

    def hang(message):
        if message.body == "slow":
            go_on.wait(10 * DEADLINE_S)
        done.append(message.body)

    try:
        with running(q, hang, concurrency=1, timeout=3):
            assert dead_letter(q).error.startswith("HandlerTimeout")
            assert until(lambda: done) == ["next"]
    finally:
        go_on.set()
    assert "in hang" in traceback_of(q, slow)


@pytest.mark.cases(ci=1)
@on_each_inbox
def test_thread_that_has_timed_out_commits_nothing_and_blocks_no_writer(made, effects):
    q = made(max_attempts=1)
    q.publish_many(["slow", "next"])
    go_on, threads = threading.Event(), []

    def handle(message):
        effects.add(message.body)
        threads.append(threading.current_thread())
        if message.body == "slow":
            go_on.wait(10 * DEADLINE_S)
            with suppress(Error):  # so that the handler returns, and could commit
                effects.add("late")

    with running(q, handle, concurrency=1, timeout=3, atomic=effects.alias):
        try:
            until(effects.counts)
            assert dead_letter(q).error.startswith("HandlerTimeout")
        finally:
            go_on.set()
    threads[0].join(DEADLINE_S)
    assert effects.counts() == {"next": 1}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_wait_for_the_database_does_not_count_toward_the_timeout(made, pool, tmp_path):
    q = made(max_attempts=1)
    q.publish("x")

    def work(log):
        until((tmp_path / "locked").exists)
        q.run(lambda message: log.line("done", message.attempts), atomic=True, timeout=2, pool=pool)

    def is_waiting(cursor):
        cursor.execute(
            "SELECT FROM pg_locks WHERE relation = 'concord_inbox'::regclass AND NOT granted"
        )
        return cursor.rowcount

    connections.close_all()
    agent = agents.start(tmp_path / "log", work)
    try:
        with transaction.atomic(), connections["default"].cursor() as cursor:
            cursor.execute("LOCK concord_inbox")
            (tmp_path / "locked").touch()
            until(lambda: is_waiting(cursor))
            pass_time(3)
        until(lambda: agent.logged("done") or q.stats().dead)
        agent.send(signal.SIGTERM)
        assert agent.wait() == 0
    finally:
        agent.kill()
    assert (agent.logged("done"), q.stats().dead) == (["1"], 0)


@pytest.mark.parametrize("using", [SQLITE], indirect=True)
def test_atomic_handler_that_blocks_lease_renewal_costs_no_attempt(made, effects):
    q = made(visibility=1, max_attempts=1)
    q.publish_many(range(3))

    def slow(message):
        effects.add(message.body)
        pass_time(1.5)

    with running(q, slow, atomic=effects.alias):
        until(lambda: len(effects.counts()) == 3)
    assert (q.stats().totals.acked, q.stats().dead) == (3, 0)


@pytest.mark.cases(ci=1, of="using")
def test_timeout_cancels_an_async_handler(made):
    q = made(max_attempts=1)
    q.publish("x")
    cancelled = threading.Event()

    async def hang(message):
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    with running(q, hang, timeout=3):
        assert dead_letter(q).error.startswith("HandlerTimeout")
        assert cancelled.wait(DEADLINE_S)


@pytest.mark.cases(ci=1, of="using")
def test_consumer_ends_when_too_many_threads_are_stuck(q, monkeypatch):
    monkeypatch.setattr(workers, "STUCK_THREADS_MAX", 1)
    q.publish_many(range(5))
    go_on = threading.Event()
    try:
        with pytest.raises(HandlerTimeout, match='pool="processes"'):
            q.run(lambda _: go_on.wait(), concurrency=1, timeout=0.1, stop=threading.Event())
    finally:
        go_on.set()


def make_suspects(q, *bodies):
    """Publish messages, and let one lease of each expire."""
    q.publish_many(bodies)
    held = []
    while len(held) < len(bodies):
        held += q.reserve(len(bodies), wait=DEADLINE_S)
    pass_time(q.declared.visibility_ms / 1000 + 0.1)


@pytest.mark.cases(ci=1)
def test_idle_threads_work_while_a_suspect_runs_and_another_waits(made):
    q = made(visibility=3, max_attempts=9)
    make_suspects(q, "long 1", "long 2")
    go_on, begun = threading.Event(), []

    def handle(message):
        begun.append((message.body, message.attempts))
        if message.suspect:
            assert go_on.wait(3 * DEADLINE_S)

    with running(q, handle):
        try:
            until(lambda: begun)
            q.publish_many(range(10))
            until(lambda: len(begun) >= 11, within_s=DEADLINE_S)
            assert [body for body, _ in begun if isinstance(body, str)] == [begun[0][0]]
        finally:
            go_on.set()
        until(lambda: len(begun) == 12)
    assert begun[-1][1] == 2


@pytest.mark.cases(ci=1, of="using")
def test_suspect_uses_up_no_attempts_in_another_queue_of_the_process(made, using, tmp_path):
    poisoned = made(visibility=4, max_attempts=3)
    healthy = queue(f"{poisoned.name}:healthy", using=using, visibility=4, max_attempts=2)
    healthy.publish_many(range(3))

    def work(log):
        def slow(message):
            log.line("begun", message.body)
            pass_time(1.5)
            log.line("done", message.body)

        threading.Thread(target=healthy.run, args=(slow,), daemon=True).start()
        poisoned.run(lambda _: os.kill(os.getpid(), signal.SIGKILL))

    connections.close_all()
    agent = agents.start(tmp_path / "log", work)
    try:
        until(lambda: len(agent.logged("begun")) == 3)
        poisoned.publish("poison")
        for _ in range(3):
            assert agent.wait() == -signal.SIGKILL
            connections.close_all()
            agent = agents.start(tmp_path / "log", work)
        assert dead_letter(poisoned).body == "poison"
        until(lambda: len(set(agent.logged("done"))) == 3 or healthy.stats().dead)
    finally:
        agent.kill()
    assert healthy.stats().dead == 0


@pytest.mark.cases(ci=1, of="using")
def test_last_attempts_and_a_suspect_do_not_wait_for_each_other(made, using):
    retried = made(visibility=3, max_attempts=3)
    single = queue(f"{retried.name}:single", using=using, max_attempts=1)
    make_suspects(retried, "suspect")
    go_on, begun = threading.Event(), []

    def handle(message):
        begun.append(message.body)
        if message.body in ("long", "suspect"):
            assert go_on.wait(3 * DEADLINE_S)

    with running(single, handle):
        single.publish("long")
        until(lambda: begun)
        with running(retried, handle):
            try:
                until(lambda: "suspect" in begun, within_s=DEADLINE_S)
                single.publish_many(range(10))
                until(lambda: len(begun) == 12, within_s=DEADLINE_S)
            finally:
                go_on.set()


@pytest.mark.cases(ci=1, of="using")
def test_suspects_run_side_by_side_in_child_processes(made, tmp_path):
    q = made(visibility=3, max_attempts=3)
    make_suspects(q, 1, 2, 3)

    def work(log):
        def handle(message):
            log.line("begun", message.suspect)
            pass_time(600)

        q.run(handle, pool="processes")

    connections.close_all()
    agent = agents.start(tmp_path / "log", work)
    try:
        until(lambda: len(agent.logged("begun")) == 3, within_s=DEADLINE_S)
    finally:
        agent.kill()
    assert {str(line) for line in agent.logged("begun")} == {"True"}
