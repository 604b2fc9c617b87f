"""With the lock in a transaction's own database, two exclusive holders never both commit."""

import os
import random
import secrets
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial

import pytest
from django.db import connections
from django.db.transaction import atomic

from coordination import CoordinationError, LockLost, distributed_atomic, lock
from coordination.connections.django_db import commit_guards
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.django_db.pending_query import PendingQuery
from coordination.locks.observe import stale_writes
from coordination.locks.observe.records import LockRefusal
from coordination.runtime import clock
from tests.support.locks.observers import audit, observe
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.transactions.block.callers import DECIDED, kill_at, paused_at
from tests.support.transactions.block.writes import (
    add,
    closing,
    four_ledgers,
    list_databases,
    visible,
)
from tests.support.transactions.ledger import ALIASES, amount, execute, prepared
from tests.support.waiting import pass_time, until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BOTH = ("default", "bank_a")


@pytest.fixture
def made():
    return partial(lock, f"test:{secrets.token_hex(6)}", using="database")


def force(made):
    return lock.force_release(made().name, using="database", actor="ada", reason="a test")


def with_participant():
    with distributed_atomic("default") as tx:
        add("default")
        tx.enlist("test.a.add", cents=1)


def reads_default():
    amount("default")
    add("bank_a")


@pytest.mark.guarantee(name="guarded-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    ("listed", "named", "work"),
    [
        ((), "default", partial(add, "default")),
        (ALIASES, "default", partial(add, "default")),
        (ALIASES, "default", partial(add, *BOTH)),
        (ALIASES, "bank_a", partial(add, *BOTH)),
        (ALIASES, "default", reads_default),
        (ALIASES, "default", with_participant),
        (ALIASES, "bank_b", with_participant),
    ],
    ids=["plain", "one", "prepared", "decider", "only_read", "participant", "last_agent"],
)
def test_unnoticed_loss_rolls_the_transaction_back(listed, named, work, made, settings):
    list_databases(settings, *listed)

    with pytest.raises(LockLost, match="cannot commit"), atomic(named):
        with made():
            work()
        force(made)

    assert visible(*BOTH) == [100, 100]
    until(lambda: not any(map(prepared, ALIASES)))
    with made(), atomic(named):
        work()
    assert sum(visible(*BOTH)) > 200


def test_each_refused_commit_is_recorded_and_own_records_are_saved(made, monkeypatch):
    monkeypatch.setattr(stale_writes, "DEADLINE_MS", 10_000)
    monkeypatch.setattr(stale_writes, "_pool", stale_writes._pool.__wrapped__)
    monkeypatch.setattr(stale_writes, "_throttle", stale_writes.StaleWriteThrottle())

    with pytest.raises(LockLost), made() as grant:
        force(made)
        for _ in range(2):
            with pytest.raises(LockLost), atomic():
                add("default")
        with OwnAtomic("default"):
            add("default", cents=10)

    assert amount("default") == 110
    assert LockRefusal.objects.filter(token=grant.token, what__startswith="commit").count() == 2


@pytest.mark.parametrize(
    "setting",
    [
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; UPDATE ledger SET amount = 1",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; UPDATE ledger SET amount = 1",
        "UPDATE ledger SET amount = 1; SET TRANSACTION READ ONLY",
        "UPDATE ledger SET amount = 1; SET LOCAL search_path = pg_catalog",
    ],
)
def test_healthy_holder_commits(setting, made):
    with atomic():
        execute("default", setting)
        with made() as grant:
            grant.renew()

    assert amount("default") == 1


def test_migrations_run_under_a_lock_before_the_pin_exists(made):
    execute("default", "ALTER FUNCTION concord_lock_pin RENAME TO concord_lock_later")
    with made(), atomic():
        execute("default", "ALTER FUNCTION concord_lock_later RENAME TO concord_lock_pin")
        add("default")

    assert amount("default") == 101
    with made():  # which notices the function again
        pass


