"""Translated titles and readable values for the fields on Concord's admin pages."""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final

from django.contrib import admin
from django.utils import timezone
from django.utils.html import format_html
from django.utils.translation import gettext

from coordination.kernel.timestamps import in_zone
from coordination.security.redaction import HiddenValue, redact_record, revealed
from coordination.security.tracebacks import redact_traceback
from coordination.translatable import Text

EMPTY: Final = "\N{EN DASH}"
SHORT_CHARS_MAX: Final = 32
"""Text longer than this may wrap at any character, so that it does not widen the page."""

ColumnFunction = Callable[[Any], Text]


class AdminColumns:
    """The fields of one model, for `list_display`, `list_filter` and `fieldsets`.

    Args:
        titles: the title of each field, by its name.
        labels: for fields with a fixed set of values, the label of each value.
        readers: for fields that may be encrypted, a function that returns a row's decrypted value.
    """

    def __init__(
        self,
        titles: Mapping[str, Text],
        labels: Mapping[str, Mapping[str, Text]] | None = None,
        readers: Mapping[str, Callable[[Any], object]] | None = None,
    ) -> None:
        self._titles, self._labels = titles, labels or {}
        self._readers = readers or {}
        self._columns = {name: self._column(name) for name in titles}

    def pick(self, *names: str) -> tuple[Any, ...]:
        """Return the admin columns (`list_display` entries) for the named fields."""
        return tuple(self._columns[name] for name in names)

    def fieldset(self, title: Text | None, *names: str, collapsed: bool = False) -> Any:
        """Return a section of the detail page."""
        return title, {"fields": self.pick(*names), "classes": ("collapse",) if collapsed else ()}

    def filter(self, name: str) -> Any:
        """Return a `list_filter` entry for a field, with its translated title and labels."""
        title, labels = self._titles[name], self._labels.get(name)

        class TitledFilter(admin.FieldListFilter):
            def __new__(cls, field: Any, *args: Any, **kwargs: Any) -> Any:
                titled = copy.copy(field)
                titled.verbose_name = title
                if labels:
                    titled.choices = list(labels.items())
                return admin.FieldListFilter.create(titled, *args, **kwargs)

        return name, TitledFilter

    def text(self, row: Any, name: str) -> Text:
        """Return the displayed value of a row's field, with secrets masked."""
        value = _masked(name, self._value(row, name))
        labels = self._labels.get(name)
        return labels[value] if labels and value in labels else display_value(value)

    def _value(self, row: Any, name: str) -> Any:
        return self._readers[name](row) if name in self._readers else getattr(row, name)

    def _column(self, name: str) -> ColumnFunction:
        @admin.display(description=self._titles[name], ordering=name)
        def column(row: Any) -> Text:
            return self.text(row, name)

        column.__name__ = name
        vars(column)["read"] = lambda row: self._value(row, name)
        return column


def unmasked_value(column: Any, row: Any) -> Text | None:
    """Return a row's value in an admin column with its secrets shown, or None if none is masked."""
    if (read := getattr(column, "read", None)) is None:
        return None
    value = read(row)
    return None if _masked(column.__name__, value) == value else display_value(revealed(value))


def encodable(value: Any) -> Any:
    """Replace lone surrogates, which cannot be sent in a response."""
    if isinstance(value, HiddenValue):
        return replace(value, shown=encodable(value.shown), real=encodable(value.real))
    return json.loads(json.dumps(value, ensure_ascii=False, default=repr).encode(errors="replace"))


def _masked(name: str, value: Any) -> Any:
    if isinstance(value, HiddenValue):
        value = value.shown
    return redact_traceback(value) if name == "traceback" else redact_record({name: value})[name]


def display_value(value: object) -> Text:
    """Return a field's value as text, or as HTML in which the value is escaped."""
    if value is None or value in ("", [], {}):
        return EMPTY
    if isinstance(value, bool):
        return gettext("Yes") if value else gettext("No")
    if isinstance(value, datetime):
        return time_element(value)
    if isinstance(value, dict | list):
        text = json.dumps(value, indent=2, ensure_ascii=False)
        return format_html('<code class="concord-json">{}</code>', text)
    if (text := str(value)).endswith("\n"):  # a traceback
        return format_html('<code class="concord-json">{}</code>', text)
    if len(text) > SHORT_CHARS_MAX:
        return format_html('<span class="concord-long">{}</span>', text)
    return text


def time_element(moment: datetime) -> str:
    """Return an HTML `<time>` element that shows `moment` in Django's current time zone.

    In the browser, `admin.js` converts the time to the viewer's time zone.
    """
    aware = timezone.make_aware(moment) if timezone.is_naive(moment) else moment
    iso = in_zone(aware, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return format_html(
        '<time class="concord-time" datetime="{0}" title="{0}">{1}</time>',
        iso,
        f"{in_zone(aware, timezone.get_current_timezone()):%Y-%m-%d %H:%M:%S %Z}",
    )
