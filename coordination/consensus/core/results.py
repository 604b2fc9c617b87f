"""The results of reading or writing a batch of write-once values (registers), one per register.

Failures are returned as values instead of raised.
"""

from collections.abc import Callable
from dataclasses import dataclass

from coordination.consensus.core.types import Forgotten, Register, forgotten_error
from coordination.exceptions import (
    CoordinationError,
    OutcomeUnknown,
    RegisterForgotten,
    StoreUnavailable,
)


@dataclass(frozen=True, slots=True)
class Chosen:
    """The register holds `value` permanently."""

    value: str


@dataclass(frozen=True, slots=True)
class Unchosen:
    """The register was empty when the call began. It may have been written since."""


@dataclass(frozen=True, slots=True)
class Unknown:
    """The call could not determine the register's value."""

    reason: str
    offered: bool = False
    """Whether the caller's value was sent to the acceptors. Only then may it still be written."""


RegisterResult = Chosen | Unchosen | Unknown | Forgotten


def result_of(
    register: Register, call: Callable[[str | None], str | None], proposed_value: str | None
) -> RegisterResult:
    """Run `call(proposed_value)`, a read or write of one register, and return a `RegisterResult`.

    A value becomes Chosen, and None becomes Unchosen. RegisterForgotten becomes Forgotten.
    StoreUnavailable and OutcomeUnknown become Unknown.
    """
    try:
        value = call(proposed_value)
    except RegisterForgotten:
        return Forgotten(register.period + 1)
    except (StoreUnavailable, OutcomeUnknown) as error:
        return Unknown(str(error), offered=error.applied is None and proposed_value is not None)
    return Unchosen() if value is None else Chosen(value)


def value_of(result: RegisterResult, register: Register, *, store: str) -> str | None:
    """Return the register's value from `result`, or None if the register is empty.

    If `result` is Forgotten or Unknown, raise the corresponding exception.
    """
    match result:
        case Chosen(value):
            return value
        case Unchosen():
            return None
        case Forgotten(floor):
            raise forgotten_error(floor, register, store=store)
    raise _unknown_error(result, register, store)


def _unknown_error(result: Unknown, register: Register, store: str) -> CoordinationError:
    name, reason = register.name, result.reason
    if result.offered:
        return OutcomeUnknown(
            f"Register {name!r}: the value was sent, but no majority of the acceptors confirmed "
            f"it, so it may or may not be chosen: {reason}.",
            name=name,
            store=store,
            reason=reason,
        )
    return StoreUnavailable(
        f"Register {name!r}: no majority of the acceptors responded: {reason}.",
        name=name,
        store=store,
        reason=reason,
    )
