"""The filter language of the lists: `state:in_doubt name:bank.* -protocol:2pc age:>30s "text"`.

Terms are combined with AND, commas in a value mean OR, and a leading minus means NOT. Each list has
its own `FilterGrammar`. A `RowFilter` can test rows in memory (`matches()`), and each list's
`queries` module translates it to SQL. A word such as `file:1` is plain text unless it starts with
one of the list's keys. If it is negated, it must be quoted: as plain text, the typo `-queu:bulk`
would match every row, and a bulk action would take them all.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, tzinfo
from difflib import get_close_matches
from typing import Final, Protocol

from django.utils import translation
from django.utils.translation import gettext as _

from coordination.base.admin.task_search import ARGUMENTS_KEY, TextCondition
from coordination.base.admin.windows import WINDOW_KEY, RowWindow
from coordination.translatable import Text

from ..format import timestamps
from ..limits import FILTER_CHARS, FILTER_TERMS
from .times import SPACED_TIME, TimeContext, iso_utc, parse_ago_ms, parse_moment_ms

TIME_KEYS: Final = ("since", "until")
_UNIT_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_AGE: Final = re.compile(r"^([<>])=?(\d{1,9}(?:\.\d{1,3})?)(ms|s|min|m|h|d)$")
_COUNT: Final = re.compile(r"^([<>])(=?)(\d{1,6})$")
_VALUE: Final = re.compile(r"^([<>])(=?)(-?\d{1,16})$")
_KEY: Final = re.compile(r"([-+!(]*[^\W\d][\w.-]*)[:\uff1a](?!//)")
"""Whatever may be meant as a key, such as `queue-name:` or `!state:`. A URL's scheme is none."""
_COMMA: Final = "[,\uff0c]"
_TEXT: Final = re.compile(r'"([^"]*)"|“([^"”]*)”|([^\s"]+)')
_SPACED_TIME: Final = re.compile(rf"(?:{SPACED_TIME})(?!\S)", re.IGNORECASE)
_INVISIBLE: Final = re.compile("[\u200b\ufeff]")
_TYPO_SIMILARITY: Final = 0.7
"""The `difflib` similarity from which a word counts as a misspelled filter key.

At this value, `nmae` is a typo of `name`, but `order` is not a typo of `owner`.
"""


class FilterError(ValueError):
    """The filter text is invalid. The message names the term and the rule."""


class UnknownKeyError(FilterError):
    """A negated term starts with a key that the list does not have."""

    def __init__(self, message: str, *, as_text: RowFilter) -> None:
        super().__init__(message)
        self.as_text = as_text
        """The filter that searches for such terms as plain text."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeSource:
    """Names the row timestamp that the filter terms `since:` and `until:` are compared with."""

    column: str
    """The model's datetime field that the filter terms `since:` and `until:` are compared with."""
    attribute: str = ""
    """The row attribute that holds the time for `since:` and `until:`, in epoch milliseconds.

    Only a live list needs this attribute, because it tests rows against the filter in memory.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class FilterGrammar:
    """The filter keys of one list. `choices` holds the allowed values of enumerated keys."""

    keys: tuple[str, ...]
    choices: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    labels: Mapping[str, Mapping[str, Text]] = field(default_factory=dict)
    """For enumerated keys, the word that the column shows for each value. It is accepted too."""
    aliases: Mapping[str, str] = field(default_factory=dict)
    """Other names of keys, such as the header of a key's column, and the key that each means."""
    counts: tuple[str, ...] = ()
    """The keys that compare a count, as in `dead:>0`."""
    starts: tuple[str, ...] = ()
    """The keys that take a time as `since:` does, for another of the row's timestamps."""
    time: TimeSource | None = None
    """The timestamp that `since:` and `until:` filter on. If None, the list lacks those keys."""

    @property
    def all_keys(self) -> tuple[str, ...]:
        """The list's own filter keys, then `since` and `until` if it can be filtered by time."""
        return (*self.keys, *TIME_KEYS) if self.time else self.keys

    def key_for(self, word: str) -> str | None:
        """Return the key that a typed word names, if any."""
        name = word.lower().replace("-", "_")
        return name if name in self.all_keys else self.aliases.get(name)

    def names_of(self, key: str) -> list[str]:
        """Return a key and its aliases."""
        return [key, *(alias for alias, meant in self.aliases.items() if meant == key)]

    def labelled(self, key: str) -> dict[str, str]:
        """Return the value for each label of a key, in English and in the viewer's language."""
        labels = self.labels.get(key, {})
        with translation.override(None):
            english = {str(label): value for value, label in labels.items()}
        return english | {str(label): value for value, label in labels.items()}


