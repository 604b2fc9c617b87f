"""Starts programs so that they cannot outlive the supervisor, and finds their descendants."""

import contextlib
import ctypes
import os
import signal
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from config.servers.accounts import Account

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_libc = ctypes.CDLL(None, use_errno=True)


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
    """Become the parent of every descendant whose own parent exits."""
    _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def exit_with(parent: int) -> None:
    """Make the kernel send SIGTERM to this process when ``parent`` exits for any reason."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGTERM)


def spawn(program: Program) -> subprocess.Popen[bytes]:
    """Start ``program`` in its own session. The kernel kills it when this process exits.

    Call this only in a single-threaded process: the kernel ties the child to the forking thread.
    """
    parent = os.getpid()

    def set_death_signal() -> None:
        # This must follow the change of account, which would reset it.
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)

    account = program.account
    with ExitStack() as stack:
        log = None if program.log is None else stack.enter_context(program.log.open("ab"))
        return subprocess.Popen(  # noqa: S603 - arguments of our own making, no shell
            program.arguments,
            cwd=program.folder,
            env=dict(program.environment),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if log is None else log,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            preexec_fn=set_death_signal,  # noqa: PLW1509 - no threads here
            user=None if account is None else account.uid,
            group=None if account is None else account.gid,
            extra_groups=None if account is None else [],
        )


def descendants(pid: int) -> list[int]:
    """Return the pids of all live descendants of a process, in any session."""
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            state, parent = _state_and_parent(entry)
            if state not in ("Z", "X", ""):
                children.setdefault(parent, []).append(int(entry.name))
    found, queue = [], [pid]
    while queue:
        below = children.get(queue.pop(), [])
        found += below
        queue += below
    return found


def _state_and_parent(entry: Path) -> tuple[str, int]:
    try:
        # The command name, in parentheses, may itself contain spaces and parentheses.
        state, parent, *_ = (entry / "stat").read_text().rpartition(")")[2].split()
    except (OSError, ValueError):
        return "", 0
    return state, int(parent)


def send(pid: int, number: int) -> None:
    """Send a signal to a process that may already have exited."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
