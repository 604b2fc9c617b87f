"""Finds the processes that the supervisor has to stop or recognize."""

from collections.abc import Collection
from contextlib import suppress

import psutil  # type: ignore[import-untyped]


def descendants(*, known: Collection[psutil.Process] = ()) -> set[psutil.Process]:
    """Return the live descendants of this process, in any session.

    The processes in ``known``, an earlier result, still count after their parents have exited.
    """
    found = set(psutil.Process().children(recursive=True))
    for process in known:
        if process not in found:
            with suppress(psutil.NoSuchProcess):  # also raised if the pid was reused
                found |= {process, *process.children(recursive=True)}
    return set(filter(_is_alive, found))


def arguments_of(pid: int) -> list[str]:
    """Return the words of a process's command line, or none if it has exited or hides them."""
    try:
        return list(psutil.Process(pid).cmdline())
    except psutil.NoSuchProcess, psutil.AccessDenied:
        return []


def _is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return False
