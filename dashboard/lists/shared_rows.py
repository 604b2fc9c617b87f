"""Shares the first rows of a polled list among its viewers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coordination.runtime.clock import monotonic
from coordination.translatable import Text

from ..database import QueryTimeoutError
from ..limits import POLL_BACKOFF_FACTOR, POLL_PAUSE_MAX_S, SHARED_STATS_S, VIEWS

FirstRows = tuple[tuple[Any, ...], bool]
"""A list's first rows, and whether more follow."""

_recent: Final[dict[tuple[str, str, int], tuple[float, FirstRows | None]]] = {}
"""For each key, when to read again, and the last rows, or None after a failure."""


def read_shared(
    key: tuple[str, str, int], read: Callable[[], FirstRows | None], *, unreadable: Text
) -> FirstRows:
    """Return the rows for a list, filter and limit. Raises QueryTimeoutError if `read` gives None.

    `unreadable` is that error's message. All viewers of a filter share one result. The slower
    its query is, the longer it is reused.
    """
    due_at, rows = _recent.get(key, (0.0, None))
    started_at = monotonic()
    if started_at >= due_at:
        rows = read()
        ended_at = monotonic()
        backoff_s = min((ended_at - started_at) * POLL_BACKOFF_FACTOR, POLL_PAUSE_MAX_S)
        if len(_recent) >= VIEWS:
            _recent.clear()
        _recent[key] = (max(started_at + SHARED_STATS_S, ended_at + backoff_s), rows)
    if rows is None:
        raise QueryTimeoutError(unreadable)
    return rows


def discard_shared_rows() -> None:
    """Make the next update read again, so that it is not older than a page just rendered."""
    _recent.clear()
