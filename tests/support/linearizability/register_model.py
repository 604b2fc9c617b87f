"""The sequential specification of a write-once register, for the linearizability checker."""

from tests.support.linearizability.checker import RecordedCall

NO_RESPONSE = "?"
"""The result of a call whose response never arrived."""
EMPTY = ""
"""The state of an empty register, and the result of reading it."""


class RegisterModel:
    """The expected behaviour of a write-once register, against which recorded calls are checked.

    ``decide VALUE`` sets the value if the register is empty. Both ``decide`` and ``read`` return
    the register's value.
    """

    def initial(self) -> str:
        """Return the state before any write."""
        return EMPTY

    def apply(self, state: str, call: RecordedCall) -> str | None:
        """Return the value after `call`, or None if its result is impossible in this state."""
        operation, _, value = call.what.partition(" ")
        if operation not in ("decide", "read"):
            raise ValueError(f"the register model has no operation {call.what!r}")
        after = state or value
        return after if call.answer in (after, NO_RESPONSE) else None
