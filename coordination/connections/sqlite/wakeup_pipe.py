"""Wakes waiters in other processes on the same host, through one named pipe for each process.

The pipes are next to the SQLite file that the processes share. Writing an id into a pipe wakes the
waiter with that id. A wakeup can be lost, so waiters also poll.
"""

import atexit
import errno
import logging
import os
import secrets
import select
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from coordination import runtime
from coordination.runtime import clock

logger = logging.getLogger(__name__)

POLL_S = 1.0
IDLE_S = 5.0
"""Seconds for which the named pipe and its reader thread are kept after the last waiter leaves."""
_READ_BYTES = 65_536


class WakeupPipe:
    """A named pipe through which other processes wake this one's waiters, and its reader thread."""

    def __init__(
        self,
        database_path: Callable[[], Path],
        *,
        on_notify: Callable[[str], None],
        waiter_count: Callable[[], int],
    ) -> None:
        """Store the callbacks. The pipe is not created before `start`.

        Args:
            database_path: returns the path of the shared SQLite file.
            on_notify: called with each id that is received.
            waiter_count: returns the number of waiters in this process.
        """
        self._database_path = database_path
        self._on_notify, self._waiter_count = on_notify, waiter_count
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-doorbell", self._run, has_work=self._is_open
        )
        _pipes.add(self)
        runtime.register(reset=self._reset_after_fork)

    def _reset(self) -> None:
        self._pipe: int | None = None
        self._path: Path | None = None
        self._name = secrets.token_hex(8)
        self.is_available = True
        """Whether the named pipe can be used. It becomes False if creating the pipe fails."""

    @property
    def name(self) -> str:
        """The name that other processes pass to `send_wakeup`."""
        runtime.check_fork()
        return self._name

    def start(self) -> bool:
        """Create the pipe and start its reader thread, unless they exist.

        Return True if there was no pipe, which means that wakeups may have been missed.
        """
        runtime.check_fork()
        with self._thread.mutex:
            was_open = self._is_open()
            if not was_open:
                self._open()
            if self._is_open():
                self._thread.start()
            return not was_open

    def _is_open(self) -> bool:
        return self._pipe is not None

    def _open(self) -> None:
        self._path = path = _path(self._database_path(), self.name)
        try:
            self._pipe = _create_pipe(path)
            _delete_stale_pipes(self._database_path())
        except OSError as error:
            if self.is_available:
                logger.warning(
                    "Cannot create a named pipe at %s, so waiters will poll instead: %s",
                    path,
                    error,
                )
            self.is_available = False

    def _run(self) -> None:
        pipe = self._pipe
        path = self._path
        assert pipe is not None
        assert path is not None
        rest = b""
        needed_at = clock.monotonic()
        poll = select.poll()
        poll.register(pipe, select.POLLIN)
        while True:
            if poll.poll(POLL_S * 1000):
                with suppress(BlockingIOError):
                    *ids, rest = (rest + os.read(pipe, _READ_BYTES)).split(b"\n")
                    for id_ in ids:
                        self._on_notify(id_.decode(errors="replace"))
            now = clock.monotonic()
            with self._thread.mutex:
                if self._waiter_count():
                    needed_at = now
                elif now - needed_at > IDLE_S or runtime.pausing():
                    self._pipe = None
                    os.close(pipe)
                    path.unlink(missing_ok=True)
                    # Use a new name next time: another process may be about to delete this one as
                    # stale.
                    self._name = secrets.token_hex(8)
                    return

    def delete(self) -> None:
        """Delete the named pipe's file. This is called when the process exits."""
        if self._pipe is not None and self._path is not None:
            self._path.unlink(missing_ok=True)

    def _reset_after_fork(self) -> None:
        """Close the parent's pipe in a forked child, which has no reader thread."""
        if self._pipe is not None:
            os.close(self._pipe)
        self._reset()


def _create_pipe(path: Path) -> int:
    """Create and open a named pipe under a temporary name, then rename it to `path`.

    Other processes delete any pipe that has no reader, so it must be open before they can find it.
    """
    temporary = path.with_name(f"{path.name}-making")
    os.mkfifo(temporary, 0o660)
    # Open it for writing too, so that the reader gets no EOF each time a writer closes it.
    pipe = os.open(temporary, os.O_RDWR | os.O_NONBLOCK)
    temporary.rename(path)
    return pipe


def pipe_names(database_path: Path) -> list[str]:
    """Return the names of the pipes of all processes that share the SQLite file."""
    prefix = _path(database_path, "").name
    try:
        files = os.listdir(database_path.parent)  # noqa: PTH208 - several times as fast as a glob
    except OSError:
        return []
    names = [file.removeprefix(prefix) for file in files if file.startswith(prefix)]
    return [name for name in names if not name.endswith("-making")]


def _delete_stale_pipes(database_path: Path) -> None:
    for name in pipe_names(database_path):
        with suppress(OSError):
            os.close(_open_for_writing(_path(database_path, name)))


def _open_for_writing(path: Path) -> int:
    """Open a pipe for writing. If it has no reader, delete it and raise OSError."""
    try:
        return os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    except OSError as error:
        if error.errno == errno.ENXIO:  # its process was killed before it could delete it
            path.unlink(missing_ok=True)
        raise


def send_wakeup(database_path: Path, name: str, id_: str) -> None:
    """Wake the waiter `id_` in the process whose pipe has this name, if that process is alive."""
    try:
        pipe = _open_for_writing(_path(database_path, name))
    except OSError:
        return
    try:
        os.write(pipe, id_.encode() + b"\n")  # shorter than PIPE_BUF, so the write is atomic
    except OSError:
        pass  # the pipe is full, so its process will wake up anyway
    finally:
        os.close(pipe)


def _path(database_path: Path, name: str) -> Path:
    # "bell" is part of the file name that processes of every version use.
    return database_path.with_name(f"{database_path.name}-bell-{name}")


_pipes: weakref.WeakSet[WakeupPipe] = weakref.WeakSet()


def _delete_all() -> None:
    runtime.check_fork()
    for pipe in list(_pipes):
        pipe.delete()


atexit.register(_delete_all)
