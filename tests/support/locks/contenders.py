"""Forked processes that contend for one lock."""

import os
import signal
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from coordination import lock
from tests.support.locks.store_requests import held
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import pass_time


def all_served(alias: str, folder: Path, *, processes: int, rounds: int) -> list[str]:
    """Have each process acquire the lock `rounds` times. Return any failures, including
    overlaps.
    """

    def contend() -> bool:
        try:
            for _ in range(rounds):
                with lock("fought-over", using=alias, wait=60):
                    (folder / "inside").touch(exist_ok=False)
                    pass_time(0.001)
                    (folder / "inside").unlink()
        except Exception:
            (folder / f"failed-{os.getpid()}").write_text(traceback.format_exc())
            raise
        return True

    children = [fork(contend) for _ in range(processes)]
    served = [succeeded(child) for child in children]
    failures = [path.read_text() for path in folder.glob("failed-*")]
    return failures if failures or all(served) else ["a process died"]


@contextmanager
def child(work: Callable[[], None]) -> Iterator[int]:
    """Fork a process that runs `work` and then idles. It is killed when the block ends."""

    def stay() -> bool:
        work()
        signal.pause()
        return True

    pid = fork(stay)
    try:
        yield pid
    finally:
        kill(pid)


def kill(pid: int) -> None:
    """Kill the process, if it is still running, with no chance to clean up."""
    try:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    except ProcessLookupError, ChildProcessError:
        pass


def holding(alias: str, name: str, *, ttl: float) -> Callable[[], None]:
    """Return work for a child process that acquires the lock and holds it."""
    return lambda: held(lock(name, using=alias, ttl=ttl).acquire()) and None


def waiting(alias: str, name: str) -> Callable[[], None]:
    """Return work for a child process that waits for the lock."""
    return lambda: lock(name, using=alias, wait=60).acquire() and None
