"""The SQLite store under process and file failures."""

import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from django.db import connections, transaction
from pytest_django import DjangoDbBlocker, Settings

from coordination import lock, multilock
from coordination.connections.sqlite.sidecar import Sidecar, network_filesystem
from coordination.exceptions import NotOwner, NotSupportedByStore, StoreUnavailable
from coordination.health import checks
from coordination.locks.stores.sqlite.store import SqliteLocks
from tests.support.deadlines import SHORT_S, within
from tests.support.locks.contenders import all_served, child, holding, kill, waiting
from tests.support.locks.lock_stores import SQLITE
from tests.support.locks.notifications import acquire_when_woken
from tests.support.locks.sqlite_locks import (
    events,
    hasty,
    in_the_middle,
    look,
    sidecar,
    store,
)
from tests.support.locks.store_requests import held, make_request
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import pass_time, until

__all__ = ["hasty", "store"]

pytestmark = pytest.mark.usefixtures("store")


# The caller's transaction


def test_a_lock_is_taken_inside_a_transaction_that_has_written(
    django_db_blocker: DjangoDbBlocker,
) -> None:
    with django_db_blocker.unblock():
        with connections[SQLITE].cursor() as cursor:
            cursor.execute("CREATE TABLE mine (n INTEGER)")
        with transaction.atomic(using=SQLITE):
            with connections[SQLITE].cursor() as cursor:
                cursor.execute("INSERT INTO mine VALUES (1)")
            grant = held(lock("a").acquire())
            transaction.set_rollback(True, using=SQLITE)
        assert lock("a").info().token == grant.token
        grant.release()


def test_lock_file_is_beside_the_database_or_at_the_location_option(
    settings: Settings, tmp_path: Path
) -> None:
    held(lock("a").acquire()).release()
    assert sidecar().exists()

    elsewhere = {"BACKEND": "database", "USING": SQLITE, "OPTIONS": {"LOCATION": tmp_path / "x"}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"other": elsewhere}, "DEFAULT": "other"}
    held(lock("a").acquire()).release()
    assert (tmp_path / "x").exists()


@pytest.mark.parametrize("name", [":memory:", "file:memorydb_x?mode=memory&cache=shared"])
def test_a_database_in_memory_is_refused_before_anything_is_opened(
    name: str, tmp_path: Path
) -> None:
    connections.settings[SQLITE]["NAME"] = name

    with pytest.raises(NotSupportedByStore, match=r"OPTIONS\['LOCATION'\]"):
        lock("a").acquire()
    found = checks.check_database_stores(None)
    assert [message.id for message in found] == ["concord.E017"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("kind", "expected"), [("nfs4", "nfs4"), ("ext4", None)])
