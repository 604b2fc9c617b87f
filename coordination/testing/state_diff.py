"""Computes how much a transaction participant changed its data, for participant contract tests.

It subtracts the numbers that the test's `observe()` returns before and after a step.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from coordination.kernel.reprs import short_repr

StateDiff = Any
"""The change between two results of `observe()`: a number, or numbers in the same structure (dict
or sequence) as those results.
"""


class IncomparableStates(TypeError):
    """`observe` returned values that cannot be subtracted, and the contract defines no `effect`."""


def diff(before: Any, after: Any) -> StateDiff:
    """Return the difference of two numbers, or of dicts or sequences of numbers.

    Raises IncomparableStates for other values.
    """
    if _is_number(before) and _is_number(after):
        return after - before
    if isinstance(before, Mapping) and isinstance(after, Mapping):
        names = sorted({*before, *after}, key=repr)
        return {name: diff(before.get(name, 0), after.get(name, 0)) for name in names}
    if _is_sequence(before) and _is_sequence(after) and len(before) == len(after):
        return [diff(*pair) for pair in zip(before, after, strict=True)]
    raise IncomparableStates(
        f"observe() returned {short_repr(before, 60)} and then {short_repr(after, 60)}, which "
        "cannot be subtracted. Return numbers, or pass effect=, a function that maps the value "
        "before a commit to the value after it."
    )


def is_zero(difference: StateDiff) -> bool:
    """Return whether a difference is zero everywhere."""
    if isinstance(difference, Mapping):
        return all(is_zero(each) for each in difference.values())
    if isinstance(difference, list):
        return all(is_zero(each) for each in difference)
    return bool(difference == 0)


def _is_number(value: Any) -> bool:
    return hasattr(value, "__sub__") and hasattr(value, "__add__") and not isinstance(value, set)


def _is_sequence(value: Any) -> bool:
    return isinstance(value, Sequence) and not isinstance(value, str | bytes)
