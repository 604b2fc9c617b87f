"""A SQLite file of our own beside the project's: short transactions, each with a deadline.

It is never the file that Django writes: a second connection to that one would wait for the end of
the caller's own `atomic()`. One connection a process serves all its threads in turn, because SQLite
lets one writer in at a time anyhow.

Source: sqlite.org, "How To Corrupt An SQLite Database File", 2.6: a connection, and what SQLite
remembers of it, must not be carried over a fork. So it is closed before each.
"""

import random
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from coordination import clock, runtime
from coordination.connections.mounts import network_filesystem
from coordination.exceptions import NotSupportedByStore, OutcomeUnknown, StoreUnavailable

DEADLINE_MS = 2_000
FORK_S = 2.0
"""How long a fork waits for a call that is under way."""
PAUSE_S, PAUSE_S_MAX = 0.000_05, 0.001
"""Between two tries to write, while another process does: its transaction takes a tenth of this."""

VERSION_MIN = (3, 35)
"""The first version with RETURNING."""

_BUSY = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


def require_supported_version(store: str) -> None:
    """Raise NotSupportedByStore if Python's SQLite library is too old for a database store."""
    if sqlite3.sqlite_version_info < VERSION_MIN:
        found = ".".join(map(str, sqlite3.sqlite_version_info))
        raise NotSupportedByStore(
            f"Store {store!r} needs SQLite 3.35 or later, and Python uses SQLite {found}. Upgrade "
            "the SQLite library, or put the store in PostgreSQL or Redis.",
            store=store,
        )


def is_in_memory(name: str) -> bool:
    """Return whether the NAME of a SQLite database means one in memory."""
    if not name.startswith("file:"):
        return name == ":memory:"
    return name.startswith("file::memory:") or "mode=memory" in name or "vfs=memdb" in name


