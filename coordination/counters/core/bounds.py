"""Decides which bounds apply to a write, and which the counter has afterwards. Does no I/O.

Redis (`bounds.lua`) and PostgreSQL (`concord_counter_limit` and `concord_counter_bound_to_save`)
apply the same rules on the server.
"""

from enum import IntEnum
from typing import NamedTuple

from coordination.counters.core.types import Bounds, CounterRules
from coordination.kernel.json_values import INTEGER_MAX


class BoundUse(IntEnum):
    """How a write treats one saved bound. The Lua scripts and SQL functions know the numbers."""

    IGNORE = 0
    """The write is checked against its own limit, and leaves the saved bound as it is."""
    REPLACE = 1
    """The write is checked against its own limit, and saves it."""
    OBEY = 2
    """The write is checked against the saved bound. Its own limit only fills in a missing one."""


class BoundRequest(NamedTuple):
    """What a write asks for one of the two bounds."""

    limit: int | None
    """The caller's own bound. None also stands for the widest one, ±INTEGER_MAX."""
    use: BoundUse

    def enforced(self, saved: int | None) -> int | None:
        """Return the bound that the write is checked against."""
        return saved if self.use is BoundUse.OBEY and saved is not None else self.limit

    def to_save(self, saved: int | None, *, is_applied: bool) -> int | None:
        """Return the counter's bound after the write.

        A refused write fills in a missing bound, or a sold-out counter would never get one.
        """
        if saved is None or (is_applied and self.use is BoundUse.REPLACE):
            return self.limit
        return saved


def bound_requests(rules: CounterRules) -> tuple[BoundRequest, BoundRequest]:
    """Return what the caller's writes ask for the minimum and for the maximum."""
    return (
        _request(rules, "minimum", rules.minimum, widest=-INTEGER_MAX),
        _request(rules, "maximum", rules.maximum, widest=INTEGER_MAX),
    )


def enforced_bounds(rules: CounterRules, saved: Bounds) -> Bounds:
    """Return the bounds that the caller's write is checked against."""
    low, high = bound_requests(rules)
    return Bounds(low.enforced(saved.minimum), high.enforced(saved.maximum))


def bounds_to_save(rules: CounterRules, saved: Bounds, *, is_applied: bool) -> Bounds:
    """Return the counter's bounds after the caller's write, or after a new hold (not applied)."""
    low, high = bound_requests(rules)
    return Bounds(
        low.to_save(saved.minimum, is_applied=is_applied),
        high.to_save(saved.maximum, is_applied=is_applied),
    )


def encode_bounds(rules: CounterRules) -> tuple[int, int, int, int]:
    """Return the requests for a server: the lowest and the highest value, and the use of each."""
    low, high = bound_requests(rules)
    own = Bounds(low.limit, high.limit)
    return own.lowest, own.highest, low.use.value, high.use.value


def _request(rules: CounterRules, option: str, limit: int | None, *, widest: int) -> BoundRequest:
    if option in rules.lifted:
        return BoundRequest(None, BoundUse.IGNORE)
    use = BoundUse.OBEY if limit is None or rules.is_fallback else BoundUse.REPLACE
    return BoundRequest(None if limit == widest else limit, use)
