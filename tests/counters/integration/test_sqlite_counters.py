"""Counters in SQLite while other processes lock the file, and cleanup of old rows."""

import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext

import pytest
from django.conf import settings as django_settings
from django.db import connections, transaction
from pytest_django import Settings

from coordination import counter
from coordination.connections.sqlite.django_file import DjangoFile
from coordination.counters.stores.sqlite import store
from coordination.exceptions import StoreUnavailable
from tests.support.counters.counter_stores import LITE, _django_db_helper
from tests.support.deadlines import SHORT_S, within
from tests.support.transactions.ledger import execute

__all__ = ["_django_db_helper"]

HOLDER = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], isolation_level=None)
connection.execute("BEGIN IMMEDIATE")
connection.execute("UPDATE concord_counter SET value = value + 100")
print("holds", flush=True)
sys.stdin.read()
"""

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _stored(sqlite_counters: str, settings: Settings) -> None:
    configured = django_settings.COORDINATION
    settings.COORDINATION = configured | {"DEFAULT": sqlite_counters, "ROUTES": []}


@pytest.fixture
def hasty(_stored: None, settings: Settings) -> None:
    stores = django_settings.COORDINATION["STORES"]
    mine = stores[LITE] | {"OPTIONS": {"DEADLINE": SHORT_S}}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {LITE: mine}}


@contextmanager
def held_by_another() -> Iterator[subprocess.Popen[str]]:
    """Let another process hold an open write transaction on the file."""
    name = str(connections.settings[LITE]["NAME"])
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLDER, name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert holder.stdout is not None
    assert holder.stdout.readline() == "holds\n"
    try:
        yield holder
    finally:
        holder.kill()
        holder.communicate()


@pytest.mark.alone
@pytest.mark.usefixtures("hasty")
def test_a_process_stopped_in_the_middle_of_a_change_is_an_error_within_the_deadline() -> None:
    c = counter("a")
    c.add(1)
    with held_by_another() as holder:
        holder.send_signal(signal.SIGSTOP)
        for call in (lambda: c.add(1), lambda: c.set(5), lambda: c.add_many([1, 2])):
            with within(SHORT_S):
                with pytest.raises(StoreUnavailable, match="locked"):
                    call()
        assert c.get() == 1

    # The process was killed mid-transaction, so its change is rolled back.
    assert c.add(1) == 2


@pytest.mark.usefixtures("hasty")
def test_threads_take_turns_and_wait_no_longer_than_the_deadline() -> None:
    def add() -> int:
        try:
            return counter("a").add(1)
        finally:
            connections[LITE].close()

    with ThreadPoolExecutor(1) as thread:
        with DjangoFile(LITE, store=LITE).transaction(1_000):
            refusal = thread.submit(add).exception()
        assert isinstance(refusal, StoreUnavailable)
        assert "other threads" in str(refusal)
        assert thread.submit(add).result() == 1


def test_project_busy_timeout_is_restored() -> None:
    c = counter("a")
    c.add(1)

    assert execute(LITE, "PRAGMA busy_timeout") == [(5000,)]


def test_another_process_sees_a_change_at_once() -> None:
    counter("a").add(7, op_id="seven")

    with sqlite3.connect(str(connections.settings[LITE]["NAME"])) as other:
        rows = other.execute("SELECT name, value, version FROM concord_counter").fetchall()
    other.close()
    assert rows == [("a", 7, 1)]


@pytest.mark.parametrize("joined", [False, True])
def test_expired_results_and_old_events_are_deleted(
    monkeypatch: pytest.MonkeyPatch, joined: bool
) -> None:
    c = counter("a")
    c.add_many([(1, f"op-{number}") for number in range(20)])
    c.add(1, op_id="kept")
    execute(LITE, "UPDATE concord_counter_answer SET until_us = 1 WHERE call <> 'kept'")
    monkeypatch.setattr(store, "CLEANUP_SHARE", 1.0)
    monkeypatch.setattr(store, "EVENTS_KEPT", 5)
    with transaction.atomic(using=LITE) if joined else nullcontext():
        c.add(1)

    assert execute(LITE, "SELECT call FROM concord_counter_answer") == [("kept",)]
    assert [past.version for past in c.history()] == [22, 21, 20, 19, 18]
    assert c.add(1, op_id="kept") == 21


def test_call_without_an_op_id_stores_no_result() -> None:
    c = counter("a")
    c.add(1)
    c.compare_and_set(5, 6)

    assert execute(LITE, "SELECT count(*) FROM concord_counter_answer") == [(0,)]


def test_missing_tables_error_suggests_migrate() -> None:
    execute(LITE, "DROP TABLE concord_counter")

    for call in (counter("a").get, lambda: counter("a").add(1)):
        with pytest.raises(StoreUnavailable, match="migrate"):
            call()
