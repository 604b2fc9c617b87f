"""Merges the SQLite lock file of 0.1.0 into the current one.

If the database's path is a symlink, the lock file is beside the symlink's target. 0.1.0 put it
beside the symlink itself. That file is replaced with a symlink, so a repeat finds nothing to do.
"""

import os
import secrets
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Final

from django.db import connections

from coordination import registry
from coordination.kernel.settings.values import StoreSettings
from coordination.locks.stores.sqlite.sidecar import APPLICATION, sidecar_of

TIMEOUT_MS: Final = 10_000


def merge_old_file(store: StoreSettings) -> None:
    """Copy the locks and the highest token of the store's old lock file, if it has one."""
    name = Path(str(connections.settings[store.using]["NAME"]))
    source = Path(f"{name}-locks")
    if store.options.get("location") or not name.is_symlink() or not source.exists():
        return
    source, target = source.resolve(), registry.sidecar_path(store).resolve()
    if source == target:
        return
    with closing(sqlite3.connect(source, timeout=TIMEOUT_MS / 1000, isolation_level=None)) as old:
        old.execute("BEGIN IMMEDIATE")
        if old.execute("PRAGMA application_id").fetchone() == (APPLICATION,):
            with closing(sidecar_of(store)) as current, current.transaction(TIMEOUT_MS) as shared:
                _copy_rows(old, shared)
        elif old.execute("SELECT 1 FROM sqlite_master").fetchone():
            return  # another program's file, which Concord no longer needs to replace
        link = source.with_name(f"{source.name}-{secrets.token_hex(4)}")
        link.symlink_to(os.path.relpath(target, source.parent))
        link.replace(source)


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
