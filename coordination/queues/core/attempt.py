"""The state of one attempt at a message, which its handler and its consumer share."""

from collections.abc import Callable

from coordination.queues.core.attempt_rules import AttemptState
from coordination.queues.core.types import SettleAction, Settlement


class AttemptProgress:
    """Records what happens during an attempt. `attempt_rules` decides what follows from it.

    The handler's thread and the watchdog write different fields, from which `state` is derived.
    Neither can therefore overwrite the other's change, and no mutex is needed.
    """

    is_settled = False
    """Whether the handler has settled the message, or has requested that."""
    has_failed = False
    """Whether the handler has raised, nacked or rejected."""
    has_logged_error = False
    """Whether the attempt's final failure is in the log."""
    after_failure: Settlement | None = None
    """What replaces the nack of a failed attempt, if the handler has rules of its own."""
    label = ""
    """The name of the task that runs, for the log."""
    _is_atomic = False
    _requested: Settlement | None = None
    _is_timed_out = False
    _settle_in_parent: Callable[[Settlement], None] | None = None

    @property
    def state(self) -> AttemptState:
        """The attempt's current state."""
        if self.is_settled and not self._is_atomic and self._requested is None:
            return AttemptState.SETTLED
        if self._is_timed_out:
            return AttemptState.TIMED_OUT
        if self._requested is None:
            return AttemptState.RUNNING
        if self._requested.action is SettleAction.ACK:
            return AttemptState.ACK_REQUESTED
        return AttemptState.WITHDRAWN

    @property
    def requested(self) -> Settlement | None:
        """The first settlement that an atomic handler has requested."""
        return self._requested

    @property
    def is_timed_out(self) -> bool:
        """Whether the handler has run for too long, before or after it settled the message."""
        return self._is_timed_out

    def start(self, *, is_atomic: bool) -> None:
        """Start the attempt. An atomic handler's settlement waits for the end of its transaction.

        An ack must not precede the commit, and a rollback must not undo a nack on SQLite.
        """
        self._is_atomic = is_atomic

    def settle_through(self, parent: Callable[[Settlement], None]) -> None:
        """In a child process, pass the handler's settlement to `parent`."""
        self._settle_in_parent = parent

    def intercept(self, settlement: Settlement) -> bool:
        """Take over the handler's settlement. Return False if it must go straight to the store."""
        if self._is_atomic:
            self._requested = self._requested or settlement
        elif self._settle_in_parent is not None:
            self._settle_in_parent(settlement)
        else:
            return False
        self.is_settled = True
        return True

    def withdraw(self, release: Settlement) -> None:
        """Have the consumer send `release`, so that the attempt does not count."""
        self._requested = release
        self.is_settled = True

    def settle_as(self, settlement: Settlement) -> None:
        """Have the consumer send `settlement`, however the handler's call ends."""
        self.after_failure = settlement
        self.withdraw(settlement)

    def time_out(self) -> None:
        """Record that the consumer has taken the attempt away from its thread."""
        self._is_timed_out = True
