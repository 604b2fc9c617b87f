"""The value types of counters: requests, results and history entries. Does no I/O."""

from datetime import datetime
from enum import StrEnum
from typing import NamedTuple

from coordination.kernel.json_values import INTEGER_MAX

RETRY_TTL_MS = 20_000
"""How long a store keeps a call's result if the caller passed no op id (idempotency key).

Only Concord's own retries after a lost reply need that result, and they end much sooner.
"""
SHARDS_MAX = 64


class CounterOperation(StrEnum):
    """The operations that change a counter."""

    ADD = "add"
    SET = "set"
    RESET = "reset"
    COMPARE_AND_SET = "compare_and_set"
    DELETE = "delete"


class Bounds(NamedTuple):
    """A counter's minimum and maximum. None stands for no bound."""

    minimum: int | None = None
    maximum: int | None = None

    @property
    def lowest(self) -> int:
        """The lowest allowed value: `minimum`, or -INTEGER_MAX if there is none."""
        return -INTEGER_MAX if self.minimum is None else self.minimum

    @property
    def highest(self) -> int:
        """The highest allowed value: `maximum`, or INTEGER_MAX if there is none."""
        return INTEGER_MAX if self.maximum is None else self.maximum


NO_BOUNDS = Bounds()


class CounterRules(NamedTuple):
    """The name and the options that a counter was declared with."""

    name: str
    initial: int = 0
    """The value before the first write, and after `reset`."""
    minimum: int | None = None
    """The minimum that the caller passed, if any. Without one, the saved minimum applies."""
    maximum: int | None = None
    shards: int = 1
    """The number of PostgreSQL rows that the counter is spread over, to reduce lock contention."""
    lifted: tuple[str, ...] = ()
    """The bounds that the caller passed as None, to ignore them: "minimum", "maximum" or both."""
    is_fallback: bool = False
    """Whether `minimum` and `maximum` apply only where the counter has no saved bound."""


class CounterChange(NamedTuple):
    """A request to change a counter.

    A retry with the same `id` is not applied again, and returns the first call's result.
    """

    operation: CounterOperation
    id: str
    number: int = 0
    """The amount to add if the operation is ADD. For other operations, the counter's new value."""
    expected: int | None = None
    """The value that the counter must have, for COMPARE_AND_SET and a manual RESET or DELETE."""
    op_id: bool = False
    """Whether `id` is an op id that the caller supplied, rather than a generated id.

    If so, the store keeps the change's result for the time in the OP_ID_TTL setting.
    """
    actor: str = ""
    """The person who made a manual change. Empty otherwise."""
    reason: str = ""
    """The reason that the operator gave for a manual change. Empty otherwise."""

    @property
    def signature(self) -> str:
        """A short text that describes the change, such as "+5".

        It is stored with the result, to detect a caller that reuses an op id for a different
        change.
        """
        match self.operation:
            case CounterOperation.ADD:
                return f"+{self.number}"
            case CounterOperation.SET:
                return f"={self.number}"
            case CounterOperation.RESET | CounterOperation.DELETE:
                operation = self.operation.value
                return operation if self.expected is None else f"{self.expected}>{operation}"
            case CounterOperation.COMPARE_AND_SET:
                return f"{self.expected}>{self.number}"


class ChangeStatus(StrEnum):
    """Whether a counter change was applied and, if not, why it was rejected.

    Database stores save the status in the column `CounterAnswer.ending`.
    """

    DONE = "done"
    MISMATCH = "mismatch"
    """The counter did not have the expected value, or there was no counter to delete."""
    EXCEEDED = "exceeded"
    """The new value would cross a bound."""
    HELD = "held"
    """A prepared transaction prevents the deletion. This does not use up the caller's op id."""


class ChangeResult(NamedTuple):
    """The result of a counter change. A retry with the same op id gets the same result."""

    status: ChangeStatus
    value: int
    """The counter's value after the call."""
    version: int
    signature: str
    """A summary, such as "+5", of the first change that was sent with this op id.

    If it differs from the request's `CounterChange.signature`, the caller has reused the op id for
    another change.
    """
    bounds: Bounds = NO_BOUNDS
    """The bounds that apply to the caller, if the status is EXCEEDED. They are not stored."""


class CounterReading(NamedTuple):
    """A counter's value and version at one moment."""

    value: int
    version: int
    """The number of writes so far."""


class TombstoneReading(CounterReading):
    """The value and version that a counter's deletion has left in the store."""

    __slots__ = ()


class CounterHistoryEntry(NamedTuple):
    """One past change of a counter, as `Counter.history` returns it."""

    version: int
    kind: str
    """``counter.added``, ``counter.set``, ``counter.reset``, ``counter.compare_and_set`` or
    ``counter.deleted``.
    """
    at: datetime
    """When the change happened, by the store's clock."""
    node: str
    op_id: str
    before: int
    after: int
    shard: int = 0
    actor: str = ""
    """The person who made a manual change. Empty otherwise."""
    reason: str = ""

    @property
    def amount(self) -> int:
        """The difference between the new and the old value."""
        return self.after - self.before


EVENT_KINDS = {
    CounterOperation.ADD: "counter.added",
    CounterOperation.SET: "counter.set",
    CounterOperation.RESET: "counter.reset",
    CounterOperation.COMPARE_AND_SET: "counter.compare_and_set",
    # A deletion is stored as a marked reset. See `is_deletion`.
    CounterOperation.DELETE: "counter.reset",
}
DELETED = "counter.deleted"
"""The kind under which histories and records show a deletion."""


class WindowSpec(NamedTuple):
    """The time window of a windowed counter or rate limiter, divided into slots of equal length.

    The window covers the current slot, by the store's clock, and `back` earlier slots.
    """

    name: str
    width_us: int
    """The length of one time slot of the window, in microseconds."""
    back: int
    """How many earlier time slots the window covers, in addition to the current one."""

    @property
    def length_ms(self) -> int:
        """The length that the window was declared with."""
        return self.width_us * max(self.back, 1) // 1_000


class WindowResult(NamedTuple):
    """The result of adding an amount to a windowed counter or a rate limiter."""

    passed: bool
    counted: int
    wait_us: int
    """Microseconds until the rate limit would allow the requested amount, if no other hits
    arrive.
    """
    signature: str
    """The amount and limit of the first call with this op id, as the text "amount/limit".

    It is used to detect a caller that reuses an op id with different arguments.
    """
