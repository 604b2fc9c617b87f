"""The sweeper frees the rows of a coordinated block whose caller has died, before the deadline."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from coordination import distributed_atomic
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import run_poller
from coordination.transactions.recovery import dead_callers, sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.transactions.block.writes import (
    PAIRS,
    add,
    four_ledgers,
    on_each_pair,
    visible,
)
from tests.support.transactions.crashes.grid_runner import _come_to, all_ended
from tests.support.transactions.ledger import ALIASES, execute, prepared
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

AGED = "UPDATE concord_transaction SET created_at = created_at - interval '2 seconds'"


@pytest.fixture(autouse=True)
def long_timers(settings, through_coordinator):
    """Leave nothing but the check of the caller to finish a block during a test."""
    timers = settings.COORDINATION["TRANSACTIONS"] | {"DEADLINE": 3600, "PATIENCE": 3600}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": timers}


def stop_caller(pair, step, number, folder):
    def write():
        with distributed_atomic(*pair):
            add(*pair)

    return _come_to(step, number, write, folder)


def sweep():
    execute("default", AGED)
    sweeper.sweep_once()
    return Transaction.objects.get()


def is_freed():
    return sweep().outcome is not None and not any(map(prepared, ALIASES))


@contextmanager
def sweeping():
    stop = threading.Event()
    poller = Poller("default")
    with ThreadPoolExecutor(2) as threads:
        threads.submit(sweeper.run, stop, poller)
        threads.submit(run_poller, poller, stop)
        try:
            yield
        finally:
            stop.set()


@pytest.mark.guarantee(name="atomic-commit")
@on_each_pair
def test_block_is_aborted_if_its_caller_dies_before_the_decision(pair, tmp_path):
    stop_caller(pair, "branch.prepare.after", signal.SIGKILL, tmp_path)

    until(is_freed)

    assert dead_callers.REASON in Transaction.objects.get().reason
    assert visible(*pair) == [100, 100]


@on_each_pair
def test_block_is_committed_if_its_caller_dies_after_the_deciding_commit(pair, tmp_path):
    is_last_resource = pair == PAIRS["last_resource"]
    step = "branch.commit.after" if is_last_resource else "branch.finish.before"
    stop_caller(pair, step, signal.SIGKILL, tmp_path)

    until(is_freed)

    assert visible(*pair) == [101, 101]


def test_slow_caller_is_left_alone_until_it_dies(tmp_path):
    pid = stop_caller(PAIRS["last_agent"], "branch.prepare.after", signal.SIGSTOP, tmp_path)
    try:
        assert sweep().outcome is None
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)

    with sweeping():
        until(lambda: not prepared("bank_a"))


@on_each_pair
def test_wrong_suspicion_aborts_in_every_database(pair, tmp_path, monkeypatch):
    pid = stop_caller(pair, "branch.prepare.after", signal.SIGSTOP, tmp_path)
    monkeypatch.setattr(dead_callers, "_is_connected", lambda session: False)
    try:
        # SQLite's lock keeps the sweeper from deciding for a last resource that is still running.
        suspected = sweep().outcome
    finally:
        os.kill(pid, signal.SIGCONT)
        os.waitpid(pid, 0)
    until(all_ended)

    assert suspected == "aborted" or pair == PAIRS["last_resource"]
    committed = Transaction.objects.get().outcome == "committed"
    assert visible(*pair) == [100 + committed] * 2


def test_caller_behind_a_pooler_is_never_suspected(pool, tmp_path):
    pid = stop_caller(PAIRS["last_agent"], "branch.prepare.after", signal.SIGSTOP, tmp_path)
    try:
        assert sweep().outcome is None
    finally:
        os.kill(pid, signal.SIGCONT)
        os.waitpid(pid, 0)

    assert visible(*PAIRS["last_agent"]) == [101, 101]
