"""Forks several processes for one round, so that nothing survives into the next round.

The parent must not have opened a client or started a thread.
"""

import multiprocessing
import os
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection
from multiprocessing.context import ForkProcess
from multiprocessing.synchronize import Barrier
from typing import Any

from bench.harness.chunks import CaseFailed

START_S = 30
"""How long a process waits for the others to be ready."""

Ready = Callable[[], None]
"""Blocks until all processes are ready."""
Work = Callable[[Ready], Any]
"""The work of one process: it sets up, calls `Ready`, runs, and returns its report."""

_forking = multiprocessing.get_context("fork")


def run_forked(works: Sequence[Work], *, timeout_s: float) -> list[Any]:
    """Return each process's report. Raises CaseFailed if one fails or times out."""
    start = _forking.Barrier(len(works))
    children = [_start(work, start) for work in works]
    try:
        responses = [_receive(pipe, START_S + timeout_s) for _, pipe in children]
    finally:
        for process, pipe in children:
            process.kill()
            process.join()
            pipe.close()
    errors = [error for error, _ in responses if error]
    # Prefer the original error to the BrokenBarrierError that it caused in the others.
    if errors:
        raise CaseFailed(next((each for each in errors if "BrokenBarrier" not in each), errors[0]))
    return [response for _, response in responses]


def _start(work: Work, start: Barrier) -> tuple[ForkProcess, Connection]:
    ours, theirs = _forking.Pipe(duplex=False)
    process = _forking.Process(target=_child, args=(work, start, theirs), daemon=True)
    process.start()
    theirs.close()
    return process, ours


def _child(work: Work, start: Barrier, pipe: Connection) -> None:
    """Run the work, send its report or error, and exit the process."""
    try:
        response = (None, work(lambda: _wait(start)))
    except BaseException as error:  # noqa: BLE001 - any error is reported as a failed case
        start.abort()
        response = (f"{type(error).__name__}: {error}", None)
    pipe.send(response)
    # Exit without waiting for a peer library's threads.
    os._exit(0)


def _wait(start: Barrier) -> None:
    start.wait(START_S)


def _receive(pipe: Connection, timeout_s: float) -> tuple[str | None, Any]:
    try:
        if not pipe.poll(timeout_s):
            return "one of its processes timed out", None
        response: tuple[str | None, Any] = pipe.recv()
    except EOFError:
        return "one of its processes died", None
    return response
