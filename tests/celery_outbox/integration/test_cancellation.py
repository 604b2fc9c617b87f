"""A task that will never run gets `task_cancelled`, and loses the lock of its add-on library."""

import pickle
import sys
import warnings
from contextlib import contextmanager, suppress
from uuid import uuid4

import pytest
from celery import _state, chain, chord
from celery.exceptions import TimeoutError as ResultTimeout
from celery_singleton import Singleton
from celery_singleton import backends as singleton_backends
from django.db import DatabaseError, OperationalError, connection, transaction

from coordination import once
from coordination.celery_outbox.core.states import DISCARDABLE
from coordination.celery_outbox.operator.interventions import change_messages
from coordination.celery_outbox.sending import discards
from coordination.celery_outbox.signals import task_cancelled
from coordination.celery_outbox.tables import CeleryMessage
from coordination.security.audit.actions import Action
from tests.support.celery_outbox.in_process import effects, states, write
from tests.support.contexts.rollbacks import SAVEPOINTS, PlannedRollback
from tests.support.databases import replaced_database
from tests.support.transactions.ledger import amount, execute, move

with warnings.catch_warnings(action="ignore"):  # its docstrings have invalid escape sequences
    from celery_once import QueueOnce
    from celery_once.backends import redis as once_redis

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BREAK_FOREIGN_KEY = "INSERT INTO auth_user_groups (user_id, group_id) VALUES (-1, -1)"


@pytest.fixture
def connect():
    receivers = []

    def connect(receiver):
        receivers.append(receiver)
        task_cancelled.connect(receiver)

    yield connect
    for receiver in receivers:
        task_cancelled.disconnect(receiver)


@pytest.fixture
def cancelled(connect):
    """The arguments of each signal."""
    signals = []
    connect(lambda signal, sender, **details: signals.append(details))
    return signals


@pytest.fixture(params=["default", "block"])
def databases(request, settings):
    if request.param == "block":
        settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": ["default", "bank_a"]}


@pytest.fixture
def unique_tasks(shop, monkeypatch):
    """One task of each library. They are in the default app, where a discard looks for them."""
    url = shop.app.conf.broker_url
    shop.app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": url}}
    monkeypatch.setattr(once_redis, "redis", None)
    monkeypatch.setattr(singleton_backends, "_backend", None)
    monkeypatch.setattr(_state._tls, "current_app", shop.app)

    def run(value):
        return value

    yield [
        shop.task(run, name=f"{shop.queue}.singleton", base=Singleton),
        shop.task(run, name=f"{shop.queue}.once", base=QueueOnce, once={"graceful": True}),
    ]
    for client in (once_redis.redis, getattr(singleton_backends._backend, "redis", None)):
        if client is not None:
            client.close()


def values(signals):
    return [details["args"][-1] for details in signals]


@contextmanager
def rolled_back(using="default"):
    with suppress(PlannedRollback), transaction.atomic(using=using):
        yield
        raise PlannedRollback


def discard_all():
    ids = {
        "default": list(CeleryMessage.objects.order_by("created_us").values_list("pk", flat=True))
    }
    audit = {"before": {}, "name": "all", "actor": "operator", "reason": "A test"}
    return change_messages(Action.DISCARD_CELERY_TASK, ids, states=DISCARDABLE, **audit)


def test_signal_describes_the_task_of_a_rollback(shop, cancelled):
    key = uuid4()
    with rolled_back():
        result = shop.echo.delay(key, size=2)
        assert cancelled == []
    with transaction.atomic():
        shop.echo.delay("committed")

    call = {"name": "shop.echo", "task_id": result.id, "args": [key], "kwargs": {"size": 2}}
    assert cancelled == [call | {"reason": "rollback"}]


@pytest.mark.usefixtures("databases")
@pytest.mark.parametrize("failure", ["error", "set_rollback", "constraint", "close"])
def test_each_task_of_a_failed_transaction_is_cancelled_once(shop, cancelled, failure):
    with suppress(DatabaseError), transaction.atomic():
        shop.echo.delay("first")
        shop.echo.delay("second")
        if failure == "error":
            with suppress(DatabaseError):
                execute("default", "SELECT 1 / 0")
        elif failure == "set_rollback":
            transaction.set_rollback(True)
        elif failure == "constraint":
            execute("default", BREAK_FOREIGN_KEY)
        else:
            connection.close()
        shop.echo.delay("after")

    assert values(cancelled) == ["first", "second", "after"]
    assert (shop.waiting(), states()) == ([], [])


