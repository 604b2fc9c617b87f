"""Validation of the arguments of counter calls. All of it runs before any I/O."""

from typing import Any

from coordination.counters.core.types import SHARDS_MAX, Bounds, CounterRules
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel import names
from coordination.kernel.json_values import INTEGER_MAX
from coordination.kernel.reprs import short_repr

BATCH_MAX = 1_000
"""The maximum number of amounts in one `add_many()` call.

A larger batch would time out on a store that inserts a row per change.
"""
HISTORY_MAX = 10_000
SAVED = sentinel("SAVED")
"""The default of `minimum` and `maximum`: the bound that is saved with the counter, if any."""


def validate_integer(value: object, *, what: str, name: str) -> int:
    """Return `value` if it is an int that every store holds exactly. Raises InvalidArgument."""
    # Not isinstance(), which would accept True and False.
    if type(value) is not int:
        raise InvalidArgument(
            f"{what} of counter {name!r} must be an int, not {type(value).__name__}: "
            f"{describe_value(value)}.",
            name=name,
        )
    if not -INTEGER_MAX <= value <= INTEGER_MAX:
        raise InvalidArgument(
            f"{what} of counter {name!r} must be within ±(2^53-1), not {describe_value(value)}.",
            name=name,
        )
    return value


def validate_rules(
    name: object, *, initial: Any, minimum: Any, maximum: Any, shards: Any, store: str
) -> CounterRules:
    """Validate the name and options that were passed to `counter()`, and return a `CounterRules`.

    Raises InvalidName, InvalidArgument or NotSupportedByStore.
    """
    name = names.validate_name(name, what="counter name")
    validate_integer(initial, what="initial", name=name)
    passed = {"minimum": minimum, "maximum": maximum}
    lifted = tuple(option for option, bound in passed.items() if bound is None)
    numbers = {
        option: validate_integer(bound, what=option, name=name)
        for option, bound in passed.items()
        if bound is not None and bound is not SAVED
    }
    if type(shards) is not int or not 1 <= shards <= SHARDS_MAX:
        raise InvalidArgument(
            f"The number of shards of counter {name!r} must be from 1 to {SHARDS_MAX}, not "
            f"{describe_value(shards)}.",
            name=name,
        )
    if shards > 1 and numbers:
        raise NotSupportedByStore(
            f"Counter {name!r} has both {shards} shards and a bound, but a bound cannot be "
            "checked against a sum of shards that change concurrently. Remove the shards or the "
            "bound.",
            name=name,
            store=store,
        )
    bounds = Bounds(**numbers)
    if not bounds.lowest <= initial <= bounds.highest:
        raise InvalidArgument(
            f"The initial value of counter {name!r} must be from {bounds.lowest} to "
            f"{bounds.highest}, not {initial}.",
            name=name,
        )
    return CounterRules(name, initial, bounds.minimum, bounds.maximum, shards, lifted)


def validate_op_id(op_id: object, *, name: str) -> str:
    """Return `op_id` if it is valid. Raises InvalidArgument."""
    try:
        return names.validate_name(op_id, what="op_id")
    except ValueError as error:
        raise InvalidArgument(f"Counter {name!r}: {error}", name=name) from None


def describe_value(value: object) -> str:
    """Format a value for an error message."""
    if isinstance(value, int) and value.bit_length() > 200:
        # Python raises an error when it converts an int with thousands of digits to text.
        return f"an int of {value.bit_length()} bits"
    return f"{short_repr(value)}"
