"""Opens the sidecar, the separate SQLite file that holds a store's locks.

If the database path is a symlink, the sidecar is beside the symlink's target. Concord's first
version put it beside the symlink itself. Such an old sidecar is merged into the current one and
replaced with a symlink to it.
"""

import os
import secrets
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

from coordination import registry
from coordination.connections.sqlite.sidecar import Sidecar
from coordination.kernel.settings.values import StoreSettings
from coordination.locks.stores.sqlite.lock_state import SCHEMA
from coordination.runtime import clock

APPLICATION = 0x434F4E4C
"""The `PRAGMA application_id` that identifies a file as Concord's lock file: "CONL" in ASCII."""
RETIRED = 2**31 - 1
"""The `PRAGMA user_version` set on an old lock file once its locks are copied to the current file.

No version of Concord opens a file with this value.
"""


def sidecar_of(store: StoreSettings) -> Sidecar:
    """Return the separate SQLite file that holds a store's locks, without opening it."""
    return Sidecar(
        store.alias,
        partial(registry.sidecar_path, store),
        SCHEMA,
        application=APPLICATION,
        on_open=partial(_adopt_legacy_file, store),
    )


def _adopt_legacy_file(store: StoreSettings, shared: sqlite3.Connection, until: float) -> None:
    """Replace the lock file that Concord's first version used with a symlink to the current file.

    If a separate lock file exists at the old path, its locks are first merged into the current
    file, which is open as `shared`.
    """
    legacy = registry.legacy_sidecar_path(store)
    if legacy is None:
        return
    target = registry.sidecar_path(store).resolve()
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
    """Merge the old SQLite lock file `source` into the current lock file, `target`.

    The locks are copied through `shared`, the open connection to `target`, and committed. `source`
    is then replaced with a symlink to `target`.
    """
    timeout = max(0.0, until - clock.monotonic())
    with closing(sqlite3.connect(source, timeout=timeout, isolation_level=None)) as old:
        old.execute("BEGIN IMMEDIATE")
        if old.execute("PRAGMA user_version").fetchone() == (RETIRED,):
            shared.execute("ROLLBACK")
            return
        if old.execute("PRAGMA application_id").fetchone() == (APPLICATION,):
            _copy_rows(old, shared)
        elif old.execute("SELECT 1 FROM sqlite_master").fetchone():
            raise sqlite3.DatabaseError(
                f"Concord needs the path {source} for its SQLite lock file (the sidecar), but a "
                "file is already there and Concord did not create it. Move the file away."
            )
        shared.execute("COMMIT")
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
