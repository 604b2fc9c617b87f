"""Computes the result of a counter change for the SQLite and ZooKeeper stores. Does no I/O.

Redis (`add.lua`, `set.lua`) and PostgreSQL (`concord_counter_change`) apply the same rule on the
server.
"""

from coordination.counters.core.capacity_holds import HoldTotals
from coordination.counters.core.types import (
    Bounds,
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterOperation,
    CounterReading,
)

NO_HOLDS = HoldTotals()


def decide(
    bounds: Bounds, current: CounterReading, change: CounterChange, held: HoldTotals = NO_HOLDS
) -> ChangeResult:
    """Return the result of applying `change` to the counter's `current` value, without writing it.

    The caller writes a new version only if the status is DONE. The change is rejected unless the
    amounts that prepared transactions have reserved (`held`) would still fit within the bounds.
    """
    value, version = current
    if change.expected is not None and value != change.expected:
        return ChangeResult(ChangeStatus.MISMATCH, value, version, change.signature)
    if change.operation is CounterOperation.ADD:
        new = value + change.number
        allowed = held.allows_adding(bounds, value, change.number)
    else:
        new = change.number
        allowed = held.allows(bounds, new)
    if not allowed:
        return ChangeResult(ChangeStatus.EXCEEDED, value, version, change.signature, bounds)
    return ChangeResult(ChangeStatus.DONE, new, version + 1, change.signature)


def decide_deletion(
    current: CounterReading, change: CounterChange, *, is_deleted: bool, has_holds: bool
) -> ChangeResult:
    """Return the result of deleting the counter, without writing it."""
    value, version = current
    if has_holds:
        return ChangeResult(ChangeStatus.HELD, value, version, change.signature)
    if is_deleted or not version or change.expected not in (None, value):
        return ChangeResult(ChangeStatus.MISMATCH, value, version, change.signature)
    return ChangeResult(ChangeStatus.DONE, change.number, version + 1, change.signature)


def leaves_no_counter(deletion: ChangeResult, *, is_deleted: bool) -> bool:
    """Return whether the counter is gone after a deletion with this result, so its bounds must go.

    A counter that did not exist (`is_deleted`, or version 0) may have those of a refused write.
    """
    if deletion.status is ChangeStatus.MISMATCH:
        return is_deleted or not deletion.version
    return deletion.status is ChangeStatus.DONE
