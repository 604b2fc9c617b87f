"""Keeps database connections open between the repeated reads of open pages."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from coordination import runtime
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.runtime import clock

from .limits import KEEP_CONNECTIONS_S


class _IdleCloser:
    """Closes the connections after the last read, because a polling page never says goodbye."""

    def __init__(self) -> None:
        self._close_at = 0.0
        self._thread = runtime.BackgroundThread(
            "dashboard-idle", self._run, has_work=self._has_work, is_optional=True
        )

    def postpone(self) -> None:
        runtime.check_fork()
        self._close_at = clock.monotonic() + KEEP_CONNECTIONS_S
        self._thread.start()

    def _has_work(self) -> bool:
        return clock.monotonic() < self._close_at

    def _run(self) -> None:
        with self._thread.mutex:
            while not self._thread.should_stop() and self._has_work():
                self._thread.changed.wait(self._close_at - clock.monotonic())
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
