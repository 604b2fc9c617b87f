"""Runs reads that may hang in background threads, so that they cannot block the overview page.

An example is the data of a panel that another app has added to the page.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from dataclasses import dataclass
from functools import partial

from django.db import connections

from coordination.runtime.clock import monotonic

from ..kept_connections import kept_connections
from .last_readings import FigureReading, LastReadings


@dataclass(frozen=True, slots=True)
class _RunningRead[Value]:
    future: Future[FigureReading[Value]]
    deadline: float


class BackgroundReads[Value]:
    """Runs functions that read data in background threads, with a limit on the caller's wait.

    Each function has a name, and at most one thread runs for each name.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._lock = threading.Lock()
        self._running: dict[str, _RunningRead[Value]] = {}
        self._readings = LastReadings[Value]()

    def read(
        self, reads: Mapping[str, Callable[[], Value | None]]
    ) -> dict[str, FigureReading[Value]]:
        """Run the named functions in threads. One that is late or fails gives its last result.

        If a function is still running from an earlier call, this call waits for that run, and only
        until its original deadline. A function that hangs therefore delays only the first callers.
        """
        with self._lock:
            for name, read in reads.items():
                if name not in self._running or self._running[name].future.done():
                    self._running[name] = self._start(name, read)
            running = {name: self._running[name] for name in reads}
        return {name: self._wait_for(name, run) for name, run in running.items()}

    def _wait_for(self, name: str, run: _RunningRead[Value]) -> FigureReading[Value]:
        wait([run.future], timeout=max(0.0, run.deadline - monotonic()))
        return run.future.result() if run.future.done() else self._readings.last(name)

    def _start(self, name: str, query: Callable[[], Value | None]) -> _RunningRead[Value]:
        future: Future[FigureReading[Value]] = Future()
        # The thread saves the result, so that a function that is always late still shows values.
        read = partial(self._readings.read, name, query)
        threading.Thread(
            target=_run, args=(read, future), name=f"concord-read-{name}", daemon=True
        ).start()
        return _RunningRead(future, monotonic() + self._timeout_s)


def _run[Value](read: Callable[[], Value], future: Future[Value]) -> None:
    try:
        try:
            with kept_connections():
                value = read()
        finally:
            connections.close_all()
    except Exception as error:  # noqa: BLE001 - raised again in the caller's thread
        future.set_exception(error)
    else:
        future.set_result(value)
