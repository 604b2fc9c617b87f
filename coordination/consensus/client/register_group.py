"""Batch reads and writes of registers: named values that can be written only once.

The registers of a group share `period`, a number by which old registers are deleted together, and
`opening`, the one value that Paxos can write in a single round trip instead of two.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from coordination.consensus.core.reserved_names import check_not_reserved
from coordination.consensus.core.results import RegisterResult
from coordination.consensus.core.types import KEEP_FOREVER, Register, validate_value
from coordination.consensus.stores.backends import registers_of, resolve_using
from coordination.kernel.iterables import bounded
from coordination.kernel.names import Name

BATCH_MAX = 1_000
"""The maximum number of registers in one call."""


class RegisterGroup:
    """A set of registers, addressed by key.

    It is thread-safe and fork-safe, and every call has a deadline. Each key gets a
    `RegisterResult`, even if a server fails.

    A key may be a str, an int, a UUID or a path. Results are keyed by its string form. Bad input
    raises InvalidName or InvalidArgument before any I/O.
    """

    def __init__(self, *, period: int, opening: str | None, using: str) -> None:
        self.using = using
        self.period = period
        self.opening = opening
        self._registers = registers_of(using)

    def write_many(
        self, values: Mapping[Any, str], *, deadline_ms: int | None = None
    ) -> dict[str, RegisterResult]:
        """Propose a value for each key. A key that already has a value keeps it.

        In a quorum, the keys share their round trips.
        """
        proposals: dict[Register, str | None] = {}
        for key, value in bounded(values.items(), what="values", count_max=BATCH_MAX):
            register = self._register(key)
            proposals[register] = validate_value(value, register=register)
        return self._by_key(self._registers.decide_many(proposals, deadline_ms=deadline_ms))

    def propose(self, key: Name, value: str, *, deadline_ms: int | None = None) -> RegisterResult:
        """Call `write_many` for one key, and return its result."""
        return self.write_many({key: value}, deadline_ms=deadline_ms)[check_not_reserved(key)]

    def read_many(
        self, keys: Iterable[Name], *, deadline_ms: int | None = None
    ) -> dict[str, RegisterResult]:
        """Return each key's value, or Unchosen if its register is empty.

        If an interrupted write reached only some acceptors, this read completes that write first.
        """
        proposals: dict[Register, str | None] = dict.fromkeys(self._distinct(keys))
        return self._by_key(self._registers.decide_many(proposals, deadline_ms=deadline_ms))

    def peek_many(
        self, keys: Iterable[Name], *, deadline_ms: int | None = None
    ) -> dict[str, RegisterResult]:
        """Like `read_many`, but report an interrupted write as Unknown instead of completing it."""
        registers = self._distinct(keys)
        return self._by_key(self._registers.peek_many(registers, deadline_ms=deadline_ms))

    def __repr__(self) -> str:
        return f"<RegisterGroup of period {self.period} using {self.using}>"

    def _distinct(self, keys: Iterable[Name]) -> list[Register]:
        names = bounded(keys, what="keys", count_max=BATCH_MAX)
        return list(dict.fromkeys(map(self._register, names)))

    def _register(self, key: Name) -> Register:
        return Register(name=check_not_reserved(key), period=self.period, opening=self.opening)

    def _by_key(self, results: Mapping[Register, RegisterResult]) -> dict[str, RegisterResult]:
        return {register.name: result for register, result in results.items()}


def register_group(
    *, period: int = KEEP_FOREVER, opening: str | None = None, using: str | None = None
) -> RegisterGroup:
    """Return a group of write-once registers, to read or write in batches. This does no I/O.

    The arguments are those of `register()`.

    Raises InvalidArgument, InvalidName or NotSupportedByStore.
    """
    Register(name="any", period=period, opening=opening)
    return RegisterGroup(period=period, opening=opening, using=resolve_using(using))
