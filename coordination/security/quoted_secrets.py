"""Masks known secrets where an error or a traceback quotes them without their keys."""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final
from urllib.parse import quote, quote_plus

from coordination.kernel.text_sanitizer import storable
from coordination.security.redaction import MASK

CHARS_MIN: Final = 3
"""A shorter secret is masked only between quotes, because any text would contain it."""
FRAGMENT_CHARS: Final = 12
"""A part of a secret is masked from this length, as when a library shortens or wraps it."""
_CAUSES_MAX: Final = 50
_ATTRIBUTE: Final = "_concord_secrets"
_CUT: Final = re.compile(r"  \[\.\.\.\]|\.\.\.|\N{HORIZONTAL ELLIPSIS}|\Z")
_UNMASKED: Final = re.compile(
    rf'^[ |]*File "[^"\n]*", line \d+(?:, in \S+)?$|{re.escape(MASK)}', re.MULTILINE
)
"""A frame's location quotes no argument, and readers of the traceback must still recognize it."""

type _Span = tuple[int, int]


class Secrets:
    """The texts of a call's hidden values."""

    def __init__(self, texts: Iterable[str] = ()) -> None:
        self.texts = frozenset(filter(None, texts))

    def __bool__(self) -> bool:
        return bool(self.texts)

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave the secrets out of a pickled exception, which may reach a result backend."""
        return tuple, ()

    def mask(self, text: str) -> str:
        """Mask each secret in `text`, also if it is escaped, cut off or spread over lines."""
        return _replace(text, self._spans(text)) if self else text

    def cut(self, parts: Sequence[str], chars_max: int) -> list[str]:
        """Return the start of each part of a text, with a mask for each secret that a cut splits.

        `mask` could not recognize what is left of such a secret. That also goes for a secret that
        spans several parts, of which the caller may drop any. All other secrets stay.
        """
        if not self:
            return [part[:chars_max] for part in parts]
        # A secret that goes on beyond this margin is found by its fragments.
        heads = [part[: chars_max + FRAGMENT_CHARS + 1] for part in parts]
        text = "".join(heads)
        runs = _runs(text, self._spans(text))
        starts = []
        offset = 0
        for head in heads:
            kept = head[:chars_max]
            first, last = offset, offset + len(kept)
            split = [
                (max(start, first) - offset, min(end, last) - offset)
                for start, end in runs
                if start < first < end or start < last < end
            ]
            starts.append(_replace(kept, split)[:chars_max])
            offset += len(head)
        return starts

    def mask_value(self, value: Any) -> Any:
        """Return a JSON-like value in whose strings and numbers no whole secret is left."""
        if not self:
            return value
        if isinstance(value, Mapping):
            return {key: self.mask_value(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.mask_value(item) for item in value]
        if isinstance(value, str):
            return _replace(value, self._whole(value, self._forms))
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        return MASK if is_number and str(value) in self._forms else value

    def mask_for_storage(self, text: str, redact: Callable[[str], str]) -> str:
        """Like `mask`, but keep a text in which `redact` finds every secret by its key.

        That happens on display, so an operator can still reveal such a text.
        """
        shown = redact(text) if self else text
        return text if self.mask(shown) == shown else self.mask(text)

    @cached_property
    def _forms(self) -> frozenset[str]:
        return frozenset(form for text in self.texts for form in _forms_of(text))

    def _spans(self, text: str) -> list[_Span]:
        return [*self._whole(text, self._forms), *self._fragments(text), *self._cut_off(text)]

    def _whole(self, text: str, forms: Iterable[str]) -> Iterator[_Span]:
        for form in forms:
            start = -1
            while (start := text.find(form, start + 1)) >= 0:
                end = start + len(form)
                around = text[max(0, start - 1) : start] + text[end : end + 1]
                if not (form.isdigit() and any(map(str.isdigit, around))):
                    yield start, end

    def _fragments(self, text: str) -> Iterator[_Span]:
        if long_forms := [form for form in self._forms if len(form) > FRAGMENT_CHARS]:
            in_text = set(_windows(text))
            quoted = {part for form in long_forms for part in in_text.intersection(_windows(form))}
            for start, window in enumerate(_windows(text)):
                if window in quoted:
                    yield start, start + FRAGMENT_CHARS

    def _cut_off(self, text: str) -> Iterator[_Span]:
        lengths = range(CHARS_MIN, FRAGMENT_CHARS)
        starts = {form[:length] for form in self._forms for length in lengths if length < len(form)}
        for cut in _CUT.finditer(text):
            end = cut.start()
            yield from (
                (end - n, end) for n in lengths if n <= end and text[end - n : end] in starts
            )


def attach(error: BaseException, find: Callable[[], Secrets]) -> None:
    """Have the records and logs of `error` mask the secrets of the call that has raised it."""
    with suppress(Exception):  # the project's objects must not replace its error
        if secrets := find():
            vars(error)[_ATTRIBUTE] = Secrets(secrets.texts | attached_to(error).texts)


def attached_to(error: object) -> Secrets:
    """Return the secrets that were attached to an exception, or to any that has led to it."""
    texts: set[str] = set()
    errors = [error]
    for current in errors:
        if isinstance(current, BaseException) and len(errors) <= _CAUSES_MAX:
            if secrets := vars(current).get(_ATTRIBUTE):
                texts |= secrets.texts
            errors += filter(None, [current.__cause__, current.__context__])
            errors += current.exceptions if isinstance(current, BaseExceptionGroup) else ()
    return Secrets(texts)


def _forms_of(text: str) -> set[str]:
    if len(text) < CHARS_MIN:
        return {f"{mark}{form}{mark}" for mark in "'\"" for form in (text, storable(text))}
    if text.isascii() and text.isalnum():
        return {text}
    data = text.encode(errors="replace")
    escaped = [repr(text), repr(f'{text}"')[:-2] + "'", ascii(text), repr(data)[1:]]
    escaped += [json.dumps(text), json.dumps(text, ensure_ascii=False)]
    forms = {text, text.strip(), storable(text), storable(text).strip()}
    forms |= {quote(data), quote(data, safe=""), quote_plus(data)}
    forms |= {each[1:-1] for each in escaped} | {repr(repr(text)[1:-1])[1:-1]}
    return {form for form in forms if len(form) >= CHARS_MIN}


def _windows(text: str) -> Iterator[str]:
    return (text[start : start + FRAGMENT_CHARS] for start in range(len(text) - FRAGMENT_CHARS + 1))


def _runs(text: str, spans: Iterable[_Span]) -> list[_Span]:
    """Merge the spans that overlap or touch, and drop those that must stay unmasked."""
    if not (spans := sorted(spans)):
        return []
    kept = [found.span() for found in _UNMASKED.finditer(text)]
    runs: list[_Span] = []
    for start, end in spans:
        if any(first <= start and end <= last for first, last in kept):
            continue
        if runs and start <= runs[-1][1]:
            runs[-1] = (runs[-1][0], max(runs[-1][1], end))
        else:
            runs.append((start, end))
    return runs


def _replace(text: str, spans: Iterable[_Span]) -> str:
    """Replace each run of overlapping spans with one mask."""
    parts: list[str] = []
    position = 0
    for start, end in _runs(text, spans):
        parts += [text[position:start], MASK]
        position = end
    return "".join([*parts, text[position:]])
