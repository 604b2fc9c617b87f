"""A Celery task is sent if and only if its transaction commits. See also the grid in `faults`."""

import asyncio
import unittest
from contextlib import contextmanager, nullcontext, suppress

import pytest
from asgiref.sync import async_to_sync
from celery import Celery, chain, chord, group
from celery.exceptions import Ignore, Retry
from celery.exceptions import TimeoutError as ResultTimeout
from django.db import DatabaseError, connection, connections, transaction
from django.test import SimpleTestCase, TestCase
from kombu.exceptions import EncodeError

from coordination.celery_outbox.core.row_header import HEADER
from coordination.celery_outbox.tables import CeleryMessage
from tests.support.celery_outbox.in_process import (
    LocalApp,
    effects,
    states,
    sweep,
    write,
)
from tests.support.contexts.rollbacks import PlannedRollback
from tests.support.databases import replaced_database
from tests.support.threads import at_once
from tests.support.transactions import broker
from tests.support.transactions.ledger import execute, move
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

CALLS = {
    "delay": lambda echo, value: echo.delay(value),
    "apply_async": lambda echo, value: echo.apply_async([value], countdown=60),
    "send_task": lambda echo, value: echo.app.send_task(echo.name, [value]),
    "signature": lambda echo, value: echo.s(value).delay(),
    "chain": lambda echo, value: chain(echo.s(value), echo.s()).delay(),
    "group": lambda echo, value: group([echo.s(value)]).delay(),
    "chord": lambda echo, value: chord([echo.s(value)], echo.s()).delay(),
}


@contextmanager
def rolled_back(using="default"):
    with suppress(PlannedRollback), transaction.atomic(using=using):
        yield
        raise PlannedRollback


def configure(settings, **changes):
    settings.COORDINATION = settings.COORDINATION | changes


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("call", CALLS)
@pytest.mark.guarantee(name="celery-outbox")
def test_task_is_sent_only_by_a_commit(shop, call):
    with rolled_back():
        CALLS[call](shop.echo, "undone")
    with transaction.atomic():
        CALLS[call](shop.echo, "committed")
        assert shop.waiting() == []

    shop.wait_for("committed")
    until(lambda: states() == ["sent"])


def test_task_outside_a_transaction_is_saved_and_sent(shop, as_in_production):
    async def view():
        shop.echo.delay("async")

    shop.echo.delay("sync")
    asyncio.run(view())

    shop.wait_for("sync", "async")
    until(lambda: states() == ["sent", "sent"])


def test_nothing_changes_without_the_setting(transactional_db, as_in_production):
    plain = LocalApp()

    with rolled_back():
        plain.echo.delay("as in Celery")

    assert "send_task" not in vars(plain.app)
    assert HEADER not in plain.take().headers
    assert states() == []


def test_excluded_task_survives_a_rollback(shop, settings):
    configure(settings, CELERY_OUTBOX=["shop.*", "!shop.alert"])

    with rolled_back():
        for name in ("shop.echo", "shop.alert", "other.task"):
            shop.app.send_task(name, [name])

    assert shop.waiting() == ["shop.alert", "other.task"]


def test_task_for_another_broker_is_sent_there_at_once(shop):
    url = f"{shop.app.conf.broker_url.rpartition('/')[0]}/12"
    other = LocalApp(broker_url=url, task_default_queue=shop.queue)

    with rolled_back(), shop.app.connection_for_write(url) as foreign:
        other.echo.delay("of another app")
        shop.echo.apply_async(["on another connection"], connection=foreign)
        with shop.app.connection_for_write() as own:
            shop.echo.apply_async(["undone"], connection=own)

    with other.app.connection_for_read() as reader:
        assert reader.default_channel.queue_purge(shop.queue) == 2
    assert shop.waiting() == []


def test_plain_delay_in_async_code_joins_the_transaction_of_its_sync_caller(shop):
    @async_to_sync
    async def send(value):
        shop.echo.delay(value)

    with rolled_back():
        send("undone")
    with transaction.atomic():
        send("committed")
        assert shop.waiting() == []

    shop.wait_for("committed")


