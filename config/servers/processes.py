"""Starts programs so that they cannot outlive the supervisor.

Linux does this with ``prctl``. On other systems, such as macOS, each program gets a guard process.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from config.servers.accounts import Account

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_libc = ctypes.CDLL(None, use_errno=True)
_HAS_PRCTL = sys.platform == "linux"
_PARENT_POLL_S = 0.25
# The guard kills the program's process group when standard input closes. The outer subshell keeps
# it from being the program's child, whose death PostgreSQL would treat as a crash.
_GUARD_AND_START = """
exec 3<&0 </dev/null
( (trap '' HUP INT TERM; read line <&3; kill -s KILL 0) >/dev/null 2>&1 & )
exec "$@" 3<&-
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """A program to run, and the signal that stops it."""

    name: str
    arguments: tuple[str, ...]
    environment: Mapping[str, str]
    folder: Path
    account: Account | None = None
    #: The log file. With None, the supervisor prints the output, prefixed with the name.
    log: Path | None = None
    stop_signal: int = signal.SIGTERM
    restarts: bool = True


def adopt_orphans() -> None:
    """Become the parent of every descendant whose own parent exits, if the system can."""
    if _HAS_PRCTL:
        _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def exit_with(parent: int) -> None:
    """Send SIGTERM to this process when ``parent`` exits for any reason."""
    if not _HAS_PRCTL:
        threading.Thread(target=_poll_parent, args=(parent,), daemon=True).start()
        return
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGTERM)


def _poll_parent(parent: int) -> None:
    # Only a signal that reaches the main thread interrupts its system calls.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    while os.getppid() == parent:
        time.sleep(_PARENT_POLL_S)
    os.kill(os.getpid(), signal.SIGTERM)


def spawn(program: Program) -> subprocess.Popen[bytes]:
    """Start ``program`` in its own session. It is killed when this process exits.

    Call this only in a single-threaded process: the kernel ties the child to the forking thread.
    If the result has a ``stdin``, keep that open until the program has exited.
    """
    parent = os.getpid()

    def set_death_signal() -> None:
        # This must follow the change of account, which would reset it.
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)

    guard = () if _HAS_PRCTL else ("/bin/sh", "-c", _GUARD_AND_START, "guard")
    account = program.account
    with ExitStack() as stack:
        log = None if program.log is None else stack.enter_context(program.log.open("ab"))
        return subprocess.Popen(  # noqa: S603 - arguments of our own making
            (*guard, *program.arguments),
            cwd=program.folder,
            env=dict(program.environment),
            stdin=subprocess.PIPE if guard else subprocess.DEVNULL,
            stdout=subprocess.PIPE if log is None else log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            preexec_fn=None if guard else set_death_signal,  # noqa: PLW1509 - no threads here
            user=None if account is None else account.uid,
            group=None if account is None else account.gid,
            extra_groups=None if account is None else [],
        )


def send(pid: int, number: int) -> None:
    """Send a signal to a process that may already have exited."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
