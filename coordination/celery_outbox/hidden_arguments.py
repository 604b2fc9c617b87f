"""Finds what a call has hidden with Celery's options `argsrepr` and `kwargsrepr`.

Every message has both headers, so a substitute is one that differs from Celery's own text. A wrong
guess can only hide too much.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from celery.utils.saferepr import saferepr

from coordination.security.redaction import MASK

HEADER: Final = "concord_reprs"
"""Carries the substitutes to a task's retries, for which Celery computes its own texts."""
_OPTIONS: Final = {"args": "argsrepr", "kwargs": "kwargsrepr"}
_CELERYS_CHARS_MAX: Final = 1_024
_PUNCTUATION: Final = re.compile(r"[()\[\],' ]")
"""JSON turns tuples into lists, and all keys into strings."""
_SECRET_CHARS_MIN: Final = 3
_DEPTH_MAX: Final = 50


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
        for value in _leaves(call.get(name))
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


def _leaves(value: Any, depth: int = 0) -> Iterator[str]:
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        for item in value if depth < _DEPTH_MAX else ():
            yield from _leaves(item, depth + 1)
    elif value is not None and not isinstance(value, bool):
        yield str(value)