def test_network_filesystem_is_detected(
    kind: str, expected: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = tmp_path / "mountinfo"
    listed.write_text(
        "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n"
        f"40 22 0:35 / {tmp_path}/far rw shared:2 - {kind} server:/x rw\n"
    )
    monkeypatch.setattr("coordination.connections.sqlite.sidecar.MOUNTS", listed)

    assert network_filesystem(tmp_path / "far" / "db") == expected
    assert network_filesystem(tmp_path / "near") is None
    listed.unlink()
    assert network_filesystem(tmp_path / "far" / "db") is None


# Processes that fail


def test_transaction_of_a_killed_process_is_rolled_back(
    store: SqliteLocks,
) -> None:
    before = held(lock("a").acquire())
    before.release()
    with child(in_the_middle(store, lambda: os.kill(os.getpid(), signal.SIGKILL))) as pid:
        os.waitpid(pid, 0)

        with lock("a") as grant:
            assert before.token < grant.token < before.token + 10**12


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize(
    "verb",
    [
        lambda store: store.acquire(make_request("a"), waiter_ttl_ms=5_000),
        lambda store: store.release(make_request("a")),
        lambda store: store.renew([make_request("a")]),
        lambda store: lock.force_release("a", reason="stuck", actor="operator"),
        lambda store: lock.request_revoke("a", reason="deploy"),
        lambda store: lock("a").info(),
        lambda store: store.contended(),
        lambda store: store.highest_token(),
        lambda store: store.raise_tokens(1),
        lambda store: lock("a", renew=False).acquire(),
    ],
)
def test_call_blocked_by_a_frozen_transaction_raises_within_the_deadline(
    verb: Callable[[SqliteLocks], object], hasty: SqliteLocks, tmp_path: Path
) -> None:
    begun = tmp_path / "begun"
    with child(in_the_middle(hasty, lambda: (begun.touch(), signal.pause()))):
        until(begun.exists)
        with within(SHORT_S), pytest.raises(StoreUnavailable) as told:
            verb(hasty)
    assert told.value.applied is False
    held(lock("a").acquire()).release()


def test_killed_holder_blocks_only_until_its_lease_expires() -> None:
    with child(holding(SQLITE, "a", ttl=1)) as pid:
        until(lambda: lock("a").info().holders != ())
        kill(pid)
        acquire_when_woken(lock("a"))


def test_killed_waiter_is_skipped_and_its_pipe_removed() -> None:
    holder = held(lock("a").acquire())
    with child(waiting(SQLITE, "a")) as pid:
        until(lambda: len(lock("a").info().waiters) == 1)
        until(lambda: len(pipes()) == 1)
        kill(pid)
        with ThreadPoolExecutor(1) as thread:
            alive = thread.submit(lock("a", wait=20).acquire)
            until(lambda: len(lock("a").info().waiters) == 2)
            holder.release()
            held(alive.result(20)).release()
    assert len(pipes()) <= 1  # this process's own pipe


def pipes() -> list[Path]:
    """Return the open pipes. One that is still being created has another ending."""
    return list(sidecar().parent.glob(f"{sidecar().name}-bell-*[0-9a-f]"))


@pytest.mark.usefixtures("without_polling")
def test_a_waiter_in_another_process_is_woken_at_once() -> None:
    holder = held(lock("a", ttl=600).acquire())

    def wait_for_it() -> bool:
        acquire_when_woken(lock("a")).release()
        return True

    pid = fork(wait_for_it)
    until(lambda: len(lock("a").info().waiters) == 1)
    until(lambda: len(pipes()) == 1)
    pass_time(0.1)  # let the waiter fall asleep
    holder.release()

    assert succeeded(pid)


def test_waiter_polls_without_notifications(store: SqliteLocks) -> None:
    holder = held(lock("a").acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lock("a", wait=20).acquire)
        until(lambda: len(lock("a").info().waiters) == 1)
        # Another process would find no pipe. This process notifies its own waiters directly.
        with store._sidecar.transaction(1_000) as db:
            db.execute("UPDATE claim SET bell = '0000' WHERE state = 'waiting'")
        holder.release()
        held(waiter.result(20)).release()


def test_a_forked_child_does_not_hold_what_its_parent_holds() -> None:
    grant = held(lock("a", ttl=2).acquire())

    def in_child() -> bool:
        try:
            grant.release()
        except NotOwner:
            with lock("of-the-child"):
                return grant.lost is not None and lock("a").acquire(wait=0) is None
        return False

    pid = fork(in_child)
    with lock("of-the-parent"):
        pass
    assert succeeded(pid)
    assert grant.lost is None
    grant.renew()
    grant.release()


def test_fork_during_concurrent_calls_leaves_both_processes_working() -> None:
    def work(number: int) -> None:
        for _ in range(20):
            with lock(f"n{number}", wait=30):
                pass

    def in_child() -> bool:
        work(100)
        return True

    with ThreadPoolExecutor(4) as threads:
        working = [threads.submit(work, number) for number in range(4)]
        children = [fork(in_child) for _ in range(4)]
        for each in working:
            each.result(60)
    assert [succeeded(each) for each in children] == [True] * 4
    assert look("PRAGMA integrity_check") == [("ok",)]


def test_contending_processes_all_acquire_without_overlap(tmp_path: Path) -> None:
    assert all_served(SQLITE, tmp_path, processes=8, rounds=10) == []
    positions = [position for position, _, _ in events()]
    assert len(positions) >= 2 * 80
    assert positions == list(range(1, len(positions) + 1))


# The file


def test_replaced_file_is_reopened(tmp_path: Path) -> None:
    grant = held(lock("a", ttl=0.6).acquire())
    sidecar().rename(tmp_path / "away")

    other = held(lock("a", renew=False).acquire())

    assert other.token > grant.token
    until(lambda: grant.lost is not None)
    other.release()


def test_concurrent_creation_of_the_file_is_not_mistaken_for_a_foreign_file(
    store: SqliteLocks,
) -> None:
    for _ in range(5):
        store._sidecar.close()
        for left in sidecar().parent.glob(f"{sidecar().name}*"):
            left.unlink()
        children = [fork(lambda: store.highest_token() == 0) for _ in range(8)]
        assert [succeeded(each) for each in children] == [True] * 8


def test_store_closes_its_file_when_settings_change(tmp_path: Path) -> None:
    left = Sidecar("a", lambda: tmp_path / "file", ["CREATE TABLE t (n INTEGER)"], application=7)
    with left.transaction(2_000) as connection:
        pass
    del left

    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        connection.execute("SELECT 1")


def test_foreign_file_is_left_alone() -> None:
    with sqlite3.connect(sidecar()) as connection:
        connection.execute("CREATE TABLE theirs (n INTEGER)")
    connection.close()

    with pytest.raises(StoreUnavailable, match="Concord") as told:
        lock("a").acquire()
    assert told.value.applied is False


def test_a_folder_that_cannot_be_written_to_is_an_error() -> None:
    connections.settings[SQLITE]["NAME"] = Path("/nowhere/at/all")

    with pytest.raises(StoreUnavailable, match="unable to open"):
        lock("a").acquire()


def test_interrupted_transaction_unlocks_the_file(tmp_path: Path) -> None:
    program = [sys.executable, "-m", "tests.support.locks.interrupted_sidecar"]
    ran = subprocess.run(
        [*program, str(tmp_path / "file"), "0.4"],
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr[-2000:]
    assert int(ran.stdout) > 20


@pytest.mark.parametrize("taken", [lock, multilock])
def test_a_generator_collected_in_the_middle_of_a_call_disturbs_nothing(
    store: SqliteLocks, taken: Callable[[str], AbstractContextManager[object]]
) -> None:
    def unfinished() -> Iterator[None]:
        with taken("a"):
            yield

    collected = unfinished()
    next(collected)
    with store._sidecar.transaction(store.deadline_ms) as db:
        collected.close()
        assert db.in_transaction
    held(lock("a").acquire(wait=20)).release()
