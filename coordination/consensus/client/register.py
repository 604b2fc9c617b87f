"""A write-once register: a named value that the first writer decides for good."""

from coordination.consensus.core.types import Register
from coordination.consensus.stores.backends import registers_of
from coordination.kernel.durations import Seconds, to_ms


class WriteOnce:
    """A thread-safe register. Create one with `register()`.

    Each method returns or raises within `deadline` seconds. It can raise RegisterForgotten (the
    register was deleted), StoreUnavailable (nothing was written) or OutcomeUnknown.
    """

    def __init__(self, register: Register, *, using: str, deadline: Seconds | None = None) -> None:
        self.name = register.name
        self.using = using
        self._register = register
        self._registers = registers_of(using)
        self._deadline_ms = (
            None if deadline is None else to_ms(deadline, what="deadline", zero=True)
        )

    def decide(self, value: str) -> str:
        """Write `value` unless the register already has a value. Return the value that it holds.

        After OutcomeUnknown, `value` may still be written later. Call `decide` again to settle
        that.
        """
        return self._registers.decide(self._register, value, deadline_ms=self._deadline_ms)

    def read(self) -> str | None:
        """Return the register's value, or None if it is empty.

        In a quorum, this first completes an interrupted write that it finds.
        """
        return self._registers.read(self._register, deadline_ms=self._deadline_ms)

    def __repr__(self) -> str:
        return f"<WriteOnce {self.name} using {self.using}>"