def test_manual_transactions_send_at_each_commit(shop):
    transaction.set_autocommit(False)
    try:
        for value, end in enumerate([transaction.commit, transaction.rollback, transaction.commit]):
            shop.echo.delay(value)
            with transaction.atomic():
                shop.echo.delay(f"{value} in atomic")
            assert value not in shop.waiting()
            end()
        shop.wait_for(0, "0 in atomic", 2, "2 in atomic")
        shop.echo.delay("closed")
    finally:
        connection.close()

    assert CeleryMessage.objects.count() == 4


def test_other_database_that_never_commits_holds_no_task(shop, as_in_production, monkeypatch):
    legacy = connections["bank_a"]
    legacy.close()
    monkeypatch.setitem(legacy.settings_dict, "AUTOCOMMIT", False)
    try:
        execute("bank_a", "SELECT 1")
        shop.echo.delay("sent")
    finally:
        legacy.close()
        monkeypatch.undo()

    assert states() != []
    shop.wait_for("sent")


def test_row_is_in_the_database_of_the_transaction(shop):
    with rolled_back("bank_a"):
        shop.echo.delay("undone")
    with transaction.atomic(using="bank_a"):
        shop.echo.delay("bank")
    with transaction.atomic(), rolled_back("bank_a"):
        shop.echo.delay("default")

    assert [shop.run(), shop.run()] == ["bank", "default"]
    assert states() == states("bank_a") == ["succeeded"]


def test_rows_move_to_one_database_of_a_shared_commit(shop, settings, ledgers):
    configure(settings, ATOMIC_DATABASES=["default", "bank_a"])

    with transaction.atomic():
        move("bank_a", 1, -5)
        shop.echo.delay("before")
        with rolled_back():
            shop.echo.delay("undone")
        move("default", 1, 5)
        shop.echo.delay("after")
        assert states() == states("bank_a") == ["saved"]

    shop.wait_for("before", "after")
    assert [shop.run(), shop.run()] == ["before", "after"]
    assert sorted([states(), states("bank_a")]) == [[], ["succeeded", "succeeded"]]


def test_task_of_a_read_only_transaction_is_sent_at_once(shop):
    with transaction.atomic():
        execute("default", "SET TRANSACTION READ ONLY")
        shop.echo.delay("report")
        shop.wait_for("report")
        assert execute("default", "SELECT 1") == [(1,)]


@pytest.mark.parametrize("failure", ["database error", "set_rollback", "deferred constraint"])
def test_failed_transaction_sends_nothing(shop, failure):
    with suppress(DatabaseError), transaction.atomic():
        shop.echo.delay("before")
        if failure == "database error":
            with suppress(DatabaseError):
                execute("default", "SELECT 1 / 0")
        elif failure == "set_rollback":
            transaction.set_rollback(True)
        else:
            execute("default", "INSERT INTO auth_user_groups (user_id, group_id) VALUES (-1, -1)")
        result = shop.echo.delay("after")
    with transaction.atomic():
        shop.echo.delay("next")

    assert result.id
    shop.wait_for("next")
    assert len(states()) == 1


def test_failing_hook_keeps_no_task_back(shop, as_in_production):
    def hook():
        shop.echo.delay("of the hook")
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(hook)
        shop.echo.delay("of the transaction")

    until(lambda: sorted(shop.waiting()) == ["of the hook", "of the transaction"])


def test_argument_that_cannot_be_encoded_fails_the_call_and_not_the_transaction(shop):
    with transaction.atomic():
        with pytest.raises(EncodeError):
            shop.echo.delay(object())
        shop.echo.delay("next")

    shop.wait_for("next")


def test_thousand_tasks_of_one_transaction_keep_their_order(shop):
    with transaction.atomic():
        for number in range(1000):
            shop.echo.delay(number)

    shop.wait_for(*range(1000))
    until(lambda: set(states()) == {"sent"})


