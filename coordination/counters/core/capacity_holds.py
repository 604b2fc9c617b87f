"""Bound checks for amounts that prepared transactions have reserved on a counter. No I/O.

Such a reservation is called a hold. This is the escrow method (O'Neil 1986): a change is accepted
only if the counter stays within its bounds, whichever reserved amounts are added later and in
whatever order. Adding a reserved amount on commit therefore cannot fail, and transactions that add
to the same counter do not wait for each other's outcome.
"""

from collections.abc import Iterable
from typing import NamedTuple

from coordination.counters.core.types import CounterOperation, CounterReading, CounterRules
from coordination.exceptions import BoundExceeded


class HoldTotals(NamedTuple):
    """The pending additions that uncommitted transactions have reserved on a counter.

    Negative and positive amounts are summed separately, because any subset of them may commit.
    """

    negative: int = 0
    """The sum of the negative amounts that prepared transactions have reserved: 0 or less."""
    positive: int = 0
    """The sum of the positive amounts that prepared transactions have reserved: 0 or more."""

    def allows(self, rules: CounterRules, value: int) -> bool:
        """Return whether a counter at `value` is sure to stay within its minimum and maximum.

        The bounds must hold no matter which of the reserved amounts are later committed.
        """
        return rules.lowest <= value + self.negative and value + self.positive <= rules.highest

    def allows_adding(self, rules: CounterRules, value: int, amount: int) -> bool:
        """Return whether `amount` can be added to a counter at `value` without risking its bounds.

        The check assumes the worst case: every amount that prepared transactions have reserved with
        the same sign as `amount` is added too, and none with the opposite sign.
        """
        least = most = value + amount
        if amount < 0:
            least += self.negative
        else:
            most += self.positive
        return rules.lowest <= least and most <= rules.highest


def hold_totals(amounts: Iterable[int]) -> HoldTotals:
    """Return the sum of the negative reserved amounts and the sum of the positive ones."""
    values = list(amounts)
    return HoldTotals(
        sum(each for each in values if each < 0), sum(each for each in values if each > 0)
    )


def bound_exceeded_error(
    rules: CounterRules,
    number: int,
    current: CounterReading,
    *,
    store: str,
    operation: CounterOperation = CounterOperation.ADD,
) -> BoundExceeded:
    """Return the BoundExceeded error for a change that could take the counter out of its bounds.

    `number` is the amount to add or, for any other operation, the new value. If the change fails
    only because open transactions have reserved amounts on the counter, the message says so.
    """
    if operation is CounterOperation.ADD:
        action, new_value = f"adding {number}", current.value + number
    else:
        action, new_value = f"setting it to {number}", number
    if rules.lowest <= new_value <= rules.highest:
        action = f"together with the amounts that open transactions have reserved, {action}"
    return BoundExceeded(
        f"Counter {rules.name!r} is at {current.value}: {action} would take it outside the "
        f"range from {rules.lowest} to {rules.highest}. Nothing was written.",
        name=rules.name,
        store=store,
        reason=f"from {rules.lowest} to {rules.highest}",
    )