@pytest.mark.parametrize("fails", [False, True])
def test_shared_commit_cancels_its_tasks_only_if_it_fails(
    shop, cancelled, settings, ledgers, fails
):
    settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": ["default", "bank_a"]}

    with suppress(DatabaseError), transaction.atomic():
        move("bank_a", 1, -5)
        shop.echo.delay("shared")
        move("default", 1, 5)
        if fails:
            execute("default", BREAK_FOREIGN_KEY)

    assert values(cancelled) == ["shared"] * fails
    shop.wait_for(*["shared"] * (not fails))


@pytest.mark.usefixtures("databases")
@pytest.mark.parametrize("savepoint", SAVEPOINTS)
def test_transaction_can_call_a_unique_task_again_after_a_savepoint(
    shop, unique_tasks, cancelled, savepoint
):
    with transaction.atomic():
        shop.echo.delay("kept")
        with SAVEPOINTS[savepoint]():
            for task in unique_tasks:
                task.delay("unique")
        assert values(cancelled) == ["unique"] * 2
        for task in unique_tasks * 2:
            task.delay("unique")

    shop.wait_for("kept", "unique", "unique")
    assert len(cancelled) == 2


def test_retry_loop_can_call_a_unique_task_again_without_any_receiver(shop, unique_tasks):
    for ending in (rolled_back, transaction.atomic):
        with ending():
            for task in unique_tasks:
                changed = [(1, 2)]  # celery-once's key for a tuple differs from that for a list
                task.delay(changed)
                changed.clear()

    shop.wait_for([[1, 2]], [[1, 2]])


def test_lock_of_another_call_stays(shop, unique_tasks):
    singleton, queue_once = unique_tasks
    with rolled_back():
        singleton.delay("taken over")
        singleton.release_lock(["taken over"])
        singleton.aquire_lock(singleton.generate_lock(singleton.name, ["taken over"]), "other")
    queue_once.delay("queued")
    with rolled_back():
        shop.app.send_task(queue_once.name, ["queued"])

    assert singleton.delay("taken over").id == "other"
    assert queue_once.delay("queued").id is None


def test_task_of_a_savepoint_in_raw_sql_is_cancelled_at_the_end(shop, cancelled):
    with transaction.atomic():
        shop.echo.delay("kept")
        execute("default", "SAVEPOINT own")
        shop.echo.delay("undone")
        execute("default", "ROLLBACK TO own")

    assert values(cancelled) == ["undone"]


def test_task_that_may_still_run_is_not_cancelled(shop, cancelled):
    with rolled_back(), pytest.raises(ResultTimeout):
        shop.echo.delay("sent early").get(timeout=0.01)
    with rolled_back():
        shop.echo.delay("committed in raw SQL")
        execute("default", "COMMIT")

    assert cancelled == []


@pytest.mark.usefixtures("databases")
def test_commit_without_a_reply_cancels_nothing(shop, cancelled):
    # The caller cannot tell this from a connection that breaks while the server still commits.
    with pytest.raises(OperationalError), transaction.atomic():
        shop.echo.delay("in doubt")
        pid = connection.connection.info.backend_pid
        with connection.copy().temporary_connection() as other:
            other.execute("SELECT pg_terminate_backend(%s, 5000)", [pid])

    assert cancelled == []


def test_successors_in_chains_and_chords_are_cancelled_once(shop, cancelled):
    echo = shop.echo.si
    with rolled_back():
        last = chain(echo("first"), echo("second"), echo("third")).delay()
        chord([echo("left"), echo("right")], echo("body") | echo("tail")).delay()

    assert values(cancelled) == ["first", "second", "third", "left", "body", "tail", "right"]
    assert cancelled[2]["task_id"] == last.id


def test_once_task_that_fails_cancels_what_it_has_sent(shop, cancelled, as_in_production):
    @shop.task(name="shop.ship")
    @once
    def ship(value):
        shop.echo.delay(value)
        raise PlannedRollback

    ship.delay("undone")
    shop.run()

    assert values(cancelled) == ["undone"]


def test_database_without_the_table_cancels_its_tasks(shop, cancelled, as_in_production):
    with replaced_database("bank_b"):
        with rolled_back("bank_b"):
            shop.echo.delay("undone")
        with transaction.atomic(using="bank_b"):
            shop.echo.delay("committed")
            with rolled_back("bank_b"):
                shop.echo.delay("nested")
            assert values(cancelled) == ["undone", "nested"]

    shop.wait_for("committed")
    assert len(cancelled) == 2


