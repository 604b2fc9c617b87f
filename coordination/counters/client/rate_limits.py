"""Windowed counters and rate limiters. Their counts expire, and they emit no events."""

import secrets
from dataclasses import dataclass
from functools import partial
from typing import Any

from coordination.counters.client.aio import in_thread
from coordination.counters.client.validation import validate_integer, validate_op_id
from coordination.counters.core.types import WindowResult, WindowSpec
from coordination.counters.stores.backends import window_store
from coordination.exceptions import InvalidArgument
from coordination.kernel import durations
from coordination.kernel.json_values import INTEGER_MAX
from coordination.kernel.names import Name, key_name
from coordination.kernel.reprs import short_repr

STEPS = 60
"""The number of time slots into which a sliding window is divided."""
PER_MS_MAX = 366 * 86_400_000


class Window:
    """A counter of the amounts that were added within a recent time window."""

    def __init__(self, span: WindowSpec, *, store: str) -> None:
        self.name = span.name
        self.store = store
        self._span = span
        self._windows = window_store(store)

    def add(self, amount: int = 1, *, op_id: Name | None = None) -> int:
        """Add `amount` and return the window's new total."""
        return self._count(_at_least(1, amount, self.name), INTEGER_MAX, op_id).counted

    def get(self) -> int:
        """Return the window's current total."""
        return self._windows.count(self._span, 0, limit=INTEGER_MAX, id_="").counted

    async def aadd(self, amount: int = 1, *, op_id: Name | None = None) -> int:
        """Async version of `add`."""
        return await in_thread(partial(self.add, amount, op_id=op_id), store=self._windows)

    async def aget(self) -> int:
        """Async version of `get`."""
        return await in_thread(self.get, store=self._windows)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} at {self.store}>"

    def _count(self, amount: int, limit: int, op_id: Name | None) -> WindowResult:
        has_op_id = op_id is not None
        id_ = validate_op_id(op_id, name=self.name) if has_op_id else secrets.token_hex(8)
        result = self._windows.count(self._span, amount, limit=limit, id_=id_, op_id=has_op_id)
        if result.signature != f"{amount}/{limit}":
            raise InvalidArgument(
                f"op_id {short_repr(id_)} was already used for a different call on {self.name!r} "
                f"(amount/limit {result.signature}). Nothing was counted. Use a new op_id for each "
                "call.",
                name=self.name,
                store=self.store,
            )
        return result


@dataclass(frozen=True, slots=True, kw_only=True)
class Admission:
    """The result of `RateLimit.hit`. It is truthy if the hit was allowed."""

    allowed: bool
    remaining: int
    """How many more hits the limit allows now."""
    retry_after: float
    """Seconds until the rejected hit would be allowed, if no other hits arrive. 0 if it was
    allowed. A hit that is larger than the limit is never allowed, and gets the window's length.
    """

    def __bool__(self) -> bool:
        return self.allowed


class RateLimit(Window):
    """Allows at most `limit` hits within a time window. Rejected hits are not counted."""

    def __init__(self, span: WindowSpec, *, limit: int, store: str) -> None:
        super().__init__(span, store=store)
        self.limit = limit

    def hit(self, amount: int = 1, *, op_id: Name | None = None) -> Admission:
        """Count `amount` hits if the limit allows them, and return whether they were allowed.

        `op_id` makes the call idempotent.
        """
        if type(amount) is int and amount > INTEGER_MAX:
            amount = INTEGER_MAX + 1  # above every limit, and still exact in Redis
        else:
            _at_least(1, amount, self.name)
        result = self._count(amount, self.limit, op_id)
        # Not infinity, which callers could not round, sleep for or put into a Retry-After header.
        wait_us = self._span.length_ms * 1_000 if amount > self.limit else result.wait_us
        return Admission(
            allowed=result.passed,
            remaining=max(0, self.limit - result.counted),
            retry_after=wait_us / 1_000_000,
        )

    async def ahit(self, amount: int = 1, *, op_id: Name | None = None) -> Admission:
        """Async version of `hit`."""
        return await in_thread(partial(self.hit, amount, op_id=op_id), store=self._windows)

    def reset(self) -> None:
        """Forget the hits so far, as after a successful login.

        A limit of the same name with another `per` or `sliding` keeps its hits.
        """
        self._windows.reset(self._span, id_=secrets.token_hex(8))

    async def areset(self) -> None:
        """Async version of `reset`."""
        await in_thread(self.reset, store=self._windows)


def make_window(name: str, *, per: Any, sliding: bool, store: str) -> Window:
    """Create a windowed counter. Raises InvalidArgument or NotSupportedByStore."""
    return Window(_span(name, per, sliding), store=store)


def make_rate_limit(name: str, *, limit: Any, per: Any, sliding: bool, store: str) -> RateLimit:
    """Create a rate limiter. Raises InvalidArgument or NotSupportedByStore."""
    span = _span(name, per, sliding)
    return RateLimit(span, limit=_at_least(0, limit, span.name, what="limit"), store=store)


def _span(name: str, per: object, sliding: object) -> WindowSpec:
    per_ms = durations.to_ms(per, what="per")
    if per_ms > PER_MS_MAX:
        raise InvalidArgument(
            f"per must be a year at most, not {short_repr(per)} seconds. It is the length of the "
            "time window.",
            name=name,
        )
    if not isinstance(sliding, bool):
        raise InvalidArgument(
            f"sliding must be True or False, not {short_repr(sliding)}.", name=name
        )
    if sliding:
        # Round up, because a window shorter than requested would allow too many hits.
        return WindowSpec(key_name(name), -(-per_ms * 1_000 // STEPS), STEPS)
    return WindowSpec(key_name(name), per_ms * 1_000, 0)


def _at_least(minimum: int, amount: object, name: str, *, what: str = "amount") -> int:
    number = validate_integer(amount, what=what, name=name)
    if number < minimum:
        raise InvalidArgument(
            f"{what} of {name!r} must be {minimum} or more, not {number}.", name=name
        )
    return number
