"""The sidecar: Concord's own SQLite file next to the project's, for short transactions.

It is never the file that Django writes, because a second connection to that file would wait for the
caller's own `atomic()` to end. Each transaction has a deadline. All threads of a process share one
connection, since SQLite allows only one writer at a time anyway.

The connection is closed before each fork, because it must not be carried into a child: see "How To
Corrupt An SQLite Database File", section 2.6, on sqlite.org.
"""

import random
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from coordination import runtime
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.format_stamps import FormatCheck
from coordination.exceptions import NotSupportedByStore, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines
from coordination.runtime.finalizers import quiet_at_exit

DEADLINE_MS = 2_000
FORK_TIMEOUT_S = 2.0
"""How long a fork waits for another thread to finish its transaction on the SQLite file."""
PAUSE_S, PAUSE_S_MAX = 0.000_05, 0.001
"""The first and the longest retry delay, in seconds, while another process has the file locked.

A write takes about 0.1 ms.
"""

VERSION_MIN = (3, 35)
"""The oldest supported SQLite version: the first that has the RETURNING clause."""

MOUNTS = Path("/proc/self/mountinfo")
_REMOTE = ("nfs", "cifs", "smb", "afs", "ceph", "gluster", "lustre", "gpfs", "fuse.sshfs", "ocfs")
"""The types of network filesystems, where SQLite's locks do not work."""


def require_supported_version(store: str) -> None:
    """Raise NotSupportedByStore if Python's SQLite library is too old for a database store."""
    if sqlite3.sqlite_version_info < VERSION_MIN:
        installed = ".".join(map(str, sqlite3.sqlite_version_info))
        raise NotSupportedByStore(
            f"Store {store!r} needs SQLite 3.35 or later, and Python uses SQLite {installed}. "
            "Upgrade the SQLite library, or put the store in PostgreSQL or Redis.",
            store=store,
        )


def is_in_memory(name: str) -> bool:
    """Return whether the NAME of a SQLite database means one in memory."""
    if not name.startswith("file:"):
        return name == ":memory:"
    return name.startswith("file::memory:") or "mode=memory" in name or "vfs=memdb" in name


def network_filesystem(path: Path) -> str | None:
    """Return the type of the network filesystem of `path`, or None if local or unknown."""
    try:
        lines = MOUNTS.read_text().splitlines()
    except OSError:
        return None
    folder = path.resolve().parent
    best, kind = -1, ""
    for line in lines:
        # proc(5): ID, parent, device, root, mount point, options…, "-", type, source, …
        before, _, after = line.partition(" - ")
        point = Path(before.split(" ")[4].replace("\\040", " "))
        if (folder == point or point in folder.parents) and len(point.parts) >= best:
            best, kind = len(point.parts), after.split(" ")[0]
    return kind if kind.startswith(_REMOTE) else None


