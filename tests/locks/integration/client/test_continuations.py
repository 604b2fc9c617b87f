"""Continuations, with real Celery workers and schedulers."""

import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta
from decimal import Decimal

import pytest
from celery import current_app, signature
from django.conf import settings as django_settings
from django.utils import timezone
from pytest_django import Settings

from config.servers import Servers
from coordination import lock
from coordination.connections.celery import broker as celery_broker
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.locks import tasks
from coordination.locks.continuations import dispatch, runner
from coordination.locks.continuations.scheduler import ContinuationScheduler
from coordination.locks.continuations.tables import Continuation
from coordination.locks.core.types import LockInfo
from coordination.runtime.shutdown import background_thread
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import ALIASES
from tests.support.locks import continuation_tasks
from tests.support.stack import Stack
from tests.support.transactions import broker
from tests.support.waiting import BEFORE_EXPIRY_S, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

WORKER = (
    "-m",
    "celery",
    "--quiet",
    "--app",
    "config",
    "worker",
    "--without-gossip",
    "--without-mingle",
    "--without-heartbeat",
    "--loglevel",
    "ERROR",
    "--pool",
    "prefork",
    "--include",
    "tests.support.locks.continuation_tasks",
    "--queues",
    "bank.call,celery",
    "--concurrency",
    "1",
)


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    return f"test:{request.node.name[:60]}"


@pytest.fixture
def stack(
    process_environment: dict[str, str], servers: Servers, settings: Settings
) -> Iterator[Stack]:
    """Start one single-process worker and one scheduler."""
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    with continuation_tasks.redis() as client:
        client.delete(continuation_tasks.TOLD)
    broker.clear()
    running = Stack(servers, process_environment)
    running.run("worker", (*WORKER, "-n", "locks@%h"))
    running.start("sweep")
    try:
        yield running
    finally:
        running.stop()


def run_locked(
    name: str, who: object, *, seconds: float = 0, **options: object
) -> dict[str, object]:
    # On a busy machine, starting a scheduler can take longer than the default wait.
    told: dict[str, object] = tasks.run_locked(
        name,
        signature("test.body", (who, seconds)),
        op_id=f"{name}-{who}",
        **{"wait": 60, **options},
    )
    assert told["ok"], told
    return told


def until_told(count: int) -> list[list[str]]:
    until(
        lambda: len(continuation_tasks.logged()) >= count,
        f"{count} lines are told",
    )
    return continuation_tasks.logged()


def until_kept(count: int) -> None:
    """Wait until a scheduler has claimed the continuation's row.

    If the lock were handed over earlier, no process would confirm it and it would be requeued.
    """
    until(
        lambda: Continuation.objects.exclude(keeper="").count() == count, f"{count} places are kept"
    )


def until_polled(name: str) -> None:
    """Wait until a scheduler extends the first waiter's place, and so could confirm a handover."""
    before = until(lambda: seen(name).waiters)[0].until
    until(lambda: any(waiter.until > before for waiter in seen(name).waiters[:1]), "it is polled")


def seen(name: str) -> LockInfo:
    return lock(name).info()


def test_tasks_run_in_fifo_order(stack: Stack, name: str) -> None:
    with lock(name):
        for who in "abc":
            run_locked(name, who)
        assert len(seen(name).waiters) == 3
        until_kept(3)

    told = until_told(6)

    assert [(what, who) for what, who, _ in told] == [
        (what, who) for who in "abc" for what in ("begin", "end")
    ]
    tokens = [int(token) for _, _, token in told[::2]]
    assert tokens == sorted(set(tokens))
    until(lambda: seen(name).holders == (), "the lock is free", within_s=BEFORE_EXPIRY_S)
    assert set(Continuation.objects.values_list("state", flat=True)) == {"done"}


def test_no_worker_waits_for_the_lock(stack: Stack, name: str) -> None:
    """The only worker process runs another task in the meantime."""
    with lock(name):
        run_locked(name, "waits")
        run_locked(f"{name} other", Decimal("1.50"))
        assert until_told(2) == [*continuation_tasks.logged()]
        assert [who for _, who, _ in continuation_tasks.logged()] == ["1.50", "1.50"]
    until_told(4)


def test_a_message_delivered_twice_runs_once(stack: Stack, name: str) -> None:
    continuation = run_locked(name, "once", seconds=1)["continuation"]
    until_told(1)
    for _ in range(3):
        current_app.send_task("coordination.lock.run_granted", (continuation, 1))
    run_locked(name, "after")

    assert [line[:2] for line in until_told(4)] == [
        ["begin", "once"],
        ["end", "once"],
        ["begin", "after"],
        ["end", "after"],
    ]


