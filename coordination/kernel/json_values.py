"""Validates arguments and values, and encodes them as canonical JSON.

Equal arguments give equal text, so comparing the text shows whether an idempotency key was reused
with different arguments. Values that JSON or PostgreSQL's ``jsonb`` would alter are rejected before
anything is sent.
"""

import json
import math
from collections.abc import Iterable, Mapping

from coordination.exceptions import InvalidArgument
from coordination.kernel import typed_values
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import unstorable_reason

ARGUMENTS_BYTES_MAX = 64 * 1024
BODY_SETTING = "COORDINATION['QUEUES']['BODY_BYTES_MAX']"
ARGUMENTS_SETTING = "COORDINATION['TRANSACTIONS']['ARGUMENTS_BYTES_MAX']"
DEPTH_MAX = 32
INTEGER_MAX = 2**53 - 1
"""The largest integer allowed in JSON values.

Above it, JSON readers that use doubles (JavaScript, Lua) lose digits.
"""
CHARACTER_BYTES_MAX = 4
"""The most bytes that a character takes in UTF-8."""

_BUDGET_FACTOR = 2
"""Validation stops early once a value's JSON would exceed this multiple of the size limit.

Otherwise it could run for very long: a small value that refers to the same list many times can
expand to an enormous JSON text.
"""


_CANONICAL = json.JSONEncoder(
    sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False
)


def json_arguments(
    arguments: Mapping[str, object],
    *,
    what: str,
    bytes_max: int = ARGUMENTS_BYTES_MAX,
    setting: str = "",
    typed: bool = False,
) -> str:
    """Return the canonical JSON of ``arguments``.

    Args:
        arguments: values by name. They may be None, bool, int, float, str, lists and dicts with
            str keys.
        what: what the arguments belong to, for the error message.
        bytes_max: the size limit, in bytes of JSON.
        setting: the setting that changes the limit, if there is one.
        typed: also accept UUID, Decimal, datetime, date and time. The reader must then pass the
            decoded JSON to `typed_values.unwrap`.

    Raises:
        InvalidArgument: a value cannot be encoded (the message names its key and type), or the
            result is larger than ``bytes_max``.
    """
    named = dict(arguments)
    try:
        _check(named, depth=0, budget=_BUDGET_FACTOR * bytes_max, typed=typed)
    except _InvalidPart as error:
        subject = (
            f"argument {short_repr(error.path.pop())}" if error.path else "the dict of arguments"
        )
        raise error.located_in(f"{subject} of {what}") from None
    except _OverBudget:
        raise _too_large(f"The arguments of {what} take", None, bytes_max, setting) from None
    text = _encode(named)
    if not _fits(text, bytes_max):
        raise _too_large(f"The arguments of {what} take", text, bytes_max, setting)
    return text


def json_value(
    value: object, *, what: str, bytes_max: int, setting: str = "", typed: bool = False
) -> str:
    """Validate one value and return its canonical JSON: equal values give equal text.

    Raises InvalidArgument if the value cannot be encoded or its JSON exceeds `bytes_max`.
    `json_arguments` lists the allowed types and describes the other parameters.
    """
    try:
        _check(value, depth=1, budget=_BUDGET_FACTOR * bytes_max, typed=typed)
    except _InvalidPart as error:
        raise error.located_in(what) from None
    except _OverBudget:
        raise _too_large(f"{what} takes", None, bytes_max, setting) from None
    return trusted_json(value, what=what, bytes_max=bytes_max, setting=setting)


def trusted_json(value: object, *, what: str, bytes_max: int, setting: str = "") -> str:
    """Like `json_value`, for a value that is known to be valid apart from its size."""
    text = _encode(value)
    if not _fits(text, bytes_max):
        raise _too_large(f"{what} takes", text, bytes_max, setting)
    return text