def test_pin_shares_the_message_of_commit(made, monkeypatch):
    sent = []
    send = PendingQuery.__init__
    monkeypatch.setattr(PendingQuery, "__init__", lambda *args: sent.append(args[2]) or send(*args))

    with made(), atomic():
        add("default")

    (message,) = sent
    assert b"concord_lock_pin" in message
    assert message.endswith(b"; COMMIT")


@pytest.mark.guarantee(name="guarded-commit")
def test_committing_holder_keeps_its_lock_and_delays_no_other_call(made, settings, tmp_path):
    list_databases(settings, *ALIASES)

    def work():
        with suppress(LockLost), made(), atomic():
            add(*BOTH)

    with paused_at("branch.prepare.after", work, tmp_path):
        assert len(force(made)) == 1
        assert made().acquire(wait=0) is None

    with made(wait=60):
        assert visible(*BOTH) == [101, 101]
    observe()
    assert audit().violations == 0


def test_waiter_frees_the_lock_of_an_abandoned_commit(made, settings, tmp_path):
    list_databases(settings, *ALIASES)

    def work():
        with made(ttl=2), atomic():
            add(*BOTH)

    kill_at(DECIDED, work, tmp_path)

    with made(wait=60):
        assert visible(*BOTH) == [101, 101]


def test_next_holder_finds_the_rows_of_a_commit_that_the_locks_database_decided(
    made, settings, tmp_path
):
    list_databases(settings, *ALIASES)

    def work():
        with made(), atomic("bank_a"):
            add(*BOTH)

    with atomic():
        amount("bank_a")
        with ThreadPoolExecutor(1) as thread:
            thread.submit(closing, partial(kill_at, DECIDED, work, tmp_path)).result()
        force(made)
        with made():
            assert amount("bank_a") == 101


def count_lost_updates(made, aliases, *, is_lock_first, seconds):
    """Let four processes add to a row, while they are frozen and the lock is taken from them."""
    target = aliases[-1]
    ends_at = clock.monotonic() + seconds

    def increment():
        with ExitStack() as stack:
            blocks = [made(ttl=0.5, wait=5), atomic()]
            for block in blocks if is_lock_first else reversed(blocks):
                stack.enter_context(block)
            balance = amount(target)
            pass_time(0.01)
            execute(target, "UPDATE ledger SET amount = %s WHERE id = 1", balance + 1)
            execute("default", "INSERT INTO ledger VALUES (%s, 0)", secrets.randbits(30) + 2)

    def work():
        while clock.monotonic() < ends_at:
            with suppress(CoordinationError):
                increment()
        return True

    connections.close_all()
    children = [fork(work) for _ in range(4)]
    chance = random.Random(1)
    while clock.monotonic() < ends_at:
        victim = chance.choice(children)
        os.kill(victim, signal.SIGSTOP)
        pass_time(chance.choice([0.02, 0.02, 0.1, 0.7]))
        os.kill(victim, signal.SIGCONT)
        for _ in range(5):
            with suppress(CoordinationError):
                force(made)
            pass_time(0.04)
    assert all([succeeded(child) for child in children])  # noqa: C419 - it waits for each
    with made(wait=60), atomic():
        ((commits,),) = execute("default", "SELECT count(*) FROM ledger WHERE id > 1")
        assert commits > 0
        return commits - (amount(target) - 100)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_lock_first", [True, False])
@pytest.mark.parametrize("aliases", [("default",), BOTH], ids=["one", "two"])
def test_no_update_is_lost_under_pauses_and_forced_releases(
    aliases, is_lock_first, made, settings, request
):
    list_databases(settings, *(aliases if len(aliases) > 1 else ()))
    seconds = 60 if request.config.getoption("soak") else 4

    assert count_lost_updates(made, aliases, is_lock_first=is_lock_first, seconds=seconds) == 0


@pytest.mark.soak
@pytest.mark.parametrize("aliases", [("default",), BOTH], ids=["one", "two"])
def test_updates_are_lost_without_the_pin(aliases, made, settings, monkeypatch):
    list_databases(settings, *(aliases if len(aliases) > 1 else ()))
    monkeypatch.setattr(commit_guards, "_pin", lambda *_, **__: ())

    assert count_lost_updates(made, aliases, is_lock_first=True, seconds=8) > 0
