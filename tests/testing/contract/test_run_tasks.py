"""`run_tasks()` finishes a test's tasks as a worker would, inside and outside a `TestCase`."""

import asyncio
from contextlib import ExitStack, suppress
from datetime import timedelta
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, connection, transaction
from django.db.transaction import TransactionManagementError
from django.test import TestCase, override_settings
from django.utils import timezone

from coordination import InvalidArgument, Postpone, Reject, lock
from coordination.django_tasks import (
    TaskCancelled,
    TaskExpired,
    cancel,
    enqueue_many,
    get_progress,
    report_progress,
    run_now,
    stop,
)
from coordination.django_tasks.framework import task_backends
from coordination.exceptions import HandlerTimeout
from coordination.testing import ConcordTestMixin
from coordination.testing.queue_sandbox import sandbox
from tests.support.databases import ALIASES
from tests.support.django_tasks import long_tasks, policy_tasks
from tests.support.django_tasks.task_queues import summary
from tests.support.testing.case_transactions import as_test_case
from tests.support.testing.late_broker import redeliver_late
from tests.support.testing.sandbox_tasks import ascripted, runs, scripted, scripts
from tests.support.transactions.block.writes import add, list_databases
from tests.support.transactions.ledger import amount

pytestmark = pytest.mark.django_db(databases="__all__", transaction=True)

TEST_CASE = "postgresql-TestCase"
POSTGRESQL = [TEST_CASE, "postgresql"]
WITH_DELAYS = [*POSTGRESQL, "redis-TestCase", "sqlite"]
EVERY_STORE = [*WITH_DELAYS, "rabbitmq-TestCase"]
on = partial(pytest.mark.parametrize, "concord", indirect=True)


def backend(**options):
    defaults = {"USING": "database", "MAX_ATTEMPTS": 3, "BACKOFF": 60}
    path = "coordination.django_tasks.QueueBackend"
    return {"BACKEND": path, "QUEUES": [], "OPTIONS": defaults | options}


@pytest.fixture
def concord(request, settings, ledgers):
    store, _, test_class = request.param.partition("-")
    using = request.getfixturevalue(f"{store}_queues")
    settings.TASKS = {"default": backend(USING=using)}
    runs.clear()
    with ExitStack() as stack:
        if test_class:
            stack.enter_context(as_test_case(*ALIASES))
        yield stack.enter_context(sandbox())


def enqueue(name, *script, task=scripted, hours=0, **options):
    scripts[name] = list(script)
    if hours:
        options["run_after"] = timezone.now() + timedelta(hours=hours)
    return task.using(**options).enqueue(name)


def fail():
    raise KeyError


def postpone():
    raise Postpone(600)


def reject():
    raise Reject("no such customer")


def created():
    return Group.objects.filter(name="staff").count()


def create():
    Group.objects.create(name="staff")


@pytest.mark.cases(ci=1)
@on(EVERY_STORE)
def test_each_task_runs_to_its_end(concord):
    enqueued = [
        enqueue("retried", fail),
        enqueue("postponed", *[postpone] * 4),
        enqueue("failed", fail, fail, fail),
        enqueue("rejected", reject),
        enqueue("async", postpone, fail, create, task=ascripted),
    ]

    results = concord.run_tasks()

    assert [result.id for result in results] == [result.id for result in enqueued]
    assert results[0].return_value == "retried"
    assert [summary(result) for result in enqueued] == [
        ["SUCCESSFUL", 2, KeyError],
        ["SUCCESSFUL", 1],
        ["FAILED", 3, KeyError, KeyError, KeyError],
        ["FAILED", 1, Reject],
        ["SUCCESSFUL", 2, KeyError],
    ]
    assert created() == 1
    assert task_backends["default"].queue("default").stats().dead == 2
    assert concord.run_tasks() == []


