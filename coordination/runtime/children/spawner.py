"""Starts a pool's children as new interpreters, on a system where the fork server is unsafe."""

import io
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, BinaryIO, Final, NoReturn

from coordination.runtime.children import exit_handlers, signal_actions
from coordination.runtime.children.guards import ChildGuard

LOAD_S: Final = 120.0
"""How long a new interpreter may take to load the project."""
_PROGRAM: Final = f"""
import pickle, sys
control, *descriptors = map(int, sys.argv[1:])
stream = open(control, "rb")
sys.path[:], sys.argv[:], ignored = pickle.load(stream)
from {__name__} import run_child
run_child(stream, descriptors, ignored)
"""


class _ImportablePickler(pickle.Pickler):
    """Rejects the functions and classes of the main script, which a child does not run."""

    def reducer_override(self, value: Any) -> Any:
        if getattr(value, "__module__", None) == "__main__":
            raise pickle.PicklingError(f"{value!r} is defined in the main script")
        return NotImplemented


class InterpreterSpawner:
    """Has the methods of `ForkServer`. Its children are also killed when this process exits."""

    def __init__(
        self, main: Callable[..., object], *, set_up: Callable[[], object], ignored: Sequence[int]
    ) -> None:
        """Each child calls `set_up`, and only then imports `main`. Raises pickle's errors.

        The children ignore the signals in `ignored`, so that the parent decides when they stop.
        """
        self._ignored = ignored
        stream = io.BytesIO()
        for part in ((sys.path, sys.argv, ignored), set_up, main):
            _ImportablePickler(stream).dump(part)
        self._pickled = stream.getvalue()
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._guards: dict[int, ChildGuard] = {}

    def start(self, descriptors: Sequence[int]) -> int:
        """Start a child, and return its pid once it has loaded the project. Raises OSError."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                theirs.setblocking(True)  # socket.setdefaulttimeout() turns it off
                pid = self._execute([theirs.fileno(), *descriptors])
            try:
                self._guards[pid] = ChildGuard(-pid, signal.SIGKILL)
                self._load_project(ours)
            except BaseException:
                self.kill(pid)
                raise
        return pid

    def kill(self, pid: int) -> int:
        """Kill a child and its subprocesses. Return its exit code, or minus the fatal signal."""
        child = self._children.pop(pid, None)
        if child is None:
            raise ProcessLookupError(f"process {pid} has already been killed")
        # macOS raises PermissionError for a group that has only zombies.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(pid, signal.SIGKILL)
        if pid in self._guards:
            self._guards.pop(pid).dismiss()
        return child.wait()

    def close(self) -> None:
        """End all children."""
        for pid in list(self._children):
            with suppress(ProcessLookupError):
                self.kill(pid)

    def _execute(self, descriptors: Sequence[int]) -> int:
        with signal_actions.blocked(self._ignored):  # until the child ignores them
            child = subprocess.Popen(  # noqa: S603 - a constant program
                [sys.executable, "-P", "-c", _PROGRAM, *map(str, descriptors)],
                pass_fds=descriptors,
                start_new_session=True,
            )
        self._children[child.pid] = child
        return child.pid

    def _load_project(self, control: socket.socket) -> None:
        control.settimeout(LOAD_S)
        control.sendall(self._pickled)
        if not control.recv(1):
            raise ChildProcessError("it could not load the project; see its traceback above")


def run_child(control: BinaryIO, descriptors: Sequence[int], ignored: Sequence[int]) -> NoReturn:
    """Load the project in a new interpreter, report that to the parent, and call `main`."""
    signal_actions.ignore_in_this_process(ignored)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for descriptor in (control.fileno(), *descriptors):
        os.set_inheritable(descriptor, False)
    exit_handlers.share_with_children()  # none of them belongs to the parent
    try:
        set_up = pickle.load(control)  # noqa: S301 - from the parent
        set_up()
        main = pickle.load(control)  # noqa: S301
        os.write(control.fileno(), b".")
        control.close()
        main(*descriptors)
    except BaseException as error:  # noqa: BLE001 - reported like any uncaught exception
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
    os._exit(0)  # `main` has run the exit handlers