def list_of[T](items: Iterable[T], *, what: str) -> list[T]:
    """Return the items as a list. Raises InvalidArgument if the argument is not iterable."""
    try:
        iterator = iter(items)
    except TypeError:
        raise InvalidArgument(
            f"{what} must be a list or another iterable, not {short_repr(items)}."
        ) from None
    return list(iterator)


def _encode(value: object) -> str:
    # Try plain JSON first, so that only values with typed parts pay for a second pass.
    try:
        return _CANONICAL.encode(value)
    except TypeError:
        return _CANONICAL.encode(typed_values.wrap(value))


def _fits(text: str, bytes_max: int) -> bool:
    # Encoding takes about as long as producing the JSON, so try the length in characters first.
    return len(text) * CHARACTER_BYTES_MAX <= bytes_max or len(text.encode()) <= bytes_max


def _too_large(subject: str, text: str | None, bytes_max: int, setting: str) -> InvalidArgument:
    size = f"more than {_BUDGET_FACTOR * bytes_max}" if text is None else len(text.encode())
    alternative = f", or raise {setting}" if setting else ""
    return InvalidArgument(
        f"{subject[0].upper()}{subject[1:]} {size} bytes as JSON; the limit is {bytes_max}. "
        f"Store the large value and pass its id{alternative}."
    )


class _OverBudget(Exception):
    """The value is far larger than the limit, so validation stopped."""


class _InvalidPart(Exception):
    """A part of a value cannot be encoded as JSON."""

    def __init__(self, problem: str) -> None:
        self.problem = problem
        self.path: list[object] = []
        """The dict keys and list indexes that lead to the invalid part, innermost first."""

    def located_in(self, subject: str) -> InvalidArgument:
        path = "".join(f" at [{short_repr(step)}]" for step in reversed(self.path))
        return InvalidArgument(f"{subject}{path} {self.problem}")


def _check(value: object, *, depth: int, budget: int, typed: bool) -> int:
    """Check recursively that a value can be encoded as JSON, and return the remaining budget.

    `budget` is a number of bytes. A lower bound of the value's JSON size is subtracted from it.
    """
    if budget < 0:
        raise _OverBudget
    if depth > DEPTH_MAX:
        raise _InvalidPart(f"is nested deeper than {DEPTH_MAX} levels.")
    if isinstance(value, str):
        if problem := unstorable_reason(value):
            raise _InvalidPart(f"holds {problem}.")
        return budget - len(value)
    if isinstance(value, int):
        if abs(value) > INTEGER_MAX:
            raise _InvalidPart(
                f"is beyond ±(2^53-1): {short_repr(value)}. Pass a str. JSON parsers may round an "
                "integer this large."
            )
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise _InvalidPart(f"is {value!r}, which JSON cannot carry.")
    elif isinstance(value, dict):
        return _check_items(
            value.items(), depth=depth, budget=budget - _check_keys(value), typed=typed
        )
    elif isinstance(value, list | tuple):
        return _check_items(enumerate(value), depth=depth, budget=budget, typed=typed)
    elif value is not None and not (typed and isinstance(value, typed_values.TYPES)):
        others = ", a UUID, a Decimal, a datetime" if typed else ""
        raise _InvalidPart(
            f"is of type {type(value).__name__}, which JSON cannot carry. Pass a str{others} or a "
            "number."
        )
    return budget - 1


def _check_items(
    items: Iterable[tuple[object, object]], *, depth: int, budget: int, typed: bool
) -> int:
    for step, item in items:
        try:
            budget = _check(item, depth=depth + 1, budget=budget, typed=typed) - 1
        except _InvalidPart as error:
            error.path.append(step)
            raise
    return budget - 1


def _check_keys(value: dict[object, object]) -> int:
    """Validate the keys of a dict and return their total length."""
    length = 0
    for key in value:
        if not isinstance(key, str):
            raise _InvalidPart(f"has the key {short_repr(key)}; keys must be str.")
        if problem := unstorable_reason(key):
            raise _InvalidPart(f"has the key {short_repr(key)}, which holds {problem}.")
        length += len(key)
    return length