@pytest.mark.cases(ci=1)
@on(EVERY_STORE)
def test_final_steps_and_failure_handlers_run_too(concord, declare, after):
    task = declare(on_failure=after.report, unique="{value}")
    task.enqueue(value=0)
    calls = [("return", 0), ("raise", 1), ("return", 2), ("return", 3)]
    _, failed, cancelled, _ = enqueue_many(task, calls, then=after.finish)
    assert cancel(cancelled.id)

    *_, report, finish = concord.run_tasks()

    assert (report.kwargs, report.return_value) == ({"result_id": failed.id}, "FAILED")
    assert finish.return_value == [2, 2]
    assert concord.run_tasks() == []


@on(EVERY_STORE)
def test_task_expires_by_the_tests_clock(concord, declare, after, monkeypatch):
    task = declare(on_failure=after.report, expires=600)
    (late,) = enqueue_many(task, [()], then=after.finish)
    later = timezone.now() + timedelta(seconds=601)
    monkeypatch.setattr(timezone, "now", lambda: later)

    assert [result.return_value for result in concord.run_tasks()] == ["FAILED", [0, 1]]
    assert summary(late) == ["FAILED", 0, TaskExpired]


@on(WITH_DELAYS)
def test_run_now_moves_a_task_ahead_of_earlier_delays(concord):
    by_task = enqueue("by task", hours=4)
    by_test = enqueue("by test", hours=3)
    last = enqueue("last", hours=2)
    caller = enqueue("caller", lambda: run_now(by_task.id), hours=1)

    assert run_now(by_test.id)

    order = [result.id for result in concord.run_tasks()]
    assert order == [by_test.id, caller.id, by_task.id, last.id]


@pytest.mark.cases(ci=1)
@on(["rabbitmq-TestCase"])
@pytest.mark.parametrize("first_run", [fail, postpone])
def test_task_that_the_broker_returns_late_is_awaited(concord, monkeypatch, first_run):
    redeliver_late(monkeypatch)
    enqueue("late", first_run)

    assert [result.status for result in concord.run_tasks()] == ["SUCCESSFUL"]


@on([TEST_CASE, "sqlite"])
@pytest.mark.parametrize("task", [scripted, ascripted], ids=["sync", "async"])
def test_task_reports_progress_and_is_stopped(concord, settings, task):
    settings.TASKS = {"default": backend(USING=task_backends["default"].store, ATOMIC=True)}
    seen = []

    def work():
        create()
        for done in range(5):
            report_progress(done, total=5)
            seen.append(get_progress(result.id).done)
            if done == 1:
                assert stop(result.id)

    result = enqueue("stopped", work, task=task)

    concord.run_tasks()

    assert summary(result) == ["FAILED", 1, TaskCancelled]
    assert (seen, get_progress(result.id).done, created()) == ([0, 1], 2, 0)


@on([TEST_CASE])
def test_timeout_is_raised_inside_the_task(concord, settings, tmp_path):
    settings.TASKS = {"default": backend(USING=task_backends["default"].store, MAX_ATTEMPTS=1)}
    log = tmp_path / "log"
    enqueued = [task.enqueue(str(log)) for task in (long_tasks.timed, long_tasks.atimed)]

    concord.run_tasks()

    assert [summary(result) for result in enqueued] == [["FAILED", 1, HandlerTimeout]] * 2
    assert log.read_text().split() == ["HandlerTimeout", "CancelledError"]


@on([TEST_CASE])
def test_tasks_follow_the_retry_on_of_their_backend_or_queue(concord, settings):
    by_queue = {"bills": {"RETRY_ON": [KeyError]}}
    store = task_backends["default"].store
    settings.TASKS = {"default": backend(USING=store, RETRY_ON=[], QUEUES=by_queue)}
    enqueued = [enqueue(name, fail, queue_name=name) for name in ("default", "bills")]

    concord.run_tasks()

    assert [summary(result)[:2] for result in enqueued] == [["FAILED", 1], ["SUCCESSFUL", 2]]


