"""Applies an operator's filter to one database, for a list or for an action on all that match."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from django.db.models import Case, Count, Q, QuerySet, When
from django.utils.translation import gettext

from coordination.base.admin.task_search import (
    ARGUMENTS_MAX,
    BATCH,
    TaskSearch,
    TaskSearchResult,
    TextCondition,
    wanted_ids,
)
from coordination.base.admin.windows import Coverage, RowWindow
from coordination.celery_outbox.core.states import REPAIRABLE
from coordination.celery_outbox.operator import listing
from coordination.celery_outbox.operator.row_texts import VALUE_BYTES_MAX, read_texts, stored_size
from coordination.celery_outbox.operator.shown_states import in_states
from coordination.celery_outbox.tables import CeleryMessage
from coordination.kernel.timestamps import from_us

_BATCH_BYTES: Final = 4_000_000
_HAS_TEXTS: Final = Q(payload__isnull=False) | Q(failure__isnull=False)


@dataclass(frozen=True, kw_only=True)
class CeleryFilter:
    """The filter of one request. It finds its window and runs its search only once."""

    rows: QuerySet[CeleryMessage]
    """The rows that match all but the texts."""
    window: RowWindow
    period: Q = field(default_factory=Q)
    states: Collection[str] = ()
    task_ids: Collection[str] = ()
    """The period, states and ids that the filter names, by which `listing.cover` finds rows."""
    only_repeated: bool = False
    """Whether `rows` has only tasks that were sent again or started twice."""
    texts: Sequence[TextCondition] = ()

    @cached_property
    def coverage(self) -> Coverage:
        """The rows that are searched."""
        return listing.cover(
            self.rows.db,
            self.window,
            period=self.period,
            states=self.states,
            task_ids=[*self.task_ids, *wanted_ids(self.texts)],
            only_repeated=self.only_repeated,
        )

    @cached_property
    def search(self) -> TaskSearchResult | None:
        """The result of the search in stored arguments and errors, if the filter has text."""
        if not self.texts:
            return None
        undecided = self.rows.filter(self.coverage.condition, _HAS_TEXTS)
        undecided = undecided.exclude(self._matches_by_columns())
        return _search(undecided, TaskSearch(self.texts))

    def in_window(self) -> Q:
        """Return the condition for those of `rows` that match within the window."""
        if self.search is None:
            return self.coverage.condition
        return self.coverage.condition & (self._matches_by_columns() | Q(pk__in=self.search.ids))

    def eligible_rows(self, states: Sequence[str]) -> list[tuple[str, str, str]]:
        """Return the matching rows for an action. Only a search for text keeps to the window."""
        matches = Q() if self.search is None else self.in_window()
        return listing.eligible_rows(self.rows.filter(matches), states)

    def count_by_state(self, states: Iterable[str]) -> dict[str, int]:
        """Count the matching rows of the window in each of these shown or stored states."""
        counts = {state: Count("pk", filter=in_states([state])) for state in states}
        return self.rows.filter(self.in_window()).aggregate(**counts)

    def _matches_by_columns(self) -> Q:
        """Return the condition for rows that match whatever their large columns hold."""
        condition = Q()
        for text in self.texts:
            condition &= ~_in_columns(text) & ~_HAS_TEXTS if text.negated else _in_columns(text)
        return condition


def combined_search(filters: Iterable[CeleryFilter]) -> TaskSearchResult | None:
    """Return what the searches of several databases have left out, or None without a search."""
    results = [each.search for each in filters if each.search is not None]
    if not results:
        return None
    return _MessageSearchResult(
        unreadable=sum(result.unreadable for result in results),
        cutoff=max((result.cutoff for result in results if result.cutoff), default=None),
    )


def describe_omissions(filters: Collection[CeleryFilter]) -> str:
    """Return what an action's dialog says about the tasks that were not searched."""
    if (search := combined_search(filters)) is None:
        return ""
    partial = (each.coverage for each in filters if each.coverage.is_partial)
    return " ".join(search.omissions(next(partial, Coverage())))


class _MessageSearchResult(TaskSearchResult):
    def notices(self) -> list[str]:
        stored = gettext(
            "Only unfinished, lost, held, failed and resent tasks have arguments to search."
        )
        return [stored, *super().notices()]


def _in_columns(condition: TextCondition) -> Q:
    if condition.in_arguments:
        return Q(pk__in=[])
    text = condition.text
    in_id = Q(task_id__contains=text) if condition.may_be_part_of_id else Q(task_id=text)
    return in_id | Q(task__icontains=text) | Q(error__icontains=text)


def _search(rows: QuerySet[CeleryMessage], search: TaskSearch) -> TaskSearchResult:
    # The rows that need an operator come first, so that a backlog cannot crowd them out.
    ordered = rows.annotate(size=stored_size()).order_by(
        Case(When(in_states(REPAIRABLE), then=0), When(listing.is_repeated(), then=1), default=2),
        "-created_us",
    )
    columns = ordered.values_list("pk", "task_id", "task", "created_us", "size", named=True)
    candidates = list(columns[: ARGUMENTS_MAX + 1])
    total = min(len(candidates), ARGUMENTS_MAX)
    searched = 0
    while searched < total and not search.is_spent:
        batch = _fitting(candidates[searched : min(searched + BATCH, total)])
        searched += len(batch)
        for key, texts in read_texts(list(batch), using=rows.db).items():
            search.examine(
                key,
                task_id=batch[key].task_id,
                name=f"{batch[key].task}\n{texts.error}",
                line=texts.arguments if texts.has_payload else texts.arguments or "",
                chars=texts.size,
            )
    if unsearched := candidates[searched:]:
        search.result.cutoff = from_us(max(row.created_us for row in unsearched))
    return search.result


def _fitting(candidates: Iterable[Any]) -> dict[str, Any]:
    """Return the first rows, as many as one query may read."""
    batch = {}
    size = 0
    for row in candidates:
        batch[row.pk] = row
        size += min(row.size, 2 * VALUE_BYTES_MAX)
        if size >= _BATCH_BYTES:
            break
    return batch
