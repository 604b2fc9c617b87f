"""An `atomic()` does no work for a database that no code touches, and no code can tell."""

import gc
import itertools
import sys
import threading
import weakref
from contextlib import suppress
from functools import partial

import django.db
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections, transaction
from django.db.transaction import TransactionManagementError, atomic

from coordination.connections.django_db import (
    atomic_blocks,
    dormant,
    guard_scopes,
    lazy_transaction,
    patches,
)
from coordination.transactions.block import databases, levels, open_block
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.runtime.garbage import without_collection
from tests.support.runtime.interrupting import is_interrupted
from tests.support.testing.case_transactions import as_test_case
from tests.support.transactions.block.writes import (
    add,
    four_ledgers,
    list_databases,
    more_aliases,
    visible,
)
from tests.support.transactions.ledger import amount

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest="all"),
]

LISTED = ("default", "bank_a", "bank_b")
UPDATE = "UPDATE ledger SET amount = amount + 1 WHERE id = 1"


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *LISTED)


@without_collection()
def count_calls(act):
    """Return how many Python and built-in functions the second run of `act` calls."""
    events = []
    act()
    sys.setprofile(lambda _frame, event, _arg: events.append(event))
    try:
        act()
    finally:
        sys.setprofile(None)
    return events.count("call") + events.count("c_call")


def test_untouched_database_costs_one_call(settings):
    tenants = [f"tenant{number}" for number in range(10)]

    def nest():
        with atomic(), atomic(), suppress(KeyError), atomic():
            raise KeyError

    with more_aliases(tenants):
        before = count_calls(nest)
        list_databases(settings, *LISTED, *tenants)
        for alias in tenants[:2]:
            connections[alias].ensure_connection()
        after = count_calls(nest)
        list_databases(settings)

    assert before <= 740  # of which the oldest supported asgiref adds 80
    assert after - before <= len(tenants)


def test_concords_own_questions_wake_no_database():
    bank = connections["bank_a"]
    with atomic():
        assert atomic_blocks.open_aliases() == list(LISTED)
        assert guard_scopes.open_transactions() == [connections["default"]]
        assert not transaction.get_rollback()
        assert patches.trapped_alias(bank) == "bank_a"


def test_order_of_first_accesses_does_not_change_the_order_of_the_databases():
    with atomic("bank_a"):
        add("bank_b", "default")
        assert list(open_block.of(connections["bank_a"]).databases) == ["bank_a", *LISTED[::2]]


def state_of(connection):
    return (
        connection.in_atomic_block,
        connection.autocommit,
        connection.needs_rollback,
        [level.savepoint for level in connection.atomic_blocks],
        [sid is None for sid in connection.savepoint_ids],
    )


def fail_without_savepoint():
    with suppress(KeyError), atomic("bank_a", savepoint=False):
        raise KeyError


def fail_with_savepoint():
    with suppress(KeyError), atomic("bank_a"):
        raise KeyError


def enter_while_marked():
    connections["bank_a"].needs_rollback = True
    with atomic("bank_a"):
        pass


def test_first_access_finds_the_state_of_the_named_database():
    kept = connections["default"]
    named = connections["bank_a"]
    original_class = type(kept)
    ways = [
        lambda: kept,
        lambda: django.db.connection,
        lambda: connections.all(initialized_only=True)[0],
    ]
    steps = [
        lambda: None,
        fail_with_savepoint,
        fail_without_savepoint,
        enter_while_marked,
        partial(transaction.set_rollback, True, "bank_a"),
    ]
    for reach, step in itertools.product(ways, steps):
        with atomic("bank_a"), atomic("bank_a"), atomic("bank_a", savepoint=False):
            step()
            assert state_of(reach()) == state_of(named)
        assert type(kept) is type(connections["bank_b"]) is original_class
        assert state_of(kept) == state_of(named)


def test_first_access_may_set_the_mark_for_rollback():
    bank = connections["bank_a"]
    with pytest.raises(transaction.TransactionManagementError), atomic():
        add("default")
        bank.needs_rollback = True

    assert visible("default") == [100]


def test_cursors_and_methods_from_before_the_block_write_inside_it():
    bank = connections["bank_a"]
    cursor = bank.cursor()
    open_cursor = bank.cursor
    writes = [
        cursor.execute,
        cursor.cursor.execute,
        bank.connection.execute,
        lambda sql: open_cursor().execute(sql),
    ]
    for number, write in enumerate(writes, start=1):
        with suppress(KeyError), atomic():
            write(UPDATE)
            raise KeyError
        with atomic():
            with suppress(KeyError), atomic():
                write(UPDATE)
                raise KeyError
            write(UPDATE)
        assert amount("bank_a") == 100 + number


def test_savepoints_from_before_the_first_access_undo_writes_and_hooks():
    seen = []
    with atomic():
        with suppress(KeyError), atomic():
            transaction.on_commit(pytest.fail, using="bank_a")
            raise KeyError
        sid = connections["default"].savepoint()
        add("bank_b")
        transaction.savepoint_rollback(sid)
        transaction.on_commit(partial(seen.append, "hook"), using="bank_b")
        assert seen == []

    assert (seen, amount("bank_b")) == (["hook"], 100)


@pytest.mark.parametrize("statement", ["SAVEPOINT", "RELEASE"])
def test_first_access_while_a_level_begins_or_ends(statement):
    def look_around(execute, sql, *args):
        if sql.startswith(statement):
            assert connections["bank_b"].in_atomic_block
        return execute(sql, *args)

    with connections["bank_a"].execute_wrapper(look_around), atomic():
        add("bank_a")
        with atomic():
            pass
        assert state_of(connections["bank_b"]) == state_of(connections["default"])
        add("bank_b")

    assert visible(*LISTED) == [100, 101, 101]


def test_first_access_from_async_code():
    bank = connections["bank_a"]

    async def work():
        assert bank.in_atomic_block  # in the event loop's thread
        await sync_to_async(add)("bank_a", "bank_b")

    with suppress(KeyError), atomic():
        async_to_sync(work)()
        assert [amount(using) for using in LISTED] == [100, 101, 101]
        raise KeyError

    assert visible(*LISTED) == [100, 100, 100]


def test_first_access_in_a_test_case():
    bank = connections["bank_a"]
    with as_test_case(*LISTED):
        with suppress(KeyError), atomic():
            bank.cursor().execute(UPDATE)
            raise KeyError
        assert amount("bank_a") == 100


def test_first_access_in_a_forked_child_is_rejected():
    def write():
        with pytest.raises(TransactionManagementError, match="forked inside atomic"):
            add("bank_a")
        return True

    connections["bank_a"].close()
    with atomic():
        assert succeeded(fork(write))


def test_no_write_commits_by_itself_after_an_interrupted_first_access():
    bank = connections["bank_a"]
    bank.ensure_connection()
    for module in (dormant, patches, levels, databases, lazy_transaction):
        for call in itertools.count(1):
            with suppress(KeyError), atomic(), atomic():
                was_interrupted = is_interrupted(lambda: bank.alias, module, call)
                assert state_of(bank) == state_of(connections["default"])
                add("bank_a")
                raise KeyError
            assert (amount("bank_a"), bank.in_atomic_block) == (100, False)
            if not was_interrupted:
                break


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_thread_that_ends_inside_a_block_keeps_no_connection():
    references = []

    def leave_open():
        references.extend(weakref.ref(connections[using]) for using in LISTED)
        atomic().__enter__()

    thread = threading.Thread(target=leave_open)
    thread.start()
    thread.join()
    gc.collect()

    assert [reference() for reference in references] == [None] * len(LISTED)