class Sidecar:
    """A separate SQLite file for Concord's locks, next to the project's database file.

    The file is opened, or created, on first use.
    """

    def __init__(
        self,
        store: str,
        get_path: Callable[[], Path],
        schema: Sequence[str],
        *,
        application: int,
        format_check: FormatCheck | None = None,
    ) -> None:
        """Store the arguments, without opening the file.

        Args:
            store: the store's alias, for error messages.
            get_path: returns the file's current path, which a test may change.
            schema: the SQL of each schema version, applied in order.
            application: SQLite's application_id, which tells this file from other programs' files.
            format_check: must pass before the file is opened.
        """
        self._store = store
        self._get_path = get_path
        self._schema = schema
        self._application = application
        self._format_check = format_check
        # An RLock knows its owner, so a thread cannot release it without holding it. That matters
        # because a signal handler, such as Celery's soft time limit, may raise just before or after
        # acquiring.
        self._mutex = runtime.reentrant_mutex()
        self._connection: sqlite3.Connection | None = None
        self._opened: tuple[Path, int, int] | None = None
        """The path, device and inode of the open file."""
        runtime.register(
            before_fork=self._before_fork,
            after_fork_in_parent=self._after_fork,
            after_fork=self._after_fork_in_child,
            after_patch=self._replace_mutex,
        )

    @quiet_at_exit
    def __del__(self) -> None:
        """Close the file when the store is discarded, as after a change of settings."""
        if self._connection is not None:
            self._connection.close()

    @property
    def path(self) -> Path:
        """The SQLite file's path. Raises NotSupportedByStore if the store has no location for the
        file.
        """
        return self._get_path()

    @contextmanager
    def transaction(self, deadline_ms: int, *, reads: bool = False) -> Iterator[sqlite3.Connection]:
        """Run the block in one transaction, and commit it unless the block raises.

        Pass `reads=True` for a read-only block. The transaction then blocks no writer, and sees a
        snapshot taken at its first statement.

        Raises:
            StoreUnavailable: the transaction was not applied.
            OutcomeUnknown: the commit failed in a way that leaves its outcome unknown.
            NotSupportedByStore: the file has no usable path, for example on a network filesystem.
        """
        runtime.check_fork()
        # Garbage collection can finalize a generator anywhere, and that may release a lock. SQLite
        # would crash if a connection were used or closed in the middle of its own call.
        if self._mutex._is_owned():  # type: ignore[attr-defined]
            raise self._unavailable(
                "this thread is in the middle of another call to the SQLite file"
            )
        if not deadlines.cap_ms(1):
            raise self._unavailable("the call's deadline has passed")
        until = deadlines.cap(clock.monotonic() + deadline_ms / 1000)
        try:
            if not self._mutex.acquire(timeout=max(0.0, until - clock.monotonic())):
                raise self._unavailable("timed out while another thread is still using the file")
            try:
                connection = self._begin(until, "BEGIN" if reads else "BEGIN IMMEDIATE")
                yield connection
                self._commit(connection)
            except BaseException as error:
                self._roll_back_if_open()
                if isinstance(error, sqlite3.Error):
                    raise self._unavailable(str(error)) from error
                raise
        finally:
            try:  # noqa: SIM105 - a signal could interrupt entering `suppress`
                self._mutex.release()
            except RuntimeError:
                pass  # the mutex was never acquired

    def close(self) -> None:
        """Close the file. The next call opens it again."""
        runtime.check_fork()
        with self._mutex:
            self._close()

    def _begin(self, until: float, begin: str) -> sqlite3.Connection:
        if (check := self._format_check) is not None and not check.is_waived:
            check.require(None, until)
            self._format_check = None
        try:
            connection = self._open(until)
            retry_while_busy(lambda: connection.execute(begin), until)
        except (sqlite3.Error, OSError) as error:
            self._close()
            raise self._unavailable(str(error)) from error
        return connection

    def _open(self, until: float) -> sqlite3.Connection:
        path = self._get_path()
        if self._connection is not None and self._opened == file_identity(path):
            return self._connection
        # The file was moved or replaced, so new processes would not see writes to the old one.
        self._close()
        require_supported_version(self._store)
        if (kind := network_filesystem(path)) is not None:
            raise NotSupportedByStore(
                f"Store {self._store!r}: {path} is on {kind}, a network filesystem, where "
                "SQLite's locks do not work. Set OPTIONS['LOCATION'] to a path on a local disk.",
                store=self._store,
            )
        connection = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
        self._connection = connection
        retry_while_busy(lambda: connection.execute("PRAGMA journal_mode = WAL"), until)
        # FULL is not needed: a power cut that loses the last commits also kills all lock holders,
        # which are on this host.
        connection.execute("PRAGMA synchronous = NORMAL")
        self._migrate(connection, until)
        self._opened = file_identity(path)
        return connection

    def _migrate(self, connection: sqlite3.Connection, until: float) -> None:
        if _read_header(connection) == (self._application, len(self._schema)):
            return
        # Take the write lock: another process may be creating the tables right now.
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
        application, version = _read_header(connection)
        (tables,) = connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()
        if tables and (application != self._application or version > len(self._schema)):
            raise sqlite3.DatabaseError(
                "the SQLite lock file belongs to another program or to a later version of Concord"
            )
        return version

    def _commit(self, connection: sqlite3.Connection) -> None:
        try:
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            rolled_back = connection.in_transaction and self._roll_back(connection)
            if rolled_back:
                raise self._unavailable(str(error)) from error
            raise OutcomeUnknown(
                f"Store {self._store!r}: SQLite's COMMIT failed but may have taken effect, so the "
                f"outcome is unknown: {error}.",
                store=self._store,
                reason=str(error),
            ) from error

    def _roll_back_if_open(self) -> None:
        """Roll back any open transaction, which would block the writers of other processes."""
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

    def _unavailable(self, reason: str) -> StoreUnavailable:
        return StoreUnavailable(
            f"Store {self._store!r} in {self._get_path()}: not applied: {reason}.",
            store=self._store,
            reason=reason,
        )

    # Fork handlers

    def _before_fork(self) -> None:
        if self._mutex.acquire(timeout=FORK_TIMEOUT_S):
            self._close()

    def _after_fork(self) -> None:
        with suppress(RuntimeError):  # `_before_fork` timed out
            self._mutex.release()

    def _replace_mutex(self) -> None:
        self._mutex = runtime.reentrant_mutex()

    def _after_fork_in_child(self) -> None:
        self._replace_mutex()
        if self._connection is not None:
            _inherited.append(self._connection)  # closing it would drop the parent's locks
            self._connection = self._opened = None


def _read_header(connection: sqlite3.Connection) -> tuple[int, int]:
    """Return the file's application id and schema version."""
    (application,) = connection.execute("PRAGMA application_id").fetchone()
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    return application, version


def retry_while_busy(attempt: Callable[[], object], until: float) -> None:
    """Call `attempt`, and retry it for as long as SQLite reports that the file is locked.

    Raises sqlite3.OperationalError if the file is still locked at the deadline `until`.
    """
    pause_s = PAUSE_S
    while True:
        try:
            attempt()
        except sqlite3.OperationalError as error:
            # SQLite's own busy handler sleeps up to 100 ms, which lets newcomers overtake.
            if classify(error) is not ErrorKind.CONFLICT or clock.monotonic() >= until:
                raise
        else:
            return
        time.sleep(pause_s * (0.5 + random.random()))  # noqa: S311
        pause_s = min(PAUSE_S_MAX, pause_s * 2)


def file_identity(path: Path) -> tuple[Path, int, int] | None:
    """Return what changes when a file is replaced, or None if the file does not exist."""
    try:
        stat = path.stat()
    except FileNotFoundError:
        return None
    return path, stat.st_dev, stat.st_ino


_inherited: list[sqlite3.Connection] = []
