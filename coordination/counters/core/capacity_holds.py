"""Bound checks for amounts that prepared transactions have reserved on a counter. No I/O.

Such a reservation is called a hold. This is the escrow method (O'Neil 1986): a change is accepted
only if the counter stays within its bounds, whichever reserved amounts are added later and in
whatever order. Adding a reserved amount on commit therefore cannot fail, and transactions that add
to the same counter do not wait for each other's outcome.
"""

from collections.abc import Iterable
from typing import NamedTuple

from coordination.counters.core.types import Bounds, CounterOperation
from coordination.exceptions import BoundExceeded


class HoldTotals(NamedTuple):
    """The pending additions that uncommitted transactions have reserved on a counter.

    Negative and positive amounts are summed separately, because any subset of them may commit.
    """

    negative: int = 0
    """The sum of the negative amounts that prepared transactions have reserved: 0 or less."""
    positive: int = 0
    """The sum of the positive amounts that prepared transactions have reserved: 0 or more."""

    def allows(self, bounds: Bounds, value: int) -> bool:
        """Return whether a counter at `value` is sure to stay within its minimum and maximum.

        The bounds must hold no matter which of the reserved amounts are later committed.
        """
        return bounds.lowest <= value + self.negative and value + self.positive <= bounds.highest

    def allows_adding(self, bounds: Bounds, value: int, amount: int) -> bool:
        """Return whether `amount` can be added to a counter at `value` without risking its bounds.

        The check assumes the worst case: every amount that prepared transactions have reserved with
        the same sign as `amount` is added too, and none with the opposite sign. Only the bound that
        the amount moves toward counts, so that a counter outside its bounds can return in steps.
        """
        if amount < 0:
            return value + amount + self.negative >= bounds.lowest
        return amount == 0 or value + amount + self.positive <= bounds.highest


def hold_totals(amounts: Iterable[int]) -> HoldTotals:
    """Return the sum of the negative reserved amounts and the sum of the positive ones."""
    values = list(amounts)
    return HoldTotals(
        sum(each for each in values if each < 0), sum(each for each in values if each > 0)
    )


def bound_exceeded_error(
    name: str,
    number: int,
    *,
    value: int,
    bounds: Bounds,
    store: str,
    operation: CounterOperation = CounterOperation.ADD,
) -> BoundExceeded:
    """Return the BoundExceeded error for a change that could take the counter out of its bounds.

    `number` is the amount to add or, for any other operation, the new value. If the change fails
    only because open transactions have reserved amounts on the counter, the message says so.
    """
    if operation is CounterOperation.ADD:
        action = f"adding {number}"
        fits_alone = HoldTotals().allows_adding(bounds, value, number)
    else:
        action = f"setting it to {number}"
        fits_alone = HoldTotals().allows(bounds, number)
    if fits_alone:
        action = f"together with the amounts that open transactions have reserved, {action}"
    return BoundExceeded(
        f"Counter {name!r} is at {value}: {action} would take it outside the "
        f"range from {bounds.lowest} to {bounds.highest}. Nothing was written.",
        name=name,
        store=store,
        reason=f"from {bounds.lowest} to {bounds.highest}",
    )
