"""Opens the sidecar file of a SQLite store, and merges the one that an earlier version used.

The first release kept the sidecar beside the database's symlink instead of beside its target. Its
processes check the file's inode before each call. Replacing their file with a symlink therefore
moves them to the shared sidecar while they run.
"""

import os
import secrets
import sqlite3
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from coordination import clock, registry
from coordination.connections.sqlite import Sidecar
from coordination.kernel.settings import StoreSettings
from coordination.locks.stores.sqlite_turn import SCHEMA

APPLICATION = 0x434F4E4C
"""SQLite's application_id: "CONL"."""
RETIRED = 2**31 - 1
"""The user_version of a merged file. No version of Concord opens it."""


def sidecar_of(store: StoreSettings) -> Sidecar:
    """Return the sidecar of a store, without opening it."""
    return Sidecar(
        store.alias,
        partial(registry.sidecar_path, store),
        SCHEMA,
        application=APPLICATION,
        on_open=partial(_adopt_legacy_file, store),
    )


def _adopt_legacy_file(store: StoreSettings, shared: sqlite3.Connection, until: float) -> None:
    """Make the sidecar path of the first release lead to the shared file."""
    legacy = registry.legacy_sidecar_path(store)
    if legacy is None:
        return
    target = registry.sidecar_path(store).resolve()
    # Fails if the file exists, or in a read-only directory, where no old process can have one.
    with suppress(OSError):
        legacy.symlink_to(os.path.relpath(target, legacy.parent.resolve()))
    if not legacy.exists() or (source := legacy.resolve()) == target:
        return
    shared.execute(f"PRAGMA busy_timeout = {max(0, int((until - clock.monotonic()) * 1000))}")
    # The shared file is locked first, so that one process at a time merges.
    shared.execute("BEGIN IMMEDIATE")
    if legacy.resolve() == target:
        shared.execute("ROLLBACK")
    else:
        _merge(source, target, shared, until)
    shared.execute("PRAGMA busy_timeout = 0")


def _merge(source: Path, target: Path, shared: sqlite3.Connection, until: float) -> None:
    """Copy the locks of `source`, commit `shared`, and replace `source` with a symlink."""
    timeout = max(0.0, until - clock.monotonic())
    with closing(sqlite3.connect(source, timeout=timeout, isolation_level=None)) as old:
        old.execute("BEGIN IMMEDIATE")  # old processes wait from here on
        if old.execute("PRAGMA user_version").fetchone() == (RETIRED,):
            shared.execute("ROLLBACK")
            return
        if old.execute("PRAGMA application_id").fetchone() == (APPLICATION,):
            _copy_rows(old, shared)
        elif old.execute("SELECT 1 FROM sqlite_master").fetchone():
            raise sqlite3.DatabaseError(f"{source} is not a sidecar of Concord's; move it away")
        shared.execute("COMMIT")
        # A call that already waits for this file must fail, and not grant a lock in it.
        old.execute("DROP TABLE IF EXISTS claim")
        old.execute(f"PRAGMA user_version = {RETIRED}")
        link = source.with_name(f"{source.name}-{secrets.token_hex(4)}")
        link.symlink_to(os.path.relpath(target, source.parent))
        link.replace(source)
        old.execute("COMMIT")


def _copy_rows(old: sqlite3.Connection, shared: sqlite3.Connection) -> None:
    shared.execute(
        "UPDATE clock SET token = max(token, ?)", old.execute("SELECT token FROM clock").fetchone()
    )
    tables = ["claim", "answer"]
    # Two histories cannot share positions. The observer notices the gap and resyncs.
    if shared.execute("SELECT 1 FROM event").fetchone() is None:
        tables.append("event")
    for table in tables:
        rows = old.execute(f"SELECT * FROM {table}")  # noqa: S608
        marks = ", ".join("?" * len(rows.description))
        shared.executemany(f"INSERT OR IGNORE INTO {table} VALUES ({marks})", rows)  # noqa: S608
