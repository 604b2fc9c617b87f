"""A lock decides whether a transaction commits, and changes nothing else about its commit."""

import asyncio
import secrets
from contextlib import ExitStack, asynccontextmanager, suppress
from contextvars import Context
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import DatabaseError, IntegrityError, connections, transaction
from django.db.transaction import atomic

from coordination import CommitRefused, LockLost, distributed_transaction, lock
from coordination.connections.django_db import commit_guards
from coordination.locks.stores.backends import lock_store
from tests.support.testing.case_transactions import as_test_case
from tests.support.threads import at_once, disconnected
from tests.support.transactions.block.writes import add, four_ledgers, list_databases, visible
from tests.support.transactions.ledger import ALIASES, amount, execute
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1, newest="all"),
]

DEFERRED_WORK = """
CREATE TABLE invoice (id int PRIMARY KEY);
CREATE TABLE line (invoice int REFERENCES invoice DEFERRABLE INITIALLY DEFERRED);
CREATE FUNCTION bill() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_sleep(0.3);
    INSERT INTO line VALUES (new.amount);
    INSERT INTO invoice VALUES (new.amount);
    NOTIFY billed;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER bill AFTER UPDATE ON ledger INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION bill()"""


@pytest.fixture
def made():
    return partial(lock, f"test:{secrets.token_hex(6)}", using="database")


def force(made):
    lock.force_release(made().name, using="database", actor="ada", reason="a test")


def let_lapse(made, grant):
    until(lambda: grant.lost and not made().info().holders)


# Deferred triggers


@pytest.mark.parametrize(
    ("listed", "written", "read"),
    [((), "default", "default"), (ALIASES, "default", "bank_a"), (ALIASES, "bank_a", "default")],
    ids=["plain", "written_store", "read_store"],
)
def test_deferred_trigger_runs_in_the_commit(listed, written, read, made, settings):
    list_databases(settings, *listed)
    execute(written, DEFERRED_WORK)
    try:
        with made(), atomic(written):
            amount(read)
            add(written)
            execute(written, "SET LOCAL statement_timeout = '200ms'")  # which COMMIT ignores

        assert execute(written, "SELECT id FROM invoice") == [(101,)]
    finally:
        execute(written, "DROP FUNCTION bill CASCADE; DROP TABLE line, invoice")


def test_deferred_violation_is_reported_as_without_the_lock(made, settings):
    list_databases(settings, *ALIASES)
    execute("bank_a", "ALTER TABLE ledger ADD UNIQUE (amount) DEFERRABLE INITIALLY DEFERRED")

    with pytest.raises(IntegrityError), made(), atomic("bank_a"):
        amount("default")
        execute("bank_a", "INSERT INTO ledger VALUES (2, 100)")

    assert made().acquire(wait=10)


# Lapsed leases


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    ("event", "commits"),
    [
        (lambda made, grant: None, True),
        (lambda made, grant: lock_store("database").renew([grant.request]), True),
        (lambda made, grant: at_once(lambda: made().acquire(wait=0).release()), False),
        (lambda made, grant: force(made), False),
    ],
    ids=["unwanted", "deleted_by_late_renewal", "taken_and_released", "forced"],
)
def test_lapsed_holder_commits_unless_another_has_had_the_lock(event, commits, made):
    with suppress(CommitRefused), atomic(), made(ttl=0.1, renew=False) as grant:
        add("default")
        let_lapse(made, grant)
        event(made, grant)

    assert amount("default") == 100 + commits


@pytest.mark.guarantee(name="guarded-commit")
def test_lapsed_holder_without_a_claim_pins_the_row_that_each_grant_needs(made):
    unlocked = f"""
        SELECT 1 FROM concord_lock WHERE name = '{made().name}' FOR NO KEY UPDATE SKIP LOCKED"""
    find_unlocked = partial(at_once, lambda: execute("default", unlocked))

    with atomic(), made(ttl=0.1, renew=False) as grant:
        add("default")
        let_lapse(made, grant)
        lock_store("database").renew([grant.request])  # deletes the lapsed claim
        assert find_unlocked() == [[(1,)]]
        commit_guards.pin_early(connections["default"])
        assert find_unlocked() == [[]]


def test_lease_may_lapse_before_an_inline_participant_is_submitted(made):
    with pytest.raises(LockLost) as raised, made(ttl=0.1, renew=False) as grant:
        let_lapse(made, grant)
        with distributed_transaction("late") as tx:
            tx.enlist("test.home.add", cents=1)

    assert not isinstance(raised.value, CommitRefused)
    assert amount("default") == 101