@on(EVERY_STORE)
def test_tasks_follow_their_own_options(concord):
    enqueued = [policy_tasks.patient.enqueue(), policy_tasks.choosy.enqueue()]

    concord.run_tasks()

    assert [summary(result) for result in enqueued] == [
        ["FAILED", 4, *[ConnectionError] * 4],
        ["FAILED", 2, ConnectionError, KeyError],
    ]


@on([TEST_CASE])
def test_one_queue_can_be_atomic(concord, settings):
    settings.TASKS = {"default": backend(QUEUES={"bills": {"ATOMIC": True}})}
    result = enqueue("bill", lambda: create() or fail(), queue_name="bills")

    concord.run_tasks()

    assert summary(result) == ["SUCCESSFUL", 2, KeyError]
    assert created() == 0


@pytest.mark.cases(ci=1)
@on(WITH_DELAYS)
def test_tasks_run_by_due_time_and_priority(concord):
    enqueue("3 h", hours=3, priority=100)
    enqueue("2 h", lambda: enqueue("4 h", hours=2), hours=2, queue_name="mail")
    enqueue("now", postpone, fail)
    enqueue("urgent", priority=100)

    concord.run_tasks()

    assert runs == ["urgent", "now", "now", "now", "2 h", "3 h", "4 h"]


@pytest.mark.cases(ci=1)
@on(WITH_DELAYS)
def test_polling_task_lets_a_distant_one_run(concord):
    def poll():
        if "next year" not in runs:
            raise Postpone(0)

    enqueue("poller", *[poll] * 100, priority=100)
    enqueue("next year", hours=8000)

    concord.run_tasks()

    assert runs[-2:] == ["next year", "poller"]


@pytest.mark.cases(ci=1)
@on(EVERY_STORE)
def test_endless_postponement_is_reported_and_can_be_continued(concord):
    result = enqueue("poller", *[postpone] * 5)

    with pytest.raises(AssertionError, match=r"scripted .* after 3 runs"):
        concord.run_tasks(max_runs=3)

    assert (len(runs), summary(result)) == (3, ["READY", 0])
    concord.run_tasks()
    assert summary(result) == ["SUCCESSFUL", 1]


@on([TEST_CASE])
def test_endless_chain_is_reported(concord):
    def again():
        enqueue("again", again)

    again()

    with pytest.raises(AssertionError, match="more than 5 further"):
        concord.run_tasks(limit=5)

    assert len(runs) == 6


@pytest.mark.cases(ci=1)
@on(EVERY_STORE)
def test_tasks_of_tasks_run_on_any_queue_and_backend(concord, settings):
    settings.TASKS = settings.TASKS | {"other": backend(USING="redis")}

    @transaction.atomic
    def fan_out():
        enqueue("queue", queue_name="mail")
        enqueue("backend", backend="other")
        transaction.on_commit(lambda: enqueue("hook"))

    enqueue("parent", fan_out)
    with suppress(KeyError), transaction.atomic():
        enqueue("rolled back")
        fail()

    concord.run_tasks()

    assert sorted(runs) == ["backend", "hook", "parent", "queue"]


@pytest.mark.cases(ci=1)
@on(POSTGRESQL)
@pytest.mark.parametrize("listed", [(), ("default", "bank_a")])
@pytest.mark.parametrize(("is_atomic", "kept"), [(True, 1), (False, 3)])
def test_only_an_atomic_task_loses_the_work_of_its_unfinished_runs(
    concord, settings, listed, is_atomic, kept
):
    list_databases(settings, *listed)
    settings.TASKS = settings.TASKS | {"own": backend(ATOMIC=is_atomic)}
    hooks = []

    def work(then):
        with lock("order", wait=0):
            add("default", "bank_a")
        enqueue("child")
        transaction.on_commit(lambda: hooks.append(then))
        then()

    script = [partial(work, then) for then in (fail, postpone, list)]
    result = enqueue("parent", *script, backend="own")

    concord.run_tasks()

    assert summary(result) == ["SUCCESSFUL", 2, KeyError]
    assert [amount("default") - 100, runs.count("child"), len(hooks)] == [kept] * 3
    assert amount("bank_a") - 100 == (kept if listed else 3)


