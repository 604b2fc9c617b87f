"""Keeps database connections open between the repeated reads of open pages."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.runtime import clock

from .limits import KEEP_CONNECTIONS_S


class _IdleCloser:
    """Closes the connections after the last read, because a polling page never says goodbye."""

    def __init__(self) -> None:
        self._close_at = 0.0
        self._thread: threading.Thread | None = None

    def postpone(self) -> None:
        self._close_at = clock.monotonic() + KEEP_CONNECTIONS_S
        if self._thread is None or not self._thread.is_alive():  # a second thread is harmless
            thread = threading.Thread(target=self._run, name="dashboard-idle", daemon=True)
            self._thread = thread
            thread.start()

    def _run(self) -> None:
        while (left_s := self._close_at - clock.monotonic()) > 0:
            time.sleep(left_s)
        self._thread = None
        close_idle()


_CLOSER: Final = _IdleCloser()


@contextmanager
def kept_connections() -> Iterator[None]:
    """Use the process's shared connections, with deadlines because their server may have gone."""
    try:
        with shared_connections(), statement_deadlines():
            yield
    finally:
        _CLOSER.postpone()
