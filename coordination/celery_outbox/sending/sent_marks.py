"""Records a caller's publishes a moment later, many in one statement.

If a record is lost, the sweeper sends a second copy. So this is only for messages that are claimed.
"""

import atexit
import logging
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from coordination import runtime
from coordination.celery_outbox import relay
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.runtime import clock, testmode

logger = logging.getLogger(__name__)

DELAY_S: Final = 0.25
BATCH_SIZE: Final = 500
PENDING_MAX: Final = 2_000
"""Beyond this, callers record their own publishes, so that no record comes after the lease."""
EXIT_S: Final = 3.0


class DeferredMarks:
    """The publishes that this process has not recorded yet. A forked child starts with none."""

    def __init__(self) -> None:
        self._reset_after_fork()
        # No daemon, because a child of `multiprocessing` joins threads but skips `atexit`.
        self._thread = runtime.BackgroundThread(
            "concord-celery-marks", self._run, has_work=self._has_work, daemon=False
        )
        runtime.register(after_fork=self._reset_after_fork)

    def _reset_after_fork(self) -> None:
        self._pending: list[tuple[str, str, float]] = []
        self._is_exiting = False
        self._has_exit_handler = False

    def add(self, rows: SavedMessages, ids: Sequence[str]) -> bool:
        """Have these rows marked as sent now. Return False if the caller must do that itself."""
        # A worker's main process already records for its tasks, and outlives them.
        if not rows.is_postgresql or relay.current() is not None or testmode.active():
            return False
        runtime.check_fork()
        now = clock.monotonic()
        with self._thread.mutex:
            if self._is_exiting or len(self._pending) >= PENDING_MAX:
                return False
            try:
                self._thread.start()
            except RuntimeError:
                return False
            self._pending += [(rows.using, id_, now) for id_ in ids]
            if not self._has_exit_handler:  # a pool's child drops those that it has inherited
                self._has_exit_handler = True
                atexit.unregister(self._flush_at_exit)
                atexit.register(self._flush_at_exit)
        return True

    def _has_work(self) -> bool:
        return bool(self._pending)

    def _run(self) -> None:
        with self._thread.mutex:
            self._thread.changed.wait_for(self._must_hurry, DELAY_S)
            pending, self._pending = self._pending, []
        by_database: dict[str, list[tuple[str, float]]] = defaultdict(list)
        for using, id_, sent_at in pending:
            by_database[using].append((id_, sent_at))
        for using, sent in by_database.items():
            _write(using, sent)

    def _must_hurry(self) -> bool:
        return self._is_exiting or self._thread.should_stop()

    def _flush_at_exit(self) -> None:
        runtime.check_fork()
        with self._thread.mutex:
            self._is_exiting = True
            self._thread.changed.notify_all()
        self._thread.join(EXIT_S)


def _write(using: str, sent: Sequence[tuple[str, float]]) -> None:
    rows = SavedMessages(using)
    try:
        for start in range(0, len(sent), BATCH_SIZE):
            batch, now = sent[start : start + BATCH_SIZE], clock.monotonic()
            rows.mark_sent_earlier({id_: round((now - at) * 1_000_000) for id_, at in batch})
    except DATABASE_ERRORS as error:
        logger.warning("The sweeper may send second copies of Celery tasks in %r: %s", using, error)


deferred: Final = DeferredMarks()