@dataclass(frozen=True, slots=True, kw_only=True)
class FilterTerm:
    """One condition of a list filter, such as `state:in_doubt` or `age:>30s`.

    A row must match any one of `values`. For a numeric comparison, `amount` is the threshold and
    `above` selects `>` or `<`.
    """

    key: str
    values: tuple[str, ...]
    negated: bool = False
    above: bool = True
    amount: int = 0
    """The number that a row's value is compared with.

    This is an age in milliseconds, a count or a counter's value. For `since:` and `until:` it is a
    time in epoch milliseconds or, if `relative` is set, the milliseconds before now.
    """
    time: TimeSource | None = None
    relative: bool = False

    def __str__(self) -> str:
        sign = "-" if self.negated else ""
        value = ",".join(self.values)
        if self.key == "text" or re.search(r"\s|^“", value):
            value = f'"{value}"'
        return f"{sign}{value}" if self.key == "text" else f"{sign}{self.key}:{value}"

    @property
    def is_search(self) -> bool:
        """Whether the term is plain text, or text in a task's arguments."""
        return self.key in {"text", ARGUMENTS_KEY}

    def accepts(self, amount: int) -> bool:
        """Return whether `amount` satisfies the term's comparison."""
        return amount > self.amount if self.above else amount < self.amount

    def bound_ms(self) -> int:
        """Return the boundary of a `since:` or `until:` term, in epoch milliseconds.

        A duration such as `15m` counts back from the current time, even while the observer's
        records are stale.
        """
        return timestamps.now_ms() - self.amount if self.relative else self.amount

    def matches(self, row: FilterableRow, now_ms: int) -> bool:
        """Return whether `row` matches this term at `now_ms`, taking negation into account."""
        if self.time is None:
            return row.matches_term(self, now_ms) != self.negated
        at_ms, bound_ms = getattr(row, self.time.attribute), self.bound_ms()
        within = at_ms is not None and (at_ms >= bound_ms if self.above else at_ms <= bound_ms)
        return within != self.negated