@on(POSTGRESQL)
@pytest.mark.parametrize(("is_atomic", "attempts"), [(True, 1), (False, 2)])
def test_failing_hook_does_not_repeat_an_atomic_task(concord, settings, is_atomic, attempts):
    settings.TASKS = {"default": backend(ATOMIC=is_atomic)}
    enqueue("hooked", lambda: transaction.on_commit(fail))

    (result,) = concord.run_tasks()

    assert (result.status, result.attempts) == ("SUCCESSFUL", attempts)


@on(POSTGRESQL)
@pytest.mark.parametrize(
    "mistake",
    [
        create,
        lambda: connection.cursor().execute("SELECT no_such_column"),
        lambda: transaction.atomic().__enter__(),
    ],
    ids=["orm", "sql", "open_atomic"],
)
def test_database_mistake_fails_only_its_attempt(concord, mistake):
    create()
    enqueue("careless", mistake)

    (result,) = concord.run_tasks()

    assert (result.status, result.attempts) == ("SUCCESSFUL", 2)
    assert created() == 1


@on([TEST_CASE])
def test_task_whose_writes_the_test_case_cannot_keep_does_not_succeed(concord):
    def create_twice():
        create()
        with suppress(IntegrityError):
            create()

    result = enqueue("careless", create_twice)

    concord.run_tasks()

    assert summary(result) == ["SUCCESSFUL", 2, TransactionManagementError]


@on([TEST_CASE])
def test_hooks_of_the_test_stay_its_own(concord):
    enqueue("task", lambda: transaction.on_commit(lambda: runs.append("task's hook")))

    with TestCase.captureOnCommitCallbacks(execute=True):
        transaction.on_commit(lambda: runs.append("test's hook"))
        concord.run_tasks()

    assert runs == ["task", "task's hook", "test's hook"]


@on([TEST_CASE])
def test_interruption_reaches_the_test(concord):
    enqueue("interrupted", pytest.fail)

    with pytest.raises(pytest.fail.Exception):
        concord.run_tasks()


@on(WITH_DELAYS)
def test_paused_queue_keeps_its_tasks(concord):
    enqueue("later", hours=1)
    queue = task_backends["default"].queue("default")
    queue.pause()

    assert concord.run_tasks() == []
    assert queue.stats().delayed == 1


@pytest.mark.parametrize("count", [4, pytest.param(1_000, marks=pytest.mark.soak)])
@on(POSTGRESQL)
def test_waiting_tasks_do_not_count_towards_the_limit(concord, count):
    for number in range(count):
        enqueue(number, hours=number % 2)

    assert [result.status for result in concord.run_tasks(limit=1)] == ["SUCCESSFUL"] * count


@on([TEST_CASE])
def test_misuse_is_rejected(concord, settings):
    async def run_in_loop():
        concord.run_tasks()

    for option in ("limit", "max_runs"):
        with pytest.raises(InvalidArgument, match=option):
            concord.run_tasks(**{option: 0})
    with pytest.raises(InvalidArgument, match="atomic"), transaction.atomic():
        concord.run_tasks()
    with pytest.raises(InvalidArgument, match="sync_to_async"):
        asyncio.run(run_in_loop())
    settings.TASKS = {}
    with pytest.raises(ImproperlyConfigured, match="QueueBackend"):
        concord.run_tasks()


@override_settings(TASKS={"default": backend()})
class TestMixin(ConcordTestMixin, TestCase):
    databases = "__all__"

    @classmethod
    def setUpTestData(cls):
        enqueue("shared", hours=1, queue_name="mail")

    def test_runs_the_tasks_of_the_class(self):
        assert [result.return_value for result in self.concord.run_tasks()] == ["shared"]
