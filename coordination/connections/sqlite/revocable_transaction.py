"""Takes SQLite's write lock away from a thread that is stuck in a transaction."""

import logging
import sqlite3
from typing import Final

from coordination import runtime

logger = logging.getLogger(__name__)

_SERIALIZED: Final = 3
"""The value of `sqlite3.threadsafety` with which threads may share a connection."""


class RevocableTransaction:
    """An open transaction that other threads may roll back, until its own thread calls `close`."""

    def __init__(self, raw: sqlite3.Connection) -> None:
        self._raw = raw if sqlite3.threadsafety == _SERIALIZED else None
        self._mutex = runtime.mutex()

    def revoke(self) -> None:
        """Roll back and make the connection read-only, as soon as it is between two statements."""
        runtime.start_thread(self._roll_back, "concord-rollback", joined=False)

    def close(self) -> None:
        """Wait for a rollback that has started, and prevent any other."""
        with self._mutex:
            self._raw = None

    def _roll_back(self) -> None:
        with self._mutex:
            if self._raw is None:
                return
            try:
                # First, because after the rollback each write would commit by itself.
                self._raw.execute("PRAGMA query_only = ON")
                self._raw.rollback()
            except sqlite3.Error as error:
                logger.warning("Could not roll back the transaction of a stuck thread: %s", error)