class FilterableRow(Protocol):
    """A row that can be tested against filter terms."""

    def matches_term(self, term: FilterTerm, now_ms: int) -> bool:
        """Return whether the row matches the term, ignoring the term's negation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RowFilter:
    """A parsed filter. `str()` returns its canonical text, which is equal for equal filters."""

    terms: tuple[FilterTerm, ...] = ()

    def __str__(self) -> str:
        return " ".join(str(term) for term in self.terms)

    def __bool__(self) -> bool:
        return bool(self.terms)

    @property
    def conditions(self) -> tuple[FilterTerm, ...]:
        """The terms that test a row, which are all but `window:`."""
        return tuple(term for term in self.terms if term.key != WINDOW_KEY)

    @property
    def texts(self) -> list[str]:
        """The plain texts that a row must contain."""
        return [term.values[0] for term in self.terms if term.key == "text" and not term.negated]

    @property
    def searches(self) -> list[TextCondition]:
        """The conditions for which a list of tasks must read their arguments."""
        return [
            TextCondition(term.values[0], negated=term.negated, in_arguments=term.key != "text")
            for term in self.terms
            if term.is_search
        ]

    @property
    def window(self) -> RowWindow:
        """The window that the last `window:` term asks for, or else the default one."""
        sizes = [term.values[0] for term in self.terms if term.key == WINDOW_KEY]
        return RowWindow.parse(sizes[-1]) if sizes else RowWindow()

    def with_window(self, window: RowWindow) -> RowFilter:
        """Return a copy that asks for another window. The default one needs no term."""
        if window == RowWindow():
            return RowFilter(terms=self.conditions)
        term = FilterTerm(key=WINDOW_KEY, values=(str(window),))
        return RowFilter(terms=(*self.conditions, term))

    @property
    def depends_on_time(self) -> bool:
        """Whether a row can start or stop matching only because time passes."""
        return any(term.key in {"age", "state"} for term in self.terms)

    @property
    def slides(self) -> bool:
        """Whether the filter has a time range that moves with the clock, such as `since:15m`."""
        return any(term.relative for term in self.terms)

    def matches(self, row: FilterableRow, now_ms: int) -> bool:
        """Return whether the row matches every term."""
        return all(term.matches(row, now_ms) for term in self.conditions)

    def without(self, index: int) -> RowFilter:
        """Return a copy without the term at `index`."""
        return RowFilter(terms=self.terms[:index] + self.terms[index + 1 :])


def parse_filter(text: str, grammar: FilterGrammar, zone: tzinfo = UTC) -> RowFilter:
    """Parse the text of a filter.

    Args:
        text: The content of the filter box or of the URL's `q` parameter.
        grammar: The filter keys of the list.
        zone: The time zone to assume for times written without one. `str()` of the returned filter
            shows all times in UTC.

    Raises:
        FilterError: The text has an invalid value, an unclosed quote, or too many characters or
            terms.
        UnknownKeyError: A negated term has a key that the list lacks.
    """
    if len(text) > FILTER_CHARS:
        message = _("The filter has {count} characters; the maximum is {maximum}.")
        raise FilterError(message.format(count=len(text), maximum=FILTER_CHARS))
    text = clean_text(text)
    if not text.isprintable():
        raise FilterError(_("The filter contains non-printable characters."))
    if text.count('"') % 2:
        raise FilterError(_("The filter has an unclosed quotation mark."))
    terms: list[FilterTerm] = []
    unknown_keys = []
    context = TimeContext(now_ms=timestamps.now_ms(), zone=zone)
    while text:
        negated = text.startswith("-") and text[1:2].strip() != ""
        text = text[negated:]
        if negated and (prefix := _KEY.match(text)) and not grammar.key_for(prefix[1]):
            unknown_keys.append(prefix[1])
        term, text = _read_term(text, grammar, context)
        if term.key == WINDOW_KEY and negated:
            raise FilterError(_("“{term}” cannot be negated. Remove the minus.").format(term=term))
        if term.key == "since" and not negated:
            context = replace(context, since_ms=term.bound_ms())
        terms.append(replace(term, negated=negated))
        text = text.lstrip()
    if len(terms) > FILTER_TERMS:
        message = _("The filter has {count} terms; the maximum is {maximum}.")
        raise FilterError(message.format(count=len(terms), maximum=FILTER_TERMS))
    _check_range(terms)
    row_filter = RowFilter(terms=tuple(terms))
    if unknown_keys:
        raise UnknownKeyError(_describe_unknown_key(unknown_keys[0], grammar), as_text=row_filter)
    return row_filter


def clean_text(text: str) -> str:
    """Clean pasted text: drop zero-width characters, turn whitespace into spaces, and strip it."""
    return re.sub(r"\s", " ", _INVISIBLE.sub("", text)).strip()


def alternatives(row_filter: RowFilter, grammar: FilterGrammar) -> list[RowFilter]:
    """Return alternative filters to suggest when no row matches.

    Each one treats a `key:value` term as plain text, because `store:5` may be an object's name. A
    task's name is more likely to lack its module. Plain text such as `stat:held` may be a typo.
    """
    found = []
    validated = {WINDOW_KEY, ARGUMENTS_KEY, *_AMOUNTS, *TIME_KEYS}
    validated.update(grammar.counts, grammar.starts, grammar.choices)
    for index, term in enumerate(row_filter.terms):
        terms = list(row_filter.terms)
        is_wanted_text = term.key == "text" and not term.negated
        if is_wanted_text and (corrected := _with_corrected_key(term.values[0], grammar)):
            terms[index] = corrected
            found.append(RowFilter(terms=tuple(terms)))
        elif term.key not in {"text", "name", *validated}:
            if term.key == "task" and "*" not in "".join(term.values):
                terms[index] = replace(term, values=tuple(f"*{name}*" for name in term.values))
            else:
                text = f"{term.key}:{','.join(term.values)}"
                terms[index] = replace(term, key="text", values=(text,))
            found.append(RowFilter(terms=tuple(terms)))
    return found


def _with_corrected_key(text: str, grammar: FilterGrammar) -> FilterTerm | None:
    """Return the term that plain text such as `stat:held` would be without its typo, if any."""
    if (prefix := _KEY.match(text)) and (key := _similar_key(prefix[1], grammar)):
        with suppress(FilterError):
            match parse_filter(f"{key}:{text[prefix.end() :]}", grammar).terms:
                # A time of day would need the viewer's zone.
                case [term] if term.relative or term.key not in (*TIME_KEYS, *grammar.starts):
                    return term
    return None


def _similar_key(word: str, grammar: FilterGrammar) -> str | None:
    names = [*grammar.all_keys, *grammar.aliases]
    return next(iter(get_close_matches(word.lower(), names, n=1, cutoff=_TYPO_SIMILARITY)), None)


def _describe_unknown_key(word: str, grammar: FilterGrammar) -> str:
    sentences = [_("Unknown filter key “{key}:”.").format(key=word)]
    if similar := _similar_key(word, grammar):
        sentences.append(_("Did you mean “{known}”?").format(known=similar))
    keys = ", ".join("/".join(grammar.names_of(key)) for key in grammar.all_keys)
    sentences.append(_("The keys of this list are: {keys}.").format(keys=keys))
    sentences.append(_("To search for text that contains a colon, put it in quotation marks."))
    return " ".join(sentences)


def _read_term(text: str, grammar: FilterGrammar, context: TimeContext) -> tuple[FilterTerm, str]:
    """Return the term at the start of `text`, ignoring negation, and the rest of the text."""
    prefix = _KEY.match(text)
    if prefix is None or (key := grammar.key_for(prefix[1])) is None:
        value, rest = _read_value(text)
        return FilterTerm(key="text", values=(value,)), rest
    text = text[prefix.end() :]
    following = _KEY.match(text.lstrip().removeprefix("-"))
    if not (following and grammar.key_for(following[1])):
        text = text.lstrip()
    if spaced := _match_spaced_value(key, text, grammar):
        value, rest = spaced[0], text[spaced.end() :]
    else:
        value, rest = _read_value(text)
    return _keyed_term(key, value, grammar, context), rest


def _match_spaced_value(key: str, text: str, grammar: FilterGrammar) -> re.Match[str] | None:
    """Match a value whose spaces need no quotation marks: a time, or labels such as `in doubt`."""
    if key in TIME_KEYS or key in grammar.starts:
        return _SPACED_TIME.match(text)
    if key not in grammar.labels:
        return None
    longest_first = sorted(grammar.labelled(key), key=len, reverse=True)
    value = "|".join([*map(re.escape, longest_first), r"[\w-]+"])
    return re.match(rf"(?:{value})(?:{_COMMA}(?:{value}))*(?!\S)", text, re.IGNORECASE)


def _read_value(text: str) -> tuple[str, str]:
    match = _TEXT.match(text)
    return ("", text) if match is None else (match[match.lastindex or 0], text[match.end() :])


def _keyed_term(key: str, value: str, grammar: FilterGrammar, context: TimeContext) -> FilterTerm:
    separator = _COMMA if key in grammar.choices else ","
    values = tuple(part.strip() for part in re.split(separator, value) if part.strip())
    if not values:
        raise FilterError(_("“{key}:” needs a value.").format(key=key))
    if key == ARGUMENTS_KEY:  # Commas separate arguments too, so they are part of the text.
        return FilterTerm(key=key, values=(value,))
    if key in TIME_KEYS:
        return replace(_time_term(key, value, context), time=grammar.time)
    if key in grammar.starts:
        return _time_term(key, value, context)
    if key == WINDOW_KEY:
        return _window_term(value)
    if key in _AMOUNTS:
        return _AMOUNTS[key](value)
    if key in grammar.counts:
        return _count(key, value)
    if key in grammar.choices:
        values = tuple(_choice(key, part, grammar) for part in values)
    return FilterTerm(key=key, values=values)


def _time_term(key: str, value: str, context: TimeContext) -> FilterTerm:
    is_start = key != "until"
    if (ago_ms := parse_ago_ms(value)) is not None:
        return FilterTerm(key=key, values=(value,), above=is_start, amount=ago_ms, relative=True)
    if (at_ms := parse_moment_ms(value, context, is_end=not is_start)) is not None:
        return FilterTerm(key=key, values=(iso_utc(at_ms),), above=is_start, amount=at_ms)
    message = _(
        "“{key}:{value}” is not a valid time. Use a duration ({key}:15m), a time of day "
        "({key}:14:30), or a date with the year first ({key}:2026-03-01 or {key}:2026-03-01T14:30)."
    )
    raise FilterError(message.format(key=key, value=value))


def _check_range(terms: list[FilterTerm]) -> None:
    ends = {term.key: term for term in terms if term.time and not term.negated}
    since, until = ends.get("since"), ends.get("until")
    if since and until and since.bound_ms() > until.bound_ms():
        message = _("The time range is empty, because “{since}” is later than “{until}”.")
        raise FilterError(message.format(since=since, until=until))


def _window_term(value: str) -> FilterTerm:
    try:
        return FilterTerm(key=WINDOW_KEY, values=(str(RowWindow.parse(value)),))
    except ValueError as error:
        raise FilterError(str(error)) from None


def _age(value: str) -> FilterTerm:
    match = _AGE.match(value)
    if match is None:
        message = _("“age:{value}” is not a valid age. Use age:>30s or age:<5m.")
        raise FilterError(message.format(value=value))
    sign, number, unit = match.groups()
    amount = int(float(number) * _UNIT_MS[unit])
    return FilterTerm(key="age", values=(value,), above=sign == ">", amount=amount)


def _count(key: str, value: str) -> FilterTerm:
    match = _COUNT.match(value)
    if match is None:
        message = _(
            "“{key}:{value}” is not a valid count. Use {key}:>0 or {key}:<5. To search for this "
            "text, put it in quotation marks."
        )
        raise FilterError(message.format(key=key, value=value))
    return _comparison_term(key, value, *match.groups())


def _value(value: str) -> FilterTerm:
    match = _VALUE.match(value)
    if match is None:
        message = _("“value:{value}” is not a valid comparison. Use value:>0 or value:<=-5.")
        raise FilterError(message.format(value=value))
    return _comparison_term("value", value, *match.groups())


def _comparison_term(key: str, value: str, sign: str, equal: str, number: str) -> FilterTerm:
    adjustment = (-1 if sign == ">" else 1) if equal else 0
    return FilterTerm(key=key, values=(value,), above=sign == ">", amount=int(number) + adjustment)


_AMOUNTS: Final[Mapping[str, Callable[[str], FilterTerm]]] = {"age": _age, "value": _value}


def _fold(word: str) -> str:
    return re.sub("[- ]", "_", word.strip().lower())


def _choice(key: str, value: str, grammar: FilterGrammar) -> str:
    """Return the choice that `value` or its label names, ignoring case, `-`, `_` and spaces.

    Raises FilterError if no choice matches.
    """
    choices = grammar.choices[key]
    for spelling in (value, _fold(value)):
        if spelling in choices:
            return spelling
    for label, choice in grammar.labelled(key).items():
        if _fold(label) == _fold(value):
            return choice
    if close := get_close_matches(value, choices, n=1):
        message = _("“{value}” is not a valid {key}. Did you mean “{known}”?")
        raise FilterError(message.format(value=value, key=key, known=close[0]))
    message = _("“{value}” is not a valid {key}. Known: {known}.")
    raise FilterError(message.format(value=value, key=key, known=", ".join(choices)))
