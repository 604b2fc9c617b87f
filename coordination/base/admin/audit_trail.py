"""Finds the actions on one object in the audit log, for its pages and for searches.

An entry refers to an object by its `name`, or mentions it in `before` or `after`, as a bulk action
does. Migration 0104 indexes both ways, with the same expressions as here.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from django.apps import apps
from django.db.models import BooleanField, F, Func, JSONField, Q, QuerySet, TextField, Value
from django.db.models.functions import Coalesce
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.audit_labels import RESULT_LABELS
from coordination.base.admin.audit_log import ACTION_FIELDS, REJECTED, audited_actions
from coordination.base.admin.history_pages import HistoryCursor, HistoryPage, cut_page, rows_below
from coordination.kernel.text_sanitizer import unstorable_reason
from coordination.security.audit.actions import FINISH_BULK, Action, EntryStatus
from coordination.security.audit.tables import AuditEntry
from coordination.translatable import Text

TRAIL_ROWS: Final = 10
TRAIL_PARAMETER: Final = "interventions"
"""The URL parameter that holds the cursor."""
UNCHANGED: Final = "unchanged"
"""The result for an object that a bulk action has selected, but then skipped or not reached."""
TRAIL_RESULT_LABELS: Final[dict[str, Text]] = {**RESULT_LABELS, UNCHANGED: _("Not changed")}

_NAME_CHARS: Final = 200
_MENTIONS: Final = (
    "jsonb_path_query_array(%(before)s, '$.ids[*][*]')"
    " || jsonb_path_query_array(%(before)s, '$.message')"
    " || jsonb_path_query_array(%(before)s, '$.message_id')"
    " || jsonb_path_query_array(%(before)s, '$.only')"
    " || jsonb_path_query_array(%(before)s, '$.op')"
    " || jsonb_path_query_array(%(before)s, '$.queue')"
    " || jsonb_path_query_array(%(before)s, '$.source')"
    " || jsonb_path_query_array(%(before)s, '$.to')"
    " || jsonb_path_query_array(%(after)s, '$.bulk_operations.keyvalue().key', '{}', true)"
    " || jsonb_path_query_array(%(after)s, '$.changed_ids[*][*]')"
    " || jsonb_path_query_array(%(after)s, '$.result_id')"
)
# A task of Django's is a message in a queue, and a schedule enqueues it.
_ENTRY_OBJECTS: Final = {
    "task": ("task", "queue", "schedule"),
    "message": ("queue", "task"),
    "transaction": ("transaction", "violation"),
}


@dataclass(frozen=True, slots=True)
class TrailSubject:
    """The object whose actions a page lists."""

    kind: str
    """The audit log's `object`, or "message"."""
    names: Sequence[str]
    """The object's name or id, and any others under which entries refer to it."""
    details: Mapping[str, str] = field(default_factory=dict)
    """What tells apart the objects of one name: `store` and, for locks, `kind`."""


def read_trail(
    using: str, subject: TrailSubject, cursor: HistoryCursor | None, *, may_audit: bool
) -> HistoryPage[dict[str, Any]]:
    """Return a page of the actions on an object, with the columns in `ACTION_FIELDS`.

    `object_status` is each action's result for this object, and `is_bulk` says whether it had
    others too. Refused and failed actions are only listed with `may_audit`.
    """
    names = [name for name in dict.fromkeys(subject.names) if name and not unstorable_reason(name)]
    if not names:
        return HistoryPage(())
    # To order by `at` itself, PostgreSQL might follow that column's index through the whole log.
    actions = _candidates(using, subject).alias(time=Coalesce("at", "at"))
    if not may_audit:
        actions = actions.exclude(final_status__in=REJECTED)
    ops = _bulk_ops(using, names) if subject.kind in ("task", "message") else []
    named = actions.alias(name_start=_NameStart("name")).filter(
        object=subject.kind, name_start__in=[name[:_NAME_CHARS] for name in names], name__in=names
    )
    mentioned = actions.filter(number__in=_mentioning(using, [*names, *ops]))
    first, second = (
        rows_below(part, cursor, time="time", number="number")[: TRAIL_ROWS + 1]
        for part in (_with_columns(named, names), _with_columns(mentioned, names))
    )
    found = {row["number"]: row for row in first.union(second, all=True)}
    rows = sorted(found.values(), key=lambda row: (row["at"], row["number"]), reverse=True)
    page = cut_page(rows, TRAIL_ROWS, lambda row: HistoryCursor.at(row["at"], row["number"]))
    return page.converted(lambda row: _for_object(row, ops))


