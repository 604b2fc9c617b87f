"""Masks the values of keys that match COORDINATION["REDACT"], before they are displayed or logged.

Every function returns a copy, and masking twice changes nothing. Never store a masked value or pass
it to an action.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.kernel.settings.security import DEFAULT_REDACT
from coordination.security.secret_text import secret_spans

MASK: Final = "[redacted]"
_USER_FIELDS: Final = frozenset(
    {"args", "body", "headers", "kwargs", "metadata", "result", "then_signature"}
)
"""The fields of Concord's events and records whose keys the application chooses."""
_DEPTH_MAX: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class HiddenValue:
    """A value whose secrets have no keys by which to find them. Masking leaves only `shown`."""

    shown: Any
    real: Any = field(repr=False)
    has_substitute: bool = False
    """Whether the application has chosen what is shown."""


def shown_as(shown: Any, real: Any, *, has_substitute: bool = False) -> Any:
    """Return `real`, as a `HiddenValue` if viewers must see something else."""
    if shown == real:
        return real
    return HiddenValue(shown=shown, real=real, has_substitute=has_substitute)


def revealed(value: Any) -> Any:
    """Return what an operator with the permission `view_payload` may see of a value."""
    return value.real if isinstance(value, HiddenValue) else value


def redact(value: Any) -> Any:
    """Mask the secrets in an application's JSON-like value.

    The value of each dict key with a secret name is masked, at any depth. So is text such as
    `password=...` inside strings.
    """
    pattern = _pattern()
    if isinstance(value, HiddenValue):
        value = value.shown
    return value if pattern is None else _redact(value, pattern, by_key=True, depth=0)


def redact_record(value: Any) -> Any:
    """Mask the secrets in one of Concord's own events or records.

    Dict keys are checked for secret names only inside the fields that hold the application's data,
    so that Concord's own fields, such as the fencing `token`, stay visible.
    """
    pattern = _pattern()
    return value if pattern is None else _redact(value, pattern, by_key=False, depth=0)


def redact_text(text: str) -> str:
    """Mask each value in `text` that follows a secret key name, such as "password".

    This recognizes `key=value`, `"key": "value"` and `Key: value`, even in truncated text.
    """
    pattern = _pattern()
    return text if pattern is None else _redact_text(text, pattern)


def is_enabled() -> bool:
    """Return whether REDACT masks anything."""
    return _pattern() is not None


def is_secret_name(name: str) -> bool:
    """Return whether REDACT masks the value of a key or parameter with this name."""
    pattern = _pattern()
    return pattern is not None and pattern.search(name) is not None


def keyed_secrets(text: str) -> list[str]:
    """Return the values that `redact_text` masks."""
    if ":" not in text and "=" not in text:
        return []
    return [text[start:end] for start, end in secret_spans(text, is_secret_name)]


def _pattern() -> re.Pattern[str] | None:
    try:
        return conf.current().redact
    except ImproperlyConfigured:  # the error about the settings may itself be logged
        return re.compile(DEFAULT_REDACT, re.IGNORECASE)


def _redact(value: Any, pattern: re.Pattern[str], *, by_key: bool, depth: int) -> Any:
    if isinstance(value, str):
        return _redact_text(value, pattern)
    if not isinstance(value, Mapping | list | tuple):
        return value
    if depth > _DEPTH_MAX:
        return MASK
    if not isinstance(value, Mapping):
        items = [_redact(item, pattern, by_key=by_key, depth=depth + 1) for item in value]
        return items if isinstance(value, list) else tuple(items)
    return {
        key: MASK
        if by_key and pattern.search(str(key))
        else _redact(item, pattern, by_key=by_key or key in _USER_FIELDS, depth=depth + 1)
        for key, item in value.items()
    }


def _redact_text(text: str, pattern: re.Pattern[str]) -> str:
    if ":" not in text and "=" not in text:
        return text
    parts, position = [], 0
    for start, end in secret_spans(text, pattern.search):
        parts += [text[position:start], MASK]
        position = end
    return "".join((*parts, text[position:])) if parts else text
