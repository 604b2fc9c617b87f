"""Validates arguments and values, and encodes them as canonical JSON.

Equal arguments give equal text, so comparing the text shows whether an idempotency key was reused
with different arguments. Values that JSON or PostgreSQL's ``jsonb`` would alter are rejected before
anything is sent.
"""

import json
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from coordination.exceptions import InvalidArgument
from coordination.kernel import typed_values
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import unstorable_reason

ARGUMENTS_BYTES_MAX = 64 * 1024
BODY_SETTING = "COORDINATION['QUEUES']['BODY_BYTES_MAX']"
ARGUMENTS_SETTING = "COORDINATION['TRANSACTIONS']['ARGUMENTS_BYTES_MAX']"
DEPTH_MAX = 32
NORMALIZED_DEPTH_MAX = 200
"""Django, the encoders and the pages all recurse into a value, from stacks of unknown depth."""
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
_SCALARS = frozenset({str, int, float, bool, type(None)})
_NOT_TEXT = _SCALARS - {str} | {list, tuple, dict}
"""The common types, which need no slow `isinstance`."""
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


def json_copy(value: Any) -> Any:
    """Return a copy of a validated value that shares no list or dict with it."""
    if isinstance(value, dict):
        return {key: json_copy(item) for key, item in value.items()}
    return [json_copy(item) for item in value] if isinstance(value, list) else value


class BoundedNormalizer:
    """Turns any mappings and sequences into dicts and lists, and checks their size as it reads.

    This is for values that may nest deeper than `DEPTH_MAX`, or hold what `json_value` rejects.
    `convert` gets each part that is neither a container nor one of JSON's scalars.
    """

    __slots__ = ("_convert", "_stop_at", "size")

    def __init__(self, convert: Callable[[Any], Any]) -> None:
        self._convert = convert
        self._stop_at = 0
        self.size = 0
        """A lower bound of the JSON size of all values so far, in bytes."""

    def normalize(self, value: object, *, what: str, bytes_max: int, setting: str = "") -> Any:
        """Return a normalized copy. Raises the errors of `convert`.

        Raises InvalidArgument if the value is nested too deeply, or is far larger than `bytes_max`.
        The caller checks the exact size of its JSON.
        """
        self._stop_at = self.size + _BUDGET_FACTOR * bytes_max
        try:
            return self._normalize(value, 0)
        except _InvalidPart as error:
            raise error.located_in(what) from None
        except _OverBudget:
            raise _too_large(f"{what} takes", None, bytes_max, setting) from None

    def _normalize(self, value: Any, depth: int) -> Any:
        kind = type(value)
        is_text = kind is str or (kind not in _NOT_TEXT and isinstance(value, str | bytes))
        self.size += len(value) + 2 if is_text else 2
        if self.size > self._stop_at:
            raise _OverBudget
        if kind in _SCALARS:
            return value
        if depth > NORMALIZED_DEPTH_MAX:
            raise _InvalidPart(
                f"is nested deeper than {NORMALIZED_DEPTH_MAX} levels, or contains itself. Flatten "
                "it, or store it and pass its id."
            )
        normalize = self._normalize
        depth += 1
        if kind is list or kind is tuple:
            return [normalize(item, depth) for item in value]
        if kind is dict or isinstance(value, Mapping):
            return {normalize(key, depth): normalize(item, depth) for key, item in value.items()}
        if not is_text and isinstance(value, Sequence):
            return [normalize(item, depth) for item in value]
        return self._convert(value)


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