def actions_mentioning(using: str, text: str) -> Q:
    """Return the condition for the actions that list this id among their objects."""
    if not text or unstorable_reason(text):
        return Q(number__in=[])
    # With a subquery, a search that also tests other columns could not use its indexes.
    numbers = _mentioning(using, [text, *_bulk_ops(using, [text])])
    return Q(number__in=list(numbers))


def _candidates(using: str, subject: TrailSubject) -> QuerySet[Any]:
    actions = audited_actions(using).filter(
        object__in=_ENTRY_OBJECTS.get(subject.kind, (subject.kind,))
    )
    # The first changes nothing, and the second is named after a store.
    actions = actions.exclude(action__in=(Action.VIEW_PAYLOAD, Action.MOVE_LOCKS))
    if subject.kind != "queue":
        actions = actions.exclude(action=FINISH_BULK)
    for key, value in subject.details.items():
        matches = Q(final_before__contains={key: value})
        # The Celery API may name no store. It names no kind either, as it has only locks.
        if key != "kind" or value == "lock":
            matches |= ~Q(final_before__has_key=key) | Q(final_before__contains={key: None})
        actions = actions.filter(matches)
    return actions


def _mentioning(using: str, ids: Collection[str]) -> QuerySet[Any, int]:
    """Return the numbers of the actions that have an entry which mentions one of the ids."""
    entries = AuditEntry.objects.using(using).filter(_Mentions(ids))
    return entries.values_list(Coalesce("intent_id", "number"), flat=True)


def _bulk_ops(using: str, message_ids: Sequence[str]) -> list[str]:
    """Return the op ids of the operators' bulk operations on these messages.

    Only the store knows which messages such an operation covers. Its events name them, with the op
    id of the step, which is that of the operation and a number.
    """
    # Not imported, because the queues are a higher layer.
    records = apps.get_model("coordination", "MessageRecord").objects.using(using)
    histories = records.filter(message__in=message_ids).values_list("life", flat=True)
    steps = (step for history in histories for step in history if step.get("actor"))
    return sorted({step.get("op", "").rpartition("-")[0] for step in steps} - {""})


def _with_columns(actions: QuerySet[Any], names: Sequence[str]) -> QuerySet[Any, Any]:
    """Select the columns of a row. The lists of ids stay in the database, as they are long."""
    columns = [name for name in ACTION_FIELDS if name not in ("final_before", "final_after")]
    return actions.values(
        *columns,
        short_before=_WithoutIds("final_before"),
        short_after=_WithoutIds("final_after"),
        is_selected=_lists("before", "ids", names),
        is_changed=_lists("result__after", "changed_ids", names),
        lists_changes=Q(result__after__has_key="changed_ids"),
    )


def _lists(column: str, key: str, names: Sequence[str]) -> Q:
    lookups = [(f"{column}__contains", {key: [[name]]}) for name in names]
    return Q(*lookups, _connector=Q.OR)


def _for_object(row: Mapping[str, Any], ops: Collection[str]) -> dict[str, Any]:
    before = row["short_before"]
    if row["is_changed"]:
        status: str = EntryStatus.DONE
    elif row["is_selected"] and row["lists_changes"] and not row["final_error"]:
        status = UNCHANGED
    else:
        status = row["final_status"]
    own_ops = {before.get("op"), *row["short_after"].get("bulk_operations", ())}
    is_bulk = bool(row["is_selected"]) or not own_ops.isdisjoint(ops) or before.get("count", 1) != 1
    states = {"final_before": before, "final_after": row["short_after"]}
    return {**row, **states, "object_status": status, "is_bulk": is_bulk}


class _NameStart(Func):
    """SQL for the indexed part of a name. A whole name can be too long for a B-tree."""

    template = f"left(%(expressions)s, {_NAME_CHARS})"
    output_field = TextField()


class _WithoutIds(Func):
    """SQL for `before` or `after` without its list of ids."""

    template = "(%(expressions)s - 'ids' - 'changed_ids')"
    output_field = JSONField()


class _Mentions(Func):
    """SQL that tests whether an entry's `before` or `after` mentions one of the ids."""

    output_field = BooleanField()

    def __init__(self, ids: Collection[str]) -> None:
        super().__init__(F("before"), F("after"), *(Value(json.dumps([each])) for each in ids))

    def as_sql(self, compiler: Any, *_args: Any, **_kwargs: Any) -> tuple[str, tuple[Any, ...]]:
        (before, _none), (after, _none), *ids = map(compiler.compile, self.source_expressions)
        mentions = _MENTIONS % {"before": before, "after": after}
        wanted = ", ".join(sql for sql, _params in ids)
        params = tuple(param for _sql, params in ids for param in params)
        return f"(({mentions}) @> ANY(ARRAY[{wanted}]::jsonb[]))", params
