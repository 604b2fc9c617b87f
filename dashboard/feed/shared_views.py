"""The base of the data that open pages share: a list, a statistic or an object's details."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable

from coordination.runtime.clock import monotonic
from coordination.runtime.retry import pause_ms

from ..event_log.changes import reusing_results
from ..limits import BUSY_POLL_S, LAG_MAX_S, POLL_PAUSE_MAX_S, RETRY_MAX_MS, RETRY_MS, STATS_POLL_S
from .items import FeedItem, ObjectRow
from .polled_status import PolledStatus
from .wakeups import wait_for_wakeup

logger = logging.getLogger(__name__)


class SharedView(ABC):
    """Data that a task of its own keeps current while any socket subscribes to it."""

    backoff_factor = 1
    """The pause after a refresh, as a multiple of the time that the refresh took."""

    def __init__(self, kind: str, key: str = "", *, follows: str = "") -> None:
        """Create the view without loading it.

        Args:
            kind: What the view holds, such as `locks`. It also names the pool for its queries.
            key: The filter or the object, if there are several views of the kind.
            follows: The events that update the view: those of a kind of object (`lock`), of one
                object (`lock:<key>`), or `*` for all. Without it, the view is only polled.
        """
        self.kind = kind
        self.key = key
        self.follows = follows
        self.loaded = False
        """False until the first refresh has succeeded, and again after `invalidate()`."""
        self.is_new = True
        """True until the first refresh has succeeded."""
        self.revision = 0
        """Increases whenever the data changes."""
        self.error: Exception | None = None
        """The error of the last refresh."""
        self.due = asyncio.Event()
        """Requests a refresh. It does not shorten the pause after a slow or failed one."""
        self._must_reload = True
        self._refreshing_since: float | None = None

    @property
    def is_failing(self) -> bool:
        """Whether the last refresh failed, or the running one is taking too long."""
        since = self._refreshing_since
        return self.error is not None or (since is not None and monotonic() - since > LAG_MAX_S)

    @abstractmethod
    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        """Bring the data up to date. With `must_reload`, the view may have missed events."""

    def apply_event(self, item: FeedItem) -> None:  # noqa: B027 - polled views need none
        """Apply an event that the view follows."""

    def apply_row(self, row: ObjectRow, as_of_ms: int) -> None:  # noqa: B027 - as above
        """Apply a new record of an object that the view follows."""

    def invalidate(self) -> None:
        """Withhold the data from the sockets until it has been read again."""
        self.loaded = False
        self._must_reload = True
        self.due.set()

    async def keep_current(self, status: PolledStatus, notify: Callable[[], None]) -> None:
        """Refresh the view until the task is cancelled, and call `notify` after each attempt."""
        failures = 0
        while True:
            started_at = monotonic()
            await self._try_refresh(status)
            notify()
            if self.error is None:
                failures = 0
                backoff_s = (monotonic() - started_at) * self.backoff_factor
                await asyncio.sleep(min(BUSY_POLL_S + backoff_s, POLL_PAUSE_MAX_S))
                await wait_for_wakeup(self.due, STATS_POLL_S)
            else:
                failures += 1
                retry_ms = pause_ms(failures, base_ms=RETRY_MS, cap_ms=RETRY_MAX_MS)
                await asyncio.sleep(retry_ms / 1000)

    async def _try_refresh(self, status: PolledStatus) -> None:
        must_reload = self._must_reload
        self._must_reload = False
        self._refreshing_since = monotonic()
        try:
            with reusing_results(None if must_reload else status.records):
                await self.refresh(status.as_of_ms, must_reload=must_reload)
        except Exception as error:  # noqa: BLE001 - the edge of a background task; it records
            if self.error is None:
                logger.warning("The feed cannot read %r, and will retry: %r", self.kind, error)
            self.error = error
            self._must_reload = True
        else:
            self.error = None
            self.loaded = not self._must_reload  # It may have been invalidated meanwhile.
            self.is_new = False
        finally:
            self._refreshing_since = None
