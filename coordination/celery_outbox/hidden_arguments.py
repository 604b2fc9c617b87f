"""Finds what a call has hidden with Celery's options `argsrepr` and `kwargsrepr`.

Every message has both headers, so a substitute is one that differs from Celery's own text. A wrong
guess can only hide too much.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from celery.utils.saferepr import saferepr

from coordination.security.redaction import MASK

HEADER: Final = "concord_reprs"
"""Carries the substitutes to a task's retries, for which Celery computes its own texts."""
_OPTIONS: Final = {"args": "argsrepr", "kwargs": "kwargsrepr"}
_CELERYS_CHARS_MAX: Final = 1_024
_PUNCTUATION: Final = re.compile(r" at 0x[0-9a-f]+|[()\[\],' ]")
"""JSON turns tuples into lists, and all keys into strings. An unpickled object moves in memory."""
_SECRET_CHARS_MIN: Final = 3
_DEPTH_MAX: Final = 50
_TEXT_TYPES: Final = (str, bytes, bytearray)


def texts(headers: Mapping[str, Any]) -> dict[str, str]:
    """Return the texts that a message has for its "args" and its "kwargs"."""
    own = {name: headers.get(option) for name, option in _OPTIONS.items()}
    inherited = headers.get(HEADER)
    found = own | (dict(inherited) if isinstance(inherited, Mapping) else {})
    return {name: str(found[name]) for name in _OPTIONS if found[name] is not None}


def substitutes(headers: Mapping[str, Any], call: Mapping[str, Any]) -> dict[str, str]:
    """Return those of a message's `texts` that are not Celery's own for the call."""
    found = texts(headers).items()
    return {name: text for name, text in found if not _is_celerys_text(text, call.get(name))}


def without_hidden(value: Any, depth: int = 0) -> Any:
    """Return a copy of arguments in which each signature has its substitutes, as in a chord."""
    if depth > _DEPTH_MAX:
        return MASK
    if isinstance(value, list):
        return [without_hidden(item, depth + 1) for item in value]
    if not isinstance(value, dict):
        return value
    copy = {key: without_hidden(item, depth + 1) for key, item in value.items()}
    if "task" in value and isinstance(options := value.get("options"), dict):
        copy |= texts(options)
    return copy


def mask_hidden(text: str, call: Mapping[str, Any], shown: Mapping[str, str]) -> str:
    """Mask the values that the substitutes in `shown` hide, where an error quotes them."""
    hidden = {
        form
        for name, substitute in shown.items()
        for value in _leaves(call.get(name), {})
        if len(value) >= _SECRET_CHARS_MIN and value not in substitute
        for form in (value, repr(value)[1:-1])
        if form in text
    }
    for value in sorted(hidden, key=len, reverse=True):
        text = text.replace(value, MASK)
    return text


def _is_celerys_text(text: str, value: Any) -> bool:
    plain = _PUNCTUATION.sub("", text)
    forms = (value, tuple(value)) if isinstance(value, list) else (value,)
    limits = (_CELERYS_CHARS_MAX, len(text) + _CELERYS_CHARS_MAX)
    texts = (saferepr(form, limit) for form in forms for limit in limits)
    return any(_PUNCTUATION.sub("", own) == plain for own in texts)


def _leaves(value: Any, visited: dict[int, Any], depth: int = 0) -> Iterator[str]:
    """Yield the texts in a value. A pickle can also have sets, objects and cycles."""
    if value is None or isinstance(value, bool) or id(value) in visited or depth > _DEPTH_MAX:
        return
    visited[id(value)] = value
    parts: Iterable[Any]
    if isinstance(value, Mapping):
        parts = value.values()
    elif isinstance(value, Sequence | AbstractSet) and not isinstance(value, _TEXT_TYPES):
        parts = value
    else:
        yield str(value)
        fields = {} if callable(value) else getattr(value, "__dict__", {})
        parts = [field for name, field in fields.items() if not name.startswith("_")]
    for part in parts:
        yield from _leaves(part, visited, depth + 1)
