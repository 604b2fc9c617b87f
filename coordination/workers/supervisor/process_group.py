"""A process group that cannot outlive the process that created it, even after `kill -9`.

A small guard process in the group reads from a pipe whose other end only the creator holds. The
kernel closes that end when the creator exits, and the guard then kills the whole group, including
the processes that its members have started. The group is not the terminal's foreground group, so
Ctrl-C reaches only the creator.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from coordination.workers.supervisor.forking import ForkedProcess

_GUARD: Final = (
    "import os, signal; "
    "[signal.signal(s, signal.SIG_IGN) for s in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)]; "
    "os.read(0, 1); os.killpg(0, signal.SIGKILL)"
)


class GuardedGroup:
    """Starts child processes in a process group that is killed when this process exits.

    A separate guard process does the killing, so it works even after `kill -9`.
    """

    def __init__(self) -> None:
        self._read_end, self._write_end = os.pipe()
        self.guard = self._start_guard(group=0)
        self._id = self.guard.pid

    def start(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        descriptors: Sequence[int] = (),
    ) -> subprocess.Popen[bytes]:
        """Start a process in the group, with its standard output and error going to one pipe."""
        self.keep_guarded()
        return subprocess.Popen(  # noqa: S603 - this project's manage.py, without a shell
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            process_group=self._id,
            pass_fds=descriptors,
        )

    def fork(self, main: Callable[[], object], detach: Callable[[], object]) -> ForkedProcess:
        """Run `main` in a forked process in the group. See `ForkedProcess` for `detach`."""

        def detach_from_guard() -> None:
            self._close_pipe()  # or the guard would not notice that the parent has exited
            detach()

        self.keep_guarded()
        return ForkedProcess(main, process_group=self._id, detach=detach_from_guard)

    def keep_guarded(self) -> None:
        """Restart the guard process if it has died.

        The guard's job is to kill the whole process group when this process exits.
        """
        if self.guard.poll() is None:
            return
        try:
            self.guard = self._start_guard(group=self._id)
        except PermissionError:  # the group ended with its last member
            self.guard = self._start_guard(group=0)
            self._id = self.guard.pid

    def close(self) -> None:
        """Kill every process that is still in the group."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._id, signal.SIGKILL)
        self.guard.wait()
        self._close_pipe()

    def _close_pipe(self) -> None:
        os.close(self._read_end)
        os.close(self._write_end)

    def _start_guard(self, *, group: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen(  # noqa: S603 - a constant program
            [sys.executable, "-I", "-S", "-c", _GUARD],
            stdin=self._read_end,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            process_group=group,
        )