@pytest.mark.usefixtures("databases")
def test_failing_receiver_leaves_the_transaction_usable(shop, connect):
    def receiver(args, **_):
        shop.echo.delay("fail")  # its rollback must not call the receiver again
        write(args[0])
        if args == ["fail"]:
            execute("default", "SELECT 1 / 0")

    connect(receiver)
    with transaction.atomic():
        with rolled_back():
            shop.echo.delay("fail")
            shop.echo.delay("recorded")
        write("caller")

    assert effects() == ["caller", "recorded"]
    shop.wait_for("fail")


@pytest.mark.parametrize("savepoint", SAVEPOINTS)
def test_receiver_runs_after_every_database_has_rolled_back(
    shop, connect, settings, ledgers, savepoint
):
    settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": ["default", "bank_a"]}
    connect(lambda **_: move("bank_a", 1, -10))

    with transaction.atomic():
        move("default", 1, 5)
        move("bank_a", 1, -5)
        with SAVEPOINTS[savepoint]():
            shop.echo.delay("recorded")

    assert amount("bank_a") == 85


def test_receiver_leaves_a_manual_transaction_as_it_was(shop, connect):
    connect(lambda args, **_: write(args[0]))
    transaction.set_autocommit(False)
    try:
        with rolled_back():
            shop.echo.delay("of the savepoint")
        assert not transaction.get_autocommit()
        transaction.commit()
        shop.echo.delay("of the transaction")
        transaction.rollback()
        transaction.set_autocommit(True)
    finally:
        connection.close()

    assert effects() == ["of the savepoint", "of the transaction"]


def test_discard_cancels_after_its_commit(shop, unique_tasks, cancelled):
    with transaction.atomic():
        results = [task.apply_async(["unique"], compression="zlib") for task in unique_tasks]
    with rolled_back():
        discard_all()
    with transaction.atomic():
        discard_all()
        assert cancelled == []
    discard_all()

    assert [(each["task_id"], each["args"], each["reason"]) for each in cancelled] == [
        (result.id, ["unique"], "discard") for result in results
    ]
    for task in unique_tasks:
        task.delay("unique")
    with shop.app.connection_for_read() as reader:
        assert reader.default_channel.queue_purge(shop.queue) == 4


def test_discard_does_not_cancel_a_message_that_no_claim_would_stop(shop, cancelled):
    def run(value):
        return value

    with transaction.atomic():
        shop.task(run, name="shop.batched", Strategy="celery_batches:strategy").delay("batched")
        shop.echo.delay("ordinary")

    discard_all()

    assert values(cancelled) == ["ordinary"]


def test_discard_imports_the_projects_tasks(shop, unique_tasks, tmp_path, monkeypatch):
    singleton, _ = unique_tasks
    with transaction.atomic():
        first = singleton.delay("unique")
    del shop.app.tasks[singleton.name]
    (tmp_path / "unique_jobs.py").write_text(
        "from celery import current_app\n"
        "from celery_singleton import Singleton\n"
        f"@current_app.task(name={singleton.name!r}, base=Singleton, shared=False)\n"
        "def run(value): pass"
    )
    monkeypatch.syspath_prepend(tmp_path)
    shop.app.autodiscover_tasks(["unique_jobs"], related_name=None)

    discard_all()

    del sys.modules["unique_jobs"]
    assert singleton.delay("unique").id != first.id


def test_stored_pickle_is_not_loaded(shop, cancelled, monkeypatch):
    with transaction.atomic():
        shop.echo.apply_async(["secret"], serializer="pickle")
    monkeypatch.delattr(pickle, "loads")

    discard_all()

    assert [(each["args"], each["kwargs"]) for each in cancelled] == [(None, None)]


def test_discard_reads_payloads_in_bounded_batches(shop, cancelled, monkeypatch):
    monkeypatch.setattr(discards, "BATCH_BYTES", 25_000)
    with transaction.atomic():
        for letter in "abcde":
            shop.echo.delay(letter * 10_000)
    ids = list(CeleryMessage.objects.order_by("created_us").values_list("pk", flat=True))
    sizes = []

    def update(batch):
        sizes.append(len(batch))
        return batch[:1]

    assert discards.discard("default", ids, update, reason="purge") == 3
    assert sizes == [2, 2, 1]
    assert [value[0] for value in values(cancelled)] == ["a", "c", "e"]
