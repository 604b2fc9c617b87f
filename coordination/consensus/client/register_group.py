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
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import Name

BATCH_MAX = 1_000
"""The maximum number of registers in one call."""


class RegisterGroup:
    """A set of write-once registers that are addressed by key, and read or written in batches.

    It is thread-safe and fork-safe, and every call has a deadline. Each key gets its own result:
    Chosen (has a value), Unchosen (empty), Unknown (could not be determined) or Forgotten (deleted
    after its retention period). Server failures are returned as results, not raised.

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

        With Paxos, writing the value that was passed to `register_group` as `opening` takes one
        round trip for all keys. Any other value takes two.
        """
        check_batch_size(len(values))
        proposals: dict[Register, str | None] = {}
        for key, value in values.items():
            register = self._register(key)
            proposals[register] = validate_value(value, register=register)
        return self._by_key(self._registers.decide_many(proposals, deadline_ms=deadline_ms))

    def propose(self, key: Name, value: str, *, deadline_ms: int | None = None) -> RegisterResult:
        """Write `value` to the register `key` unless it already has a value, and return the result.

        The result is the same as that of `write_many` for this key.
        """
        return self.write_many({key: value}, deadline_ms=deadline_ms)[check_not_reserved(key)]

    def read_many(
        self, keys: Iterable[Name], *, deadline_ms: int | None = None
    ) -> dict[str, RegisterResult]:
        """Return each key's value, or Unchosen if its register is empty.

        If an interrupted write reached only some acceptors, this read completes that write first.
        """
        proposals: dict[Register, str | None] = {self._register(key): None for key in keys}
        check_batch_size(len(proposals))
        return self._by_key(self._registers.decide_many(proposals, deadline_ms=deadline_ms))

    def peek_many(
        self, keys: Iterable[Name], *, deadline_ms: int | None = None
    ) -> dict[str, RegisterResult]:
        """Read each key's register like `read_many`, but never write.

        If an interrupted write left a value on only some of the Paxos acceptors, `read_many` may
        complete that write. This method reports the key as Unknown instead.
        """
        registers = list(dict.fromkeys(map(self._register, keys)))
        check_batch_size(len(registers))
        return self._by_key(self._registers.peek_many(registers, deadline_ms=deadline_ms))

    def __repr__(self) -> str:
        return f"<RegisterGroup of period {self.period} using {self.using}>"

    def _register(self, key: Name) -> Register:
        return Register(name=check_not_reserved(key), period=self.period, opening=self.opening)

    def _by_key(self, results: Mapping[Register, RegisterResult]) -> dict[str, RegisterResult]:
        return {register.name: result for register, result in results.items()}


def register_group(
    *, period: int = KEEP_FOREVER, opening: str | None = None, using: str | None = None
) -> RegisterGroup:
    """Return a group of write-once registers, to read or write in batches. This does no I/O.

    `period` labels the registers for deletion: `forget_before(n)` deletes those whose `period` is
    below n. `opening` is the fast-path value: Paxos can write it in one round trip, and needs two
    for any other value. `using` is "paxos" or a store alias. See `register` for details.

    Raises InvalidArgument, InvalidName or NotSupportedByStore.
    """
    Register(name="any", period=period, opening=opening)
    return RegisterGroup(period=period, opening=opening, using=resolve_using(using))


def check_batch_size(number: int) -> None:
    """Raise InvalidArgument if one call names more than BATCH_MAX registers."""
    if number > BATCH_MAX:
        raise InvalidArgument(
            f"One call can use at most {BATCH_MAX} registers, not {number}. Split the batch."
        )