def test_the_same_op_id_queues_once(stack: Stack, name: str) -> None:
    with lock(name):
        told = [run_locked(name, "once") for _ in range(2)]
        assert told[0]["continuation"] == told[1]["continuation"]
        other = tasks.run_locked(name, signature("test.body", ("x",)), op_id=f"{name}-once")
        assert (other["ok"], other["code"]) == (False, "invalid_argument")
        assert "different signature" in other["message"]
        assert len(seen(name).waiters) == 1


def test_timed_out_task_triggers_on_timeout_and_never_runs(stack: Stack, name: str) -> None:
    with lock(name):
        run_locked(name, "late", wait=1, on_timeout=signature("test.late", ("late",)))
        assert until_told(1) == [["late", "late"]]
        until(lambda: seen(name).waiters == (), "it left the queue")
    run_locked(name, "after")

    assert [line[:2] for line in until_told(3)[1:]] == [["begin", "after"], ["end", "after"]]
    assert Continuation.objects.get(state="timed_out").told


def test_task_restarts_with_a_newer_token_after_its_worker_is_killed(
    stack: Stack, name: str
) -> None:
    run_locked(name, "killed", seconds=3, ttl=2)
    until_told(1)
    for pid in children(stack.pid("worker")):
        os.kill(pid, signal.SIGKILL)
    os.kill(stack.pid("worker"), signal.SIGKILL)

    told = until_told(3)

    assert [what for what, _, _ in told] == ["begin", "begin", "end"]
    assert int(told[1][2]) > int(told[0][2])


def test_queue_position_survives_a_killed_scheduler(stack: Stack, name: str) -> None:
    # The store keeps a position for 15 seconds, and a busy machine may restart the process later.
    stop = threading.Event()
    standby = background_thread(lambda: ContinuationScheduler().run(stop), name="sweep", stop=stop)
    with ExitStack() as running:
        with lock(name):
            run_locked(name, "first")
            killed = until(kept_by, "it is kept")
            until_polled(name)
            os.kill(stack.pid("sweep"), signal.SIGKILL)
            running.enter_context(standby)
            run_locked(name, "second")
            until(lambda: kept_by() not in ("", killed), "another keeper has it")
            until_polled(name)

        assert [who for _, who, _ in until_told(4)] == ["first", "first", "second", "second"]


def test_eager_mode_runs_the_continuation_in_the_caller(name: str, settings: Settings) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    settings.CELERY_TASK_ALWAYS_EAGER = True
    with continuation_tasks.redis() as client:
        client.delete(continuation_tasks.TOLD)

    run_locked(name, "here")

    assert [line[:2] for line in continuation_tasks.logged()] == [
        ["begin", "here"],
        ["end", "here"],
    ]
    assert seen(name).holders == ()


