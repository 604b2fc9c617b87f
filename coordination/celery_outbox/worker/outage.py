"""Decides from a database's failures what a worker does with its messages. No I/O."""

from enum import Enum, auto
from typing import Final

READ_ONLY_S: Final = 30.0
"""How long a database that has become read-only, as in a failover, is still awaited."""
SLOW_S: Final = 5.0
"""For how long no task waits for a database that has kept one waiting in vain."""


class Availability(Enum):
    """What a worker can do with the messages whose rows are in a database."""

    READY = auto()
    AWAY = auto()
    """It starts none of them until the database is back."""
    UNUSABLE = auto()
    """Waiting would not help, so it runs them as plain Celery does."""


class RecorderOutage:
    """One database's failures since its last success. Times are those of a monotonic clock."""

    def __init__(self) -> None:
        self.availability = Availability.READY
        self.failures = 0
        self._is_first_contact = True
        self._read_only_since: float | None = None
        self._slow_at: float | None = None

    def note_success(self) -> None:
        """End the outage, if there is one."""
        self.availability = Availability.READY
        self.failures = 0
        self._is_first_contact = False
        self._read_only_since = None

    def note_failure(self, now: float, *, is_read_only: bool, is_unanswered: bool) -> None:
        """Count a failure that time may cure."""
        if not is_read_only:
            self._read_only_since = None
        elif self._read_only_since is None:
            self._read_only_since = now
        self.failures += 1
        if self.availability is Availability.UNUSABLE or self._stays_read_only(now):
            self.give_up()
        elif self.failures > 1 or self._is_first_contact or is_unanswered:
            self.availability = Availability.AWAY  # but one broken connection is no outage
        self._is_first_contact = False

    def give_up(self) -> None:
        """Stop awaiting the database, until its next success."""
        self.availability = Availability.UNUSABLE
        self._is_first_contact = False

    def note_slow_statement(self, now: float) -> None:
        """Note that a task has waited in vain for a statement."""
        self._slow_at = now

    def may_task_wait(self, now: float) -> bool:
        """Return whether a task that sends another should wait for the database."""
        was_slow = self._slow_at is not None and now < self._slow_at + SLOW_S
        return self.availability is Availability.READY and not was_slow

    def _stays_read_only(self, now: float) -> bool:
        if self._read_only_since is None:
            return False
        return self._is_first_contact or now > self._read_only_since + READ_ONLY_S
