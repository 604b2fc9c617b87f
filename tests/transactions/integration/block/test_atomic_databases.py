"""With ATOMIC_DATABASES, Django's `atomic()` treats the listed databases as one."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
from django.core.exceptions import SynchronousOnlyOperation
from django.core.handlers.base import BaseHandler
from django.db import (
    DatabaseError,
    IntegrityError,
    OperationalError,
    connections,
    migrations,
    transaction,
)
from django.db.migrations.state import ProjectState
from django.db.transaction import TransactionManagementError, atomic
from django.test import TestCase
from django.test.utils import CaptureQueriesContext
from django.views import View

from coordination import (
    TransactionAborted,
    distributed_atomic,
    distributed_transaction,
    lock,
    participant,
    queue,
)
from coordination.connections.django_db import atomic_blocks, database
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.queues.client import exactly_once
from coordination.queues.client.attempt import HandlerAttempt
from coordination.transactions.block import levels
from coordination.transactions.stores.tables import Transaction
from tests.support.testing.case_transactions import as_test_case
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    elsewhere,
    four_ledgers,
    list_databases,
    on_each_pair,
    recorded,
    unreachable,
    visible,
)
from tests.support.transactions.ledger import amount, execute
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest="all"),
]

BOTH = ("default", "bank_a")
on_each_alias = pytest.mark.parametrize("using", BOTH)


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *BOTH)


@pytest.mark.cases(ci=1)
@on_each_pair
def test_atomic_commits_all_and_then_runs_the_hooks(pair, settings):
    list_databases(settings, *pair)
    seen = []
    with atomic(pair[0]):
        for using in reversed(pair):
            transaction.on_commit(lambda u=using: seen.append((u, visible(*pair))), using=using)
        add(*pair)
        assert visible(*pair) == [100, 100]

    assert seen == [(using, [101, 101]) for using in reversed(pair)]
    assert recorded().get().name == "test_atomic_commits_all_and_then_runs_the_hooks"
    assert_audited()


def test_one_database_gets_the_same_statements_as_without_the_setting(settings):
    def statements():
        with CaptureQueriesContext(connections["default"]) as captured, atomic(), atomic():
            add("default")
        return [query["sql"].split()[0] for query in captured]

    connections["bank_a"].close()
    with_setting = statements()
    list_databases(settings)

    assert with_setting == statements() == ["BEGIN", "SAVEPOINT", "UPDATE", "RELEASE", "COMMIT"]
    assert connections["bank_a"].connection is None


@on_each_alias
def test_unused_database_may_be_down(using):
    seen = []
    with unreachable("bank_a"), atomic(using), distributed_atomic(*BOTH):
        transaction.on_commit(partial(seen.append, "hook"), using="bank_a")
        with pytest.raises(OperationalError), atomic():
            add(*BOTH)
        add("default")

    assert (seen, visible(*BOTH)) == (["hook"], [101, 100])


def test_error_of_one_databases_commit_is_djangos():
    column = "parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED"
    execute("bank_a", f"ALTER TABLE ledger ADD COLUMN {column}")

    with pytest.raises(IntegrityError) as raised, atomic():
        transaction.on_commit(pytest.fail)
        execute("bank_a", "UPDATE ledger SET parent = 7")

    assert raised.type is IntegrityError
    assert atomic_blocks.open_aliases() == []


def test_failed_shared_commit_is_a_database_error():
    @participant("test.refuse", using="bank_b")
    def refuse(ctx):
        ctx.vote_no("closed")

    with pytest.raises(DatabaseError) as raised, atomic(), distributed_atomic(*BOTH) as tx:
        add(*BOTH)
        tx.enlist("test.refuse")

    assert isinstance(raised.value, TransactionAborted)
    assert (raised.value.participant, visible(*BOTH)) == ("test.refuse", [100, 100])


def test_rollback_flag_and_durable_cover_every_database():
    with atomic("bank_a"):
        assert not Transaction.objects.select_for_update().exists()
        with pytest.raises(RuntimeError, match=r"durable.*ATOMIC_DATABASES"), atomic(durable=True):
            pytest.fail("the block ran")
        with suppress(KeyError), transaction.mark_for_rollback_on_error("bank_a"):
            raise KeyError
        assert transaction.get_rollback()
        with pytest.raises(TransactionManagementError):
            add("default")
        transaction.set_rollback(False)
        add(*BOTH)

    assert visible(*BOTH) == [101, 101]


@on_each_alias
def test_statement_that_bypasses_django_takes_part(using):
    session = connections["bank_a"].connection
    with atomic(using):
        with suppress(KeyError), atomic():
            session.execute("UPDATE ledger SET amount = 5")
            raise KeyError
        session.execute("UPDATE ledger SET amount = amount + 1")
        assert visible("bank_a") == [100]

    assert visible("bank_a") == [101]


def test_named_database_has_its_driver_connection():
    connections["bank_a"].close()
    with suppress(KeyError), atomic("bank_a"):
        connections["bank_a"].connection.execute("UPDATE ledger SET amount = 5")
        raise KeyError

    assert visible("bank_a") == [100]


def test_lock_outlasts_the_first_connection_of_a_database():
    def is_free():
        with suppress(TimeoutError), lock("joining", using="redis", wait=0):
            return True
        return False

    connections.close_all()
    with atomic():
        with lock("joining", using="redis"):
            pass
        add(*BOTH)
        assert not elsewhere(is_free)

    assert elsewhere(is_free)


def test_setting_applies_in_every_spelling_that_the_checks_accept(settings):
    options = dict(settings.COORDINATION)
    options["atomic_databases"] = options.pop("ATOMIC_DATABASES")
    settings.COORDINATION = (options,)

    with atomic():
        assert connections["bank_a"].in_atomic_block


def test_hook_can_begin_another_block():
    with atomic():
        add(*BOTH)
        transaction.on_commit(partial(atomic(add), *BOTH))

    assert visible(*BOTH) == [102, 102]
    assert_audited()


def test_stuck_atomic_handler_loses_its_row_locks_in_every_database():
    orders = queue("stuck", using="database")
    orders.publish("x")
    (message,) = orders.reserve()
    lock_row = partial(execute, "bank_a", "SELECT id FROM ledger FOR UPDATE SKIP LOCKED")

    def handle():
        with suppress(KeyError), atomic():
            add("bank_a")
            raise KeyError
        add("bank_a")
        assert not elsewhere(lock_row)
        assert elsewhere(partial(exactly_once.end_attempt, message, using="default"))
        until(lambda: elsewhere(lock_row))

    with pytest.raises(OperationalError):
        exactly_once.run_once(HandlerAttempt(message), handle, using="default")

    assert visible(*BOTH) == [100, 100]


def test_hook_does_not_run_after_a_failed_commit_inside_another_hook():
    column = "parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED"
    execute("bank_a", f"ALTER TABLE ledger ADD COLUMN {column}")

    @atomic
    def fail_at_commit():
        transaction.on_commit(pytest.fail)
        execute("bank_a", "UPDATE ledger SET parent = 7")

    with pytest.raises(IntegrityError), atomic():
        add("bank_a")
        transaction.on_commit(fail_at_commit)


def test_hook_runs_although_an_earlier_block_lost_an_unused_database():
    seen = []
    with pytest.raises(transaction.TransactionManagementError), atomic():
        add("bank_a")
        connections["bank_a"].close()
    with atomic():
        add("default")
        transaction.on_commit(partial(seen.append, "hook"))

    assert seen == ["hook"]


def test_block_whose_inner_level_was_interrupted_does_not_commit(monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    with pytest.raises(TransactionManagementError), atomic():
        add(*BOTH)
        with monkeypatch.context() as patch, suppress(KeyboardInterrupt), atomic():
            patch.setattr(levels, "_exit_all", interrupt)
    add(*BOTH, cents=10)

    assert visible(*BOTH) == [110, 110]


def test_async_code_is_refused_as_by_django():
    async def enter():
        with atomic():
            pytest.fail("the block ran")

    with pytest.raises(SynchronousOnlyOperation):
        asyncio.run(enter())


@pytest.mark.parametrize(
    "clean_up",
    [
        lambda: atomic_blocks.roll_back_to_depth(connections["bank_a"], 0),
        lambda: database.close_if_in_transaction("default"),
    ],
    ids=["roll_back", "close"],
)
def test_clean_up_of_one_database_ends_a_block_that_was_left_open(clean_up):
    atomic().__enter__()
    atomic().__enter__()
    add(*BOTH, cents=10)

    clean_up()
    add(*BOTH)

    assert visible(*BOTH) == [101, 101]


class Checkout(View):
    def get(self, request):
        add(*BOTH)
        return visible(*BOTH)


@pytest.mark.parametrize("atomic_requests", [["bank_a"], BOTH])
def test_atomic_requests_covers_all_unless_a_view_is_exempt(atomic_requests, monkeypatch, rf):
    for using in atomic_requests:
        monkeypatch.setitem(connections.settings[using], "ATOMIC_REQUESTS", True)
    exempt = transaction.non_atomic_requests(Checkout.as_view())

    assert BaseHandler().make_view_atomic(Checkout.as_view())(rf.get("/")) == [100, 100]
    assert BaseHandler().make_view_atomic(exempt)(rf.get("/")) == [102, 102]
    assert recorded().get().name == "Checkout"


def in_migration(call):
    migration = migrations.Migration("data", "shop")
    migration.operations = [migrations.RunPython(lambda *_: call())]
    migration.atomic = False
    with connections["default"].schema_editor(atomic=False) as editor:
        migration.apply(ProjectState(), editor)


def in_schema_editor(call):
    with connections["default"].schema_editor():
        call()


def in_participant(call):
    @participant("test.reads", using="bank_b")
    def reads(ctx):
        call()

    with distributed_transaction("reads") as tx:
        tx.enlist("test.reads")


def with_autocommit_off(call):
    transaction.set_autocommit(False)
    try:
        call()
    finally:
        connections["default"].close()


def in_own_transaction(call):
    with read_committed("default"):
        call()


@pytest.mark.parametrize(
    "run", [in_migration, in_schema_editor, in_participant, with_autocommit_off, in_own_transaction]
)
def test_exempt_code_gets_djangos_atomic(run):
    spans = []
    note = atomic(lambda: spans.append(connections["bank_a"].in_atomic_block))

    run(note)
    note()

    assert spans == [False, True]


@pytest.mark.parametrize("named", [("default",), BOTH])
def test_test_case_rolls_back_and_captures_hooks(named):
    with as_test_case(*named):
        with TestCase.captureOnCommitCallbacks() as hooks, atomic(durable=True):
            add(*named)
            transaction.on_commit(pytest.fail)
        with suppress(KeyError), atomic(), distributed_atomic(*BOTH):
            add(*named)
            raise KeyError
        assert ({*map(amount, named)}, hooks) == ({101}, [pytest.fail])

    assert visible(*BOTH) == [100, 100]