def test_row_has_the_tasks_id_whatever_the_correlation_id(shop):
    with transaction.atomic():
        result = shop.echo.apply_async(["traced"], correlation_id="of the request")

    assert CeleryMessage.objects.get().task_id == result.id


def test_database_without_the_table_sends_after_its_commit(shop, as_in_production, caplog):
    with replaced_database("bank_b"):
        with rolled_back("bank_b"):
            shop.echo.delay("undone")
        with transaction.atomic(using="bank_b"):
            shop.echo.delay("committed")
            assert shop.waiting() == []

    shop.wait_for("committed")
    assert "migrate --database=bank_b" in caplog.text
    until(lambda: states() == ["sent"])


@pytest.mark.parametrize("call", ["delay", "chain", "group", "chord"])
@pytest.mark.parametrize("ending", [transaction.atomic, rolled_back])
def test_get_in_the_transaction_sends_only_the_awaited_task(shop, call, ending, caplog):
    def caller():
        with ending():
            shop.echo.delay("other")
            return CALLS[call](shop.echo, "awaited").get(timeout=DEADLINE_S)

    def worker():
        return [shop.run() for _ in range(2 if call in ("chain", "chord") else 1)]

    value, _ = at_once(caller, worker)
    sweep()

    assert value in ("awaited", ["awaited"])
    assert "before its transaction commits" in caplog.text
    shop.wait_for(*[] if ending is rolled_back else ["other"])


def test_task_that_get_has_sent_is_not_restored_by_a_savepoint(shop):
    with transaction.atomic():
        result = shop.echo.delay("awaited")
        with rolled_back(), pytest.raises(ResultTimeout):
            result.get(timeout=0.01)
    sweep()

    assert (shop.waiting(), states()) == (["awaited"], [])


@pytest.mark.parametrize("kind", [Retry, Ignore])
def test_retry_and_replacement_survive_the_rollback_that_they_cause(shop, as_in_production, kind):
    @shop.task(name="shop.ship", bind=True)
    def ship(self, value):
        with transaction.atomic():
            write("undone")
            shop.echo.delay("undone")
            if kind is Retry:
                self.retry(["next"], countdown=0)
            self.replace(shop.echo.s("next"))

    result = ship.delay("first")

    assert isinstance(shop.run(), kind)
    shop.wait_for("next")
    assert [message.id for message in broker.messages(shop.queue)] == [result.id]
    assert effects() == []
    until(lambda: states() == ["postponed" if kind is Retry else "ignored", "sent"])


@pytest.mark.parametrize("base", [SimpleTestCase, TestCase])
def test_test_case_that_never_commits_sends_as_celery_does(shop, base):
    class Case(base):
        def runTest(self):  # noqa: N802
            shop.echo.delay("plain")
            with transaction.atomic() if base is TestCase else nullcontext():
                shop.echo.delay("nested")

    result = unittest.TestResult()
    unittest.TestSuite([Case()]).run(result)

    assert result.wasSuccessful(), result.errors
    assert (shop.waiting(), states()) == (["plain", "nested"], [])


@pytest.mark.parametrize("around", [nullcontext, transaction.atomic])
@pytest.mark.parametrize("target", ["app", "class"])
def test_mock_of_send_task_gets_the_callers_arguments(shop, target, around):
    calls = []

    class Mock:
        def __call__(self, *args, **kwargs):
            calls.append((args, kwargs))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shop.app if target == "app" else Celery, "send_task", Mock())
        with around():
            shop.app.send_task("shop.echo", ["mocked"], countdown=5)
    with rolled_back():
        shop.echo.delay("undone")

    assert calls == [(("shop.echo", ["mocked"]), {"countdown": 5})]
    assert (shop.waiting(), states()) == ([], [])


def test_eager_task_has_no_row(shop, as_in_production):
    shop.app.conf.task_always_eager = True

    with transaction.atomic():
        assert shop.echo.delay("eager").get() == "eager"

    assert (shop.waiting(), states()) == ([], [])
