"""`@once` commits a task's writes exactly once for each task id."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from functools import partial

import pytest
from celery.backends.base import DisabledBackend
from celery.exceptions import Ignore
from django.db import (
    DatabaseError,
    IntegrityError,
    OperationalError,
    connection,
    connections,
    transaction,
)
from django.db.models.functions import Now
from django.db.transaction import TransactionManagementError

from coordination import once
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.once import running
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.tables import CeleryMessage
from coordination.celery_outbox.worker.requests import WORKER_KEY
from coordination.connections import database_waits
from coordination.exceptions import InvalidArgument
from coordination.queues.inbox import transaction as inbox_transaction
from coordination.queues.inbox.tables import InboxRecord
from tests.support.celery_outbox.in_process import (
    effects,
    states,
    sweep,
    write,
)
from tests.support.connections.postgresql_proxy import PostgresProxy
from tests.support.databases import replaced_database
from tests.support.logged_errors import logged_errors
from tests.support.threads import disconnected
from tests.support.transactions.ledger import amount, execute, move
from tests.support.waiting import DEADLINE_S

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("as_in_production"),
]

END_OWN_SESSION = "SELECT pg_terminate_backend(pg_backend_pid())"


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(database_waits, "PAUSE_S", 0.01)


@pytest.fixture(params=["with the setting", "without"])
def either(request, shop, settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": request.param != "without"}
    return shop


def credit_task(shop, then=lambda task, value: value, **options):
    """Return a task that writes its argument, and returns the result of `then`."""

    @shop.task(name="shop.credit", bind=True, **options)
    @once
    def credit(self, value):
        write(str(value))
        return then(self, value)

    return credit


def run(shop, task, value, task_id="id"):
    task.apply_async([value], task_id=task_id)
    return shop.run()


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.cases(quick="all")
def test_duplicate_gets_the_first_result_and_writes_nothing(either):
    credit = credit_task(either, lambda _, value: {"sum": Decimal(value)})

    results = [
        run(either, credit, "1.5"),
        run(either, credit, "2"),
        run(either, credit, "3", "new"),
    ]

    assert results == [{"sum": Decimal(each)} for each in ("1.5", "1.5", "3")]
    assert effects() == ["1.5", "3"]


def test_result_that_cannot_be_serialized_is_none_for_a_duplicate(shop):
    credit = credit_task(shop, lambda *_: object(), backend=DisabledBackend(shop.app))

    assert [run(shop, credit, "first") is None, run(shop, credit, "second")] == [False, None]
    assert effects() == ["first"]


def test_tasks_of_other_names_may_share_an_id(shop):
    @shop.task(name="shop.debit")
    @once
    def debit(value):
        write(value)

    run(shop, credit_task(shop), "credit")
    run(shop, debit, "debit")

    assert effects() == ["credit", "debit"]


@pytest.mark.parametrize("first_fails", [False, True])
def test_concurrent_duplicate_waits_for_the_first_run(either, first_fails, monkeypatch):
    has_started, is_waiting = threading.Event(), threading.Event()
    monkeypatch.setattr(running._OnceRun, "_wait_for_other_run", lambda _: is_waiting.set())

    def wait_for_duplicate(_, value):
        if value == "first":
            has_started.set()
            assert is_waiting.wait(DEADLINE_S)
            if first_fails:
                raise ZeroDivisionError
        return value

    credit = credit_task(either, wait_for_duplicate)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(disconnected, partial(run, either, credit, "first"))
        assert has_started.wait(DEADLINE_S)
        result = run(either, credit, "second")

    assert effects() == [result] == ["second" if first_fails else "first"]


def test_using_names_the_database_of_the_transaction_and_the_record(shop, ledgers):
    @shop.task(name="shop.pay")
    @once(using="bank_a")
    def pay(cents):
        move("bank_a", 1, cents)
        shop.echo.delay(cents)
        return 1 / cents

    assert isinstance(run(shop, pay, 0), ZeroDivisionError)
    assert run(shop, pay, 2) == 0.5
    assert shop.run() == 2
    assert run(shop, pay, 4) == 0.5

    assert (amount("bank_a"), shop.waiting()) == (102, [])
    assert [InboxRecord.objects.using(each).count() for each in ("default", "bank_a")] == [0, 1]


@pytest.mark.parametrize("using", ["default", "bank_a"])
def test_task_fails_if_its_commit_does(shop, using):
    @shop.task(name="shop.pay")
    @once(using=using)
    def pay(value):
        deferred = "int UNIQUE DEFERRABLE INITIALLY DEFERRED"
        execute(using, f"CREATE TEMPORARY TABLE twice (n {deferred})")
        execute(using, "INSERT INTO twice VALUES (1), (1)")
        return value

    assert isinstance(run(shop, pay, "paid"), IntegrityError)
    assert states() == ["failed"]


def _raise_for_autoretry(task):
    raise ConnectionError


RETRIES = {
    "raised": lambda task: task.retry(countdown=0),
    "returned": lambda task: task.retry(countdown=0, throw=False),
    "ignored": lambda task: task.retry(countdown=0, throw=False) and None,
    "autoretry": _raise_for_autoretry,
}


@pytest.mark.parametrize("retry", RETRIES)
def test_retry_rolls_back_and_runs_again(either, retry):
    def retry_first(task, value):
        return value if task.request.retries else RETRIES[retry](task)

    credit = credit_task(
        either,
        retry_first,
        autoretry_for=[ConnectionError],
        ignore_result=True,
        default_retry_delay=0,
    )

    run(either, credit, "credit")
    assert effects() == []
    assert either.run() == "credit"
    assert run(either, credit, "duplicate") is None
    assert (effects(), either.waiting()) == (["credit"], [])


def test_replacement_commits_with_the_task_and_is_not_repeated(either):
    def replace_first(task, value):
        return task.replace(task.s("replacement")) if value == "first" else value

    credit = credit_task(either, replace_first)

    assert isinstance(run(either, credit, "first"), Ignore)
    assert either.run() == "replacement"
    assert isinstance(run(either, credit, "first"), Ignore)
    assert (effects(), either.waiting()) == (["first", "replacement"], [])


def test_eager_tasks_run_once_for_each_id_and_each_step(shop):
    def retry_first(task, value):
        if not task.request.retries:
            task.retry(countdown=0)
        return value + 1

    shop.app.conf.task_always_eager = True
    credit = credit_task(shop, retry_first)

    assert [credit.apply_async([value], task_id="id").get() for value in (1, 5)] == [2, 2]
    assert (credit.s(10) | credit.s() | credit.s()).apply_async(task_id="chain").get() == 13
    assert effects() == ["1", "10", "11", "12"]


def test_direct_call_is_only_atomic(shop):
    credit = credit_task(shop, lambda task, value: value and task(value - 1) / (value - 2))

    with pytest.raises(ZeroDivisionError):
        credit(2)
    assert effects() == []
    credit(0)
    credit.run(0)
    assert not InboxRecord.objects.exists()
    run(shop, credit, 1)

    assert effects() == ["0", "0", "0", "1"]


def test_helper_function_is_only_atomic_and_says_so(shop, caplog):
    helper = once(write)

    @shop.task(name="shop.outer")
    def outer(value):
        helper(value)
        helper(value)

    run(shop, outer, "helper")

    assert effects() == ["helper", "helper"]
    assert "@once only makes write atomic" in caplog.text


def test_celery_still_checks_the_arguments(shop):
    with pytest.raises(TypeError, match="value"):
        credit_task(shop).delay()


async def _coroutine(): ...


def _generator():
    yield


@pytest.mark.parametrize(
    ("misuse", "advice"),
    [
        (lambda shop: once("bank_a"), "using="),
        (lambda shop: once(using=1)(write), "alias"),
        (lambda shop: once(using="missing")(write)("never"), "'missing'"),
        (lambda shop: once(shop.echo), "under @shared_task"),
        (lambda shop: once(shop.app.task(shared=False)(write)), "under @shared_task"),
        (lambda shop: once(_coroutine), "async_to_sync"),
        (lambda shop: once(_generator), "plain function"),
    ],
)
def test_misuse_names_the_fix(shop, misuse, advice):
    with pytest.raises(InvalidArgument, match=advice):
        misuse(shop)


def test_database_without_the_inbox_names_the_fix(shop):
    @shop.task(name="shop.pay")
    @once(using="bank_b")
    def pay(value): ...

    with replaced_database("bank_b"):
        error = run(shop, pay, 1)

    assert "migrate --database=bank_b" in str(error)


def test_task_that_hides_a_database_error_fails(shop):
    def hide_error(*_):
        with suppress(DatabaseError):
            execute("default", "SELECT 1 / 0")

    assert isinstance(run(shop, credit_task(shop, hide_error), 1), TransactionManagementError)
    assert effects() == []


def test_failing_hook_does_not_fail_the_committed_task(shop, caplog):
    credit = credit_task(shop, lambda _, value: transaction.on_commit(lambda: 1 / 0) or value)

    assert run(shop, credit, "committed") == "committed"
    assert logged_errors(caplog) == ["ZeroDivisionError"]


@pytest.mark.parametrize("outages", [2, running.OUTAGES_MAX + 1])
def test_task_runs_again_after_an_outage_in_its_body(either, outages):
    runs = []

    def lose_connection(_, value):
        runs.append(value)
        if len(runs) <= outages:
            execute("default", END_OWN_SESSION)
        return value

    result = run(either, credit_task(either, lose_connection), "credit")

    if outages > running.OUTAGES_MAX:
        assert (isinstance(result, OperationalError), effects()) == (True, [])
    else:
        assert (result, effects(), len(runs)) == ("credit", ["credit"], 3)


@pytest.mark.parametrize("lost", ["request", "reply"])
def test_outage_at_the_commit_leaves_one_effect_and_one_successor(shop, lost, monkeypatch):
    runs = []

    def break_commit(name):
        if name == "celery.once.before" and len(runs) == 1:
            if lost == "reply":
                proxy.lose_the_next_reply()
            else:
                pid = connection.connection.info.backend_pid
                execute("bank_a", "SELECT pg_terminate_backend(%s, 30000)", pid)

    def send_successor(_, value):
        runs.append(shop.echo.delay("successor"))
        return value

    credit = credit_task(shop, send_successor)
    credit.delay("credit")
    with PostgresProxy(int(connection.settings_dict["PORT"])) as proxy:
        with monkeypatch.context() as patch:
            patch.setattr(inbox_transaction, "hit", break_commit)
            connection.close()
            own = connection.settings_dict | {"HOST": "127.0.0.1", "PORT": proxy.port}
            patch.setattr(connections["default"], "settings_dict", own)
            result = shop.run()
            connection.close()
    sweep()

    assert (result, effects()) == ("credit", ["credit"])
    assert len(runs) == (1 if lost == "reply" else 2)
    shop.wait_for("successor")


def test_rerun_ends_the_transaction_of_a_frozen_run(shop, monkeypatch):
    monkeypatch.setattr(running, "STALE_CHECK_S", 0.0)
    is_frozen, thaw = threading.Event(), threading.Event()

    def freeze_first(*_):
        if is_frozen.is_set():
            return "rerun"
        is_frozen.set()
        assert thaw.wait(DEADLINE_S)
        return "frozen"

    credit_task(shop, freeze_first).delay("credit")
    message = shop.take()
    message.headers[WORKER_KEY] = "silent"
    sighting = WorkerSighting(worker="silent", up_us=0, ago_us=60_000_000, is_receiving=True)
    queue_workers.record(sighting, [shop.queue])
    with ThreadPoolExecutor(1) as thread:
        frozen = thread.submit(disconnected, partial(shop.run, message))
        assert is_frozen.wait(DEADLINE_S)
        CeleryMessage.objects.update(state="saved", owner="")
        sweep()
        try:
            assert shop.run() == "rerun"
        finally:
            thaw.set()

    assert (frozen.result(), effects()) == ("rerun", ["credit"])
    assert states() == ["succeeded"]


def test_expired_record_keeps_no_result_for_a_later_run(shop):
    credit = credit_task(shop)
    run(shop, credit, "expired")
    InboxRecord.objects.update(forget_at=Now() - timedelta(seconds=1))

    assert [run(shop, credit, None), run(shop, credit, "duplicate")] == [None, None]