class Sidecar:
    """One file, opened with the first call and made if need be."""

    def __init__(
        self,
        store: str,
        place: Callable[[], Path],
        schema: Sequence[str],
        *,
        application: int,
        on_open: Callable[[sqlite3.Connection, float], None] | None = None,
    ) -> None:
        """Describe it; nothing is opened.

        Args:
            store: alias of the store, for errors.
            place: where the file is now; a test may move it.
            schema: what makes each version of its tables out of the one before.
            application: SQLite's application_id, so that a stranger's file is not taken for ours.
            on_open: is called with each new connection and the deadline, before its first use.
        """
        self._store = store
        self._place = place
        self._schema = schema
        self._application = application
        self._on_open = on_open
        # It knows its thread, so that nobody gives back what he did not get: a signal's handler may
        # raise, as Celery's soft time limit does, the moment before or after he got it.
        self._mutex = threading.RLock()
        self._connection: sqlite3.Connection | None = None
        self._opened: tuple[Path, int, int] | None = None
        """Path, device and inode of what is open."""
        runtime.register(
            before_fork=self._before_fork,
            after_fork_in_parent=self._after_fork,
            after_fork=self._after_fork_in_child,
            after_patch=self._replace_mutex,
        )

    def __del__(self) -> None:
        """Other settings leave a store behind, and nobody else closes it."""
        if self._connection is not None:
            self._connection.close()

    @property
    def path(self) -> Path:
        """Where it is. Raises NotSupportedByStore when it can be nowhere."""
        return self._place()

    @contextmanager
    def transaction(self, deadline_ms: int, *, reads: bool = False) -> Iterator[sqlite3.Connection]:
        """Write in one transaction, which a clean end of the block commits.

        One that only `reads` keeps nobody from writing, and sees the file as it is at its first
        statement.

        Raises StoreUnavailable when it did not take place, OutcomeUnknown when its end is not
        known, NotSupportedByStore when the file cannot be where it should.
        """
        runtime.check_fork()
        # Garbage is collected anywhere, and a generator that ends so may give back a lock. SQLite
        # would crash when a connection is used, or closed, in the middle of its own work.
        if self._mutex._is_owned():  # type: ignore[attr-defined]
            raise self._unavailable("this thread is in the middle of another call")
        until = clock.monotonic() + deadline_ms / 1000
        try:
            if not self._mutex.acquire(timeout=max(0.0, until - clock.monotonic())):
                raise self._unavailable("another thread is still at it")
            try:
                connection = self._begun(until, "BEGIN" if reads else "BEGIN IMMEDIATE")
                yield connection
                self._commit(connection)
            except BaseException as error:
                self._undo()
                if isinstance(error, sqlite3.Error):
                    raise self._unavailable(str(error)) from error
                raise
        finally:
            try:  # noqa: SIM105 - to enter `suppress` is a moment for another signal
                self._mutex.release()
            except RuntimeError:
                pass  # it was not to be had

    def close(self) -> None:
        """Close the file; the next call opens it again."""
        runtime.check_fork()
        with self._mutex:
            self._close()

    def _begun(self, until: float, begin: str) -> sqlite3.Connection:
        try:
            connection = self._open(until)
            retry_while_busy(lambda: connection.execute(begin), until)
        except (sqlite3.Error, OSError) as error:
            self._close()
            raise self._unavailable(str(error)) from error
        return connection

    def _open(self, until: float) -> sqlite3.Connection:
        path = self._place()
        if self._connection is not None and self._opened == _identity(path):
            return self._connection
        # The file was moved, or replaced: whoever comes new would not see what is done in this one.
        self._close()
        require_supported_version(self._store)
        if (kind := network_filesystem(path)) is not None:
            raise NotSupportedByStore(
                f"Store {self._store!r}: {path} is on {kind}. SQLite's locks hold on the disks of "
                "one host only: name a place there in OPTIONS['LOCATION'].",
                store=self._store,
            )
        connection = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
        self._connection = connection
        retry_while_busy(lambda: connection.execute("PRAGMA journal_mode = WAL"), until)
        # Not FULL: a power cut that takes the last commits takes all holders, on this host, too.
        connection.execute("PRAGMA synchronous = NORMAL")
        self._migrate(connection, until)
        if self._on_open is not None:
            self._on_open(connection, until)
        self._opened = _identity(path)
        return connection

    def _migrate(self, connection: sqlite3.Connection, until: float) -> None:
        if _marks(connection) == (self._application, len(self._schema)):
            return
        # Alone: another process may just be making the tables.
        retry_while_busy(lambda: connection.execute("BEGIN IMMEDIATE"), until)
        try:
            for version in self._schema[self._version(connection) :]:
                for statement in version.split(";\n"):
                    connection.execute(statement)
            connection.execute(f"PRAGMA application_id = {self._application}")
            connection.execute(f"PRAGMA user_version = {len(self._schema)}")
        except BaseException:
            self._roll_back(connection)
            raise
        connection.execute("COMMIT")

    def _version(self, connection: sqlite3.Connection) -> int:
        application, version = _marks(connection)
        (tables,) = connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()
        if tables and (application != self._application or version > len(self._schema)):
            raise sqlite3.DatabaseError(
                "the file is not ours, or a later version of Concord has made it"
            )
        return version

    def _commit(self, connection: sqlite3.Connection) -> None:
        try:
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            undone = connection.in_transaction and self._roll_back(connection)
            if undone:
                raise self._unavailable(str(error)) from error
            raise OutcomeUnknown(
                f"Store {self._store!r}: its outcome is unknown: {error}.",
                store=self._store,
                reason=str(error),
            ) from error

    def _undo(self) -> None:
        """Leave nothing open that would keep other processes from writing."""
        if self._connection is not None and self._connection.in_transaction:
            self._roll_back(self._connection)

    def _roll_back(self, connection: sqlite3.Connection) -> bool:
        try:
            connection.execute("ROLLBACK")
        except sqlite3.Error:
            self._close()
            return False
        return True

    def _close(self) -> None:
        connection, self._connection, self._opened = self._connection, None, None
        if connection is not None:
            with suppress(sqlite3.Error):
                connection.close()

    def _unavailable(self, why: str) -> StoreUnavailable:
        return StoreUnavailable(
            f"Store {self._store!r} in {self._place()}: not applied: {why}.",
            store=self._store,
            reason=why,
        )

    # Around a fork

    def _before_fork(self) -> None:
        if self._mutex.acquire(timeout=FORK_S):
            self._close()

    def _after_fork(self) -> None:
        with suppress(RuntimeError):  # it was not to be had
            self._mutex.release()

    def _replace_mutex(self) -> None:
        self._mutex = threading.RLock()

    def _after_fork_in_child(self) -> None:
        self._replace_mutex()
        if self._connection is not None:
            _inherited.append(self._connection)  # closing it would be the parent's undoing
            self._connection = self._opened = None


def _marks(connection: sqlite3.Connection) -> tuple[int, int]:
    """Whose file it is, and the version of its tables."""
    (application,) = connection.execute("PRAGMA application_id").fetchone()
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    return application, version


def retry_while_busy(attempt: Callable[[], object], until: float) -> None:
    """Try again while another process writes. Raises sqlite3.OperationalError at `until`."""
    pause_s = PAUSE_S
    while True:
        try:
            attempt()
        except sqlite3.OperationalError as error:
            # SQLite's own busy handler sleeps up to 100 ms, and whoever comes new gets in first.
            if error.sqlite_errorcode & 0xFF not in _BUSY or clock.monotonic() >= until:
                raise
        else:
            return
        time.sleep(pause_s * (0.5 + random.random()))  # noqa: S311
        pause_s = min(PAUSE_S_MAX, pause_s * 2)


def _identity(path: Path) -> tuple[Path, int, int] | None:
    try:
        found = path.stat()
    except FileNotFoundError:
        return None
    return path, found.st_dev, found.st_ino


_inherited: list[sqlite3.Connection] = []
