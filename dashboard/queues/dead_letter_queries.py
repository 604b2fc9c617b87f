"""Filters, groups and pages the dead letters of a queue."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from django.utils.translation import gettext as _

from coordination.base.admin.windows import WINDOW_KEY, Coverage, RowWindow
from coordination.queues import operations
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.types import Capability
from coordination.queues.operations import QueueRef
from coordination.queues.selection import Selection

from ..format.humanize import number
from ..format.links import message_url
from ..lists.controls import ListAddress
from ..lists.filters import FilterGrammar, FilterTerm, RowFilter, TimeSource
from ..lists.globs import matches_any_glob
from ..lists.pagination import ListQueries
from .dead_letter_index import DeadLetter, DeadLetterIndex, read_index

GRAMMAR: Final = FilterGrammar(
    keys=("group", "source", "body", WINDOW_KEY), time=TimeSource(column="published")
)
GROUPS_MAX: Final = 20
_CURSOR_DIGITS_MAX: Final = 40


def is_declared(ref: QueueRef) -> bool:
    """Return whether the store has this queue. Any other use of its name would create it."""
    return ref.name in ref.queue.store.names() or bool(operations.source_queues(ref))


def dead_letters_of(ref: QueueRef) -> Selection | None:
    """Select the messages that failed in a queue or, for a dead-letter queue, those that it holds.

    Return None if there is no such queue. Raises CoordinationError.
    """
    if not is_declared(ref):
        return None
    holder = ref.queue.declared.dead_letter
    if holder is None or ref.name.endswith(DEAD_LETTER_SUFFIX):
        # A store that cannot peek would withhold a work queue's messages from its consumers.
        if Capability.PEEK in ref.queue.store.capabilities or operations.source_queues(ref):
            return Selection(queue=ref, dead_letters=True)
        return None
    return Selection(queue=replace(ref, name=holder), dead_letters=True, source=ref.name)


class DeadLetterSearch:
    """One request's view of the dead letters in `selection`. It may raise CoordinationError."""

    def __init__(self, selection: Selection, *, exact: bool = False) -> None:
        self._selection = selection
        self._exact = exact
        self._indexes: dict[RowWindow, DeadLetterIndex] = {}
        self._found: dict[RowFilter, Sequence[DeadLetter]] = {}

    def index(self, window: RowWindow) -> DeadLetterIndex:
        """Return the messages within a window, which one request reads only once."""
        if window not in self._indexes:
            self._indexes[window] = read_index(self._selection.queue, window, exact=self._exact)
        return self._indexes[window]

    def matching(self, row_filter: RowFilter) -> Sequence[DeadLetter]:
        """Return the dead letters in the filter's window that match it, oldest first."""
        if row_filter not in self._found:
            index = self.index(row_filter.window)
            covered = index.with_named([text for text in row_filter.texts if text.isprintable()])
            found = [letter for letter in covered if self._selection.includes(letter.message)]
            for term in row_filter.conditions:
                test = _test(term, index)
                found = [each for each in found if test(each) != term.negated]
            self._found[row_filter] = found
        return self._found[row_filter]

    def groups(self, address: ListAddress) -> dict[str, Any]:
        """Return the context of `_error_groups.html`: the most frequent errors that match."""
        found = self.matching(address.row_filter)
        counts = Counter(each.group for each in found)
        newest = {each.group: each for each in found}
        others = [each for each in address.row_filter.terms if each.key != "group"]
        groups = [
            {
                "pattern": group.pattern if count > 1 else newest[group].error,
                "example": newest[group].error,
                "count": count,
                "url": address.filtered(
                    RowFilter(terms=(*others, FilterTerm(key="group", values=(group.id,))))
                ),
                "example_url": self.url_of(newest[group]),
            }
            for group, count in counts.most_common(GROUPS_MAX)
        ]
        return {
            "groups": groups,
            "groups_note": "",
            "groups_window": None,
            "more_groups": len(counts) - len(groups),
        }

    def window_notice(self, address: ListAddress) -> dict[str, str] | None:
        """Return the template data that states a partial window, and links to a wider one."""
        index = self.index(address.row_filter.window)
        if index.window is None:
            return None
        notice = _("This covers the {count} newest of {total} messages in the dead-letter queue.")
        total = index.stats.ready + index.stats.delayed
        return {
            "notice": notice.format(count=number(len(index.letters)), total=number(total)),
            "wider_label": Coverage(window=index.window).wider_label,
            "wider": address.filtered(address.row_filter.with_window(index.window.wider)),
            "older": "",
        }

    def url_of(self, letter: DeadLetter) -> str:
        """Return the URL of a dead letter's page."""
        holder = self._selection.queue
        return message_url(holder.store, letter.message.id, queue=holder.name)

    def queries(self) -> ListQueries[DeadLetter, int]:
        """Return the queries that page through the dead letters, newest first."""
        return ListQueries(
            read=self._read,
            cursor_of=lambda each: each.position,
            cursor_from=lambda text: int(text[:_CURSOR_DIGITS_MAX]) if text.isdecimal() else None,
            counts=lambda _now: {},
        )

    def _read(
        self, row_filter: RowFilter, cursor: int | None, *, backwards: bool, now_ms: int, limit: int
    ) -> Sequence[DeadLetter]:
        found = self.matching(row_filter)
        at = len(found)
        if cursor is not None:
            at = bisect_left(found, cursor + backwards, key=lambda each: each.position)
        page = found[at : at + limit] if backwards else found[max(0, at - limit) : at][::-1]
        return self.index(row_filter.window).with_tasks(page)


def _test(term: FilterTerm, index: DeadLetterIndex) -> Callable[[DeadLetter], bool]:
    """Return the test for one term, ignoring its negation."""
    match term.key:
        case "group":
            return lambda each: each.group.id in term.values
        case "source":
            return lambda each: matches_any_glob(each.message.source, term.values)
        case "body":
            found = {key for each in term.values for key in index.with_content(each.casefold())}
            return lambda each: (each.message.id, each.message.published_us) in found
        case "since" | "until":
            bound_ms, sign = term.bound_ms(), 1 if term.above else -1
            return lambda each: sign * (each.message.published_us // 1000 - bound_ms) >= 0
        case _:
            # Part of a random id must not match: an action on "550" would take other errors too.
            text, folded = term.values[0], term.values[0].casefold()
            return lambda each: folded in each.error.casefold() or each.message.id == text
