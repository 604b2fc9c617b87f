"""Arguments of a participant's call as canonical JSON.

Two calls with equal arguments give equal text, which tells whether a repeated key came with the
same work. What cannot survive the journey through JSON and PostgreSQL's ``jsonb``
unchanged is refused here, before anything is sent.
"""

import json
import math
from collections.abc import Iterable, Mapping
from typing import TypeVar

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.texts import unstorable_reason

ARGUMENTS_BYTES_MAX = 64 * 1024
DEPTH_MAX = 32
INTEGER_MAX = 2**53 - 1
"""Beyond it JSON readers that use doubles (JavaScript, Lua) lose digits."""
CHARACTER_BYTES_MAX = 4
"""What a character takes in UTF-8, at most."""

_BUDGET_FACTOR = 2
"""The check stops at this many times the size limit: with shared lists the JSON can be endless."""

T = TypeVar("T")

_CANONICAL = json.JSONEncoder(
    sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False
)


def json_arguments(
    arguments: Mapping[str, object], *, what: str, bytes_max: int = ARGUMENTS_BYTES_MAX
) -> str:
    """Return the canonical JSON of ``arguments``.

    Args:
        arguments: name → value; values are None, bool, int, float, str, lists and str-keyed dicts.
        what: whose arguments they are, for the error.
        bytes_max: the largest size allowed, in bytes of JSON.

    Raises:
        InvalidArgument: a value cannot be carried (the message names its key and type), or the
            whole is larger than ``bytes_max``.
    """
    named = dict(arguments)
    try:
        _check(named, depth=0, budget=_BUDGET_FACTOR * bytes_max)
    except _Invalid as error:
        subject = (
            f"argument {short_repr(error.path.pop())}" if error.path else "the dict of arguments"
        )
        raise error.located_in(f"{subject} of {what}") from None
    except _OverBudget:
        raise _too_large(f"The arguments of {what} take", None, bytes_max) from None
    text = _CANONICAL.encode(named)
    if not _fits(text, bytes_max):
        raise _too_large(f"The arguments of {what} take", text, bytes_max)
    return text


def json_value(value: object, *, what: str, bytes_max: int) -> str:
    """Return the canonical JSON of one value, under the rules of `json_arguments`."""
    try:
        _check(value, depth=1, budget=_BUDGET_FACTOR * bytes_max)
    except _Invalid as error:
        raise error.located_in(f"the value of {what}") from None
    except _OverBudget:
        raise _too_large(f"The value of {what} takes", None, bytes_max) from None
    text = _CANONICAL.encode(value)
    if not _fits(text, bytes_max):
        raise _too_large(f"The value of {what} takes", text, bytes_max)
    return text


def list_of(items: Iterable[T], *, what: str) -> list[T]:
    """Return the items as a list. Raises InvalidArgument if the argument is not iterable."""
    try:
        iterator = iter(items)
    except TypeError:
        raise InvalidArgument(
            f"{what} must be a list or another iterable, not {short_repr(items)}."
        ) from None
    return list(iterator)


def _fits(text: str, bytes_max: int) -> bool:
    # To encode a text takes about as long as to write it, so most are judged by their length.
    return len(text) * CHARACTER_BYTES_MAX <= bytes_max or len(text.encode()) <= bytes_max


def _too_large(subject: str, text: str | None, bytes_max: int) -> InvalidArgument:
    size = f"more than {_BUDGET_FACTOR * bytes_max}" if text is None else len(text.encode())
    return InvalidArgument(
        f"{subject} {size} bytes as JSON; the limit is {bytes_max}. "
        "Store the large value and pass its id."
    )


class _OverBudget(Exception):
    """The value is far larger than the limit, so the check stopped."""


class _Invalid(Exception):
    """A part of a value cannot be carried as JSON."""

    def __init__(self, problem: str) -> None:
        self.problem = problem
        self.path: list[object] = []
        """The keys and indexes that lead to the part, innermost first."""

    def located_in(self, subject: str) -> InvalidArgument:
        path = "".join(f" at [{short_repr(step)}]" for step in reversed(self.path))
        return InvalidArgument(f"{subject}{path} {self.problem}")


def _check(value: object, *, depth: int, budget: int) -> int:
    """Validate a value; return `budget` minus the least number of bytes that its JSON takes."""
    if budget < 0:
        raise _OverBudget
    if depth > DEPTH_MAX:
        raise _Invalid(f"is nested deeper than {DEPTH_MAX} levels.")
    if isinstance(value, str):
        if problem := unstorable_reason(value):
            raise _Invalid(f"holds {problem}.")
        return budget - len(value)
    if isinstance(value, int):
        if abs(value) > INTEGER_MAX:
            raise _Invalid(f"is beyond ±(2^53-1): {short_repr(value)}. Pass a str.")
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise _Invalid(f"is {value!r}, which JSON cannot carry.")
    elif isinstance(value, dict):
        return _check_items(value.items(), depth=depth, budget=budget - _check_keys(value))
    elif isinstance(value, list | tuple):
        return _check_items(enumerate(value), depth=depth, budget=budget)
    elif value is not None:
        raise _Invalid(
            f"is of type {type(value).__name__}, which JSON cannot carry. Pass a str or a number."
        )
    return budget - 1


def _check_items(items: Iterable[tuple[object, object]], *, depth: int, budget: int) -> int:
    for step, item in items:
        try:
            budget = _check(item, depth=depth + 1, budget=budget) - 1
        except _Invalid as error:
            error.path.append(step)
            raise
    return budget - 1


def _check_keys(value: dict[object, object]) -> int:
    """Validate the keys of a dict and return their total length."""
    length = 0
    for key in value:
        if not isinstance(key, str):
            raise _Invalid(f"has the key {short_repr(key)}; keys must be str.")
        if problem := unstorable_reason(key):
            raise _Invalid(f"has the key {short_repr(key)}, which holds {problem}.")
        length += len(key)
    return length