@pytest.mark.guarantee(name="continuations")
def test_running_task_is_requeued_once_it_holds_no_lock(
    name: str, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    monkeypatch.setattr(dispatch, "send", lambda row: None)
    run_locked(name, "killed")
    Continuation.objects.update(state="running", changed_at=timezone.now() - timedelta(days=1))
    lock.force_release(name, actor="ada", reason="its worker is dead")

    stop = threading.Event()
    with background_thread(lambda: ContinuationScheduler().run(stop), name="sweep", stop=stop):
        until(Continuation.objects.filter(attempt=2).exists, within_s=BEFORE_EXPIRY_S)


@pytest.mark.guarantee(name="continuations")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(("attempt", "expected"), [(4, (5, False)), (5, (5, True))])
def test_task_whose_worker_dies_stops_after_five_attempts(
    name, settings, monkeypatch, attempt, expected
):
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    monkeypatch.setattr(dispatch, "send", lambda row: None)
    run_locked(name, "killed")
    yesterday = timezone.now() - timedelta(days=1)
    Continuation.objects.update(state="running", attempt=attempt, changed_at=yesterday)
    lock.force_release(name, actor="ada", reason="its worker is dead")

    stop = threading.Event()
    with background_thread(lambda: ContinuationScheduler().run(stop), name="sweep", stop=stop):
        row = until(Continuation.objects.exclude(state="running").first, within_s=BEFORE_EXPIRY_S)

    assert (row.attempt, row.state == "failed") == expected


def test_broker_outage_does_not_fail_a_queued_continuation(
    name: str, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    def away(_: Continuation) -> None:
        raise StoreUnavailable("Connection refused")

    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    monkeypatch.setattr(dispatch, "send", away)

    assert run_locked(name, "later")["state"] == "granted"
    assert not Continuation.objects.get().told


def test_result_is_recorded_after_a_database_outage(
    name: str, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    monkeypatch.setattr(dispatch, "send", lambda row: None)
    tasks.run_locked(name, signature("test.cut_off"), op_id=name)
    (row,) = Continuation.objects.all()

    assert runner.run(row.id, row.attempt) == "done"
    row.refresh_from_db()
    assert row.state == "done"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("task", ["test.retrying", "test.coroutine"])
def test_task_that_would_run_after_the_lock_fails(
    name: str, settings: Settings, monkeypatch: pytest.MonkeyPatch, task: str
) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    monkeypatch.setattr(dispatch, "send", lambda row: None)
    broker.clear()
    tasks.run_locked(name, signature(task), op_id=name)
    (row,) = Continuation.objects.all()

    with pytest.raises(InvalidArgument, match="run_locked"):
        runner.run(row.id, row.attempt)
    assert Continuation.objects.get().state == "failed"
    assert broker.messages("celery") == []


def test_frozen_broker_does_not_stop_the_scheduler(
    name: str, settings: Settings, monkeypatch: pytest.MonkeyPatch, own_redis: OwnRedis
) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    settings.CELERY_BROKER_URL = own_redis.url
    monkeypatch.setattr(celery_broker, "TIMEOUT_S", 600.0)
    stop, rows = threading.Event(), Continuation.objects
    own_redis.freeze()
    with background_thread(lambda: ContinuationScheduler().run(stop), name="sweep", stop=stop):
        try:
            for count in (1, 2):
                with lock(f"{name}{count}"):
                    run_locked(f"{name}{count}", count)
                    until_kept(count)
                until(lambda: not rows.exclude(state="granted").exists())
            assert not rows.filter(told=True).exists()
        finally:
            own_redis.thaw()
        until(lambda: not rows.filter(told=False).exists())
    celery_broker.broker_of(current_app).close()


def test_lock_is_released_when_the_task_fails(stack: Stack, name: str) -> None:
    tasks.run_locked(name, signature("test.failing"), op_id=f"{name}-failing")
    until_told(1)
    run_locked(name, "after")

    until_told(3)
    failed = Continuation.objects.get(state="failed")
    assert failed.error == "ValueError: as planned"


def test_then_task_gets_the_token_and_must_release(stack: Stack, name: str) -> None:
    told = tasks.acquire(name, op_id=name, then=signature("test.body", ("then",)), ttl=60)
    assert told["ok"], told

    (_, _, token), *_ = until_told(2)

    (holder,) = seen(name).holders
    assert holder.token == int(token)
    assert tasks.release(name, grant=holder.id)["ok"]
    assert seen(name).holders == ()


def kept_by() -> str:
    return Continuation.objects.earliest("created_at").keeper


def children(pid: int) -> list[int]:
    with open(f"/proc/{pid}/task/{pid}/children", encoding="ascii") as listed:  # noqa: PTH123
        return [int(child) for child in listed.read().split()]


def test_redelivered_task_is_not_skipped_by_its_dead_attempt(stack: Stack, name: str) -> None:
    continuation_tasks.crashing.apply_async((name,), queue="celery")

    assert until_told(2) == [["crashed"], ["done"]]


def test_second_delivery_of_a_live_task_is_skipped(stack: Stack, name: str) -> None:
    task = continuation_tasks.lasting
    with ThreadPoolExecutor(1) as threads, continuation_tasks.redis() as client:
        threads.submit(task.apply, (name,), task_id=name)
        until_told(1)
        task.apply_async((name,), task_id=name, queue="celery")
        assert until_told(2) == [["began"], ["returned", "None"]]
        client.set(continuation_tasks.GO, 1)


def test_task_is_retried_until_its_busy_lock_is_free(stack: Stack, name: str) -> None:
    """A busy lock does not count against the task's `max_retries`, which is 3 by default."""
    with lock(name):
        continuation_tasks.patient.apply_async((name,), retries=3, queue="celery")
        # The same worker process also runs the tasks that were queued later.
        run_locked(f"{name}:other", "after")
        until_told(2)

    assert until_told(3)[2] == ["had", name, "0"]