@pytest.mark.guarantee(name="guarded-commit")
def test_lapsed_holder_is_refused_where_the_pin_is_not_exact(made):
    with pytest.raises(CommitRefused), made(ttl=0.1, renew=False) as grant, atomic():
        execute("default", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        add("default")
        let_lapse(made, grant)

    assert amount("default") == 100


# CommitRefused


def test_refusal_is_a_lost_lock_and_a_database_error(made):
    with pytest.raises(CommitRefused) as raised, made(), atomic():
        add("default")
        force(made)

    assert isinstance(raised.value, LockLost)
    assert isinstance(raised.value, DatabaseError)
    assert (raised.value.code, raised.value.applied) == ("lock_lost", False)


@pytest.mark.parametrize("listed", [(), ALIASES], ids=["plain", "block"])
def test_refusal_in_a_hook_does_not_pass_for_that_of_the_committed_work(listed, made, settings):
    list_databases(settings, *listed)

    def hook():
        with made(), atomic():
            add("default", cents=10)
            force(made)

    with pytest.raises(LockLost, match="do not repeat") as raised, atomic():
        add("default")
        transaction.on_commit(hook)

    assert not isinstance(raised.value, CommitRefused)
    assert amount("default") == 101


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("named", ["default", "bank_a"])
def test_sequential_commit_is_refused_before_its_first_database(named, made, settings):
    options = {"UNSAFE_SEQUENTIAL_COMMIT": True, "NEVER_PREPARE": ["default", "bank_a"]}
    list_databases(settings, *ALIASES, **options)

    with pytest.raises(CommitRefused), made(), atomic(named):
        add("default", "bank_a")
        force(made)
    with made(), atomic(named):
        add("default", "bank_a")

    assert visible("default", "bank_a") == [101, 101]


# Autocommit off


@pytest.fixture
def manual():
    transaction.set_autocommit(False)
    yield
    transaction.rollback()
    transaction.set_autocommit(True)


@pytest.mark.parametrize("end", [transaction.commit, transaction.rollback])
def test_manual_transaction_keeps_the_lock_until_its_end(end, made, manual):
    with made():
        add("default")
    assert made().info().holders

    end()

    assert not made().info().holders


def test_each_manual_transaction_under_the_lock_is_guarded(made, manual):
    with pytest.raises(LockLost), made():
        add("default")
        transaction.commit()
        add("default")
        force(made)
        with pytest.raises(CommitRefused):
            transaction.commit()

    assert visible("default") == [101]


def test_lock_is_released_at_once_if_no_manual_transaction_has_begun(made, manual):
    with made():
        add("default")
        transaction.commit()

    assert not made().info().holders


# Generators and exit stacks


def write_and_lose(made):
    with atomic():
        add("default")
        force(made)


def test_generator_is_guarded_in_each_context_that_resumes_it(made):
    def stream():
        with made():
            yield
            write_and_lose(made)

    steps = stream()
    Context().run(next, steps)
    with pytest.raises(CommitRefused):
        Context().run(next, steps)

    assert amount("default") == 100


def test_async_generator_is_guarded_in_each_task_that_resumes_it(made):
    @asynccontextmanager
    async def helper():
        async with made():
            yield

    async def stream():
        async with helper():
            yield
            await sync_to_async(write_and_lose)(made)

    async def read():
        steps = stream()
        await asyncio.gather(anext(steps))
        await asyncio.gather(anext(steps))

    with pytest.raises(CommitRefused):
        async_to_sync(read)()

    assert amount("default") == 100


def test_tasks_share_no_lock_through_a_generator_that_runs_their_loop(made):
    async def hold(is_held, has_written):
        with suppress(LockLost):
            async with made():
                is_held.set()
                await has_written.wait()

    async def work():
        is_held, has_written = asyncio.Event(), asyncio.Event()
        holder = asyncio.create_task(hold(is_held, has_written))
        await is_held.wait()
        try:
            await sync_to_async(disconnected)(partial(write_and_lose, made))
        finally:
            has_written.set()
            await holder

    def serve():
        yield asyncio.run(work())

    next(serve())

    assert amount("default") == 101


def test_open_statement_outlasts_the_rollback_of_its_savepoint(made):
    with pytest.raises(CommitRefused), ExitStack() as stack, atomic():
        with suppress(ZeroDivisionError), atomic():
            stack.enter_context(made())
            raise ZeroDivisionError
        add("default")
        force(made)

    assert amount("default") == 100


# TestCase


@pytest.mark.parametrize("listed", [(), ALIASES], ids=["plain", "block"])
def test_atomic_in_a_test_case_is_refused_like_a_commit(listed, made, settings):
    list_databases(settings, *listed)

    with as_test_case(*ALIASES):
        with made(), atomic():
            add("default")
        assert not made().info().holders
        with pytest.raises(CommitRefused), made(), atomic():
            add("default")
            force(made)

        assert amount("default") == 101


def test_thousand_locks_guard_one_transaction(made):
    names = [f"{made().name}:{number}" for number in range(1000)]

    with pytest.raises(CommitRefused, match=":777"), atomic(), ExitStack() as stack:
        for name in names:
            stack.enter_context(lock(name, using="database", ttl=120))
        add("default")
        lock.force_release(names[777], using="database", actor="ada", reason="a test")

    assert amount("default") == 100
    assert not connections["default"].in_atomic_block
    assert not lock(names[0], using="database").info().holders
