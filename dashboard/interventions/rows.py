"""One action of the audit log, as the pages show it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from django.urls import NoReverseMatch

from coordination.base.admin.audit_labels import ACTION_LABELS, ENTRY_POINT_LABELS
from coordination.counters.core.events import counter_key
from coordination.security.audit.actions import Action
from coordination.security.redaction import redact_record, redact_text
from coordination.translatable import Text

from ..format.action_results import result_badge
from ..format.links import object_url
from ..format.timestamps import epoch_ms
from ..package import reverse_page

_WITHOUT_PAGE: Final = frozenset(
    {Action.MOVE_LOCKS, Action.RETRY_ALL_TRANSACTIONS, Action.RESOLVE_ORPHAN}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class InterventionRow:
    """An operator's action with its result."""

    id: int
    at_ms: int
    actor: str
    entry_point: str
    address: str
    action: str
    object: str
    name: str
    reason: str
    result: str
    error: str
    before: Mapping[str, Any]
    after: Mapping[str, Any]

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> Self:
        """Build the row from the columns in `ACTION_FIELDS`."""
        return cls(
            id=row["number"],
            at_ms=epoch_ms(row["at"]) or 0,
            actor=row["actor"],
            entry_point=row["entry_point"],
            address=row["address"],
            action=row["action"],
            object=row["object"],
            name=row["name"],
            reason=redact_text(row["reason"]),
            result=row["final_status"],
            error=redact_text(row["final_error"]),
            before=redact_record(row["final_before"]),
            after=redact_record(row["final_after"]),
        )

    @property
    def key(self) -> str:
        """The key under which the observer records the object that the operator acted on.

        It is "" if this audit log entry does not identify a single object.
        """
        store, kind = self.before.get("store"), self.before.get("kind")
        if not self.name or self.action in _WITHOUT_PAGE:
            return ""
        match self.object:
            case "transaction" | "cache" if ", " not in self.name:
                return self.name
            case "lock" if store and kind:
                return f"{store} {kind} {self.name}"
            case "counter" if store:
                return counter_key(store, self.name)
            case "queue" if store:
                # Stopping or resuming a bulk operation is recorded under the operation's id.
                return f"{store} {self.before.get('queue', self.name)}"
        return ""

    @property
    def url(self) -> str:
        """The URL of the page of the object that the operator acted on, or "" if it has none."""
        try:
            if self.object == "task" and self.before.get("count") == 1:
                return reverse_page("task-result", self.name)
            if self.object == "celery_task" and "task_id" in self.before:
                return reverse_page("celery-task", self.before["task_id"])
            if self.object == "schedule" and "result_id" in self.after:
                return reverse_page("task-result", self.after["result_id"])
            return object_url(self.object, self.key) if self.key else ""
        except NoReverseMatch:  # a refused action can have any name
            return ""

    @property
    def action_label(self) -> Text:
        """The label of the action."""
        return ACTION_LABELS.get(self.action, self.action)

    @property
    def entry_point_label(self) -> Text:
        """The label that says where the action was requested, such as "Dashboard" or "Command"."""
        return ENTRY_POINT_LABELS.get(self.entry_point, self.entry_point)

    @property
    def badge(self) -> dict[str, Text]:
        """The label, icon and colour of the badge that shows the action's result."""
        return result_badge(self.result)

    @property
    def before_text(self) -> str:
        """The action's arguments and the object's state before the action, in one line."""
        return _pairs(self.before)

    @property
    def after_text(self) -> str:
        """The object's state after the action, in one line."""
        return _pairs(self.after)

    def to_summary_json(self) -> dict[str, Any]:
        """Return the fields that a user may see without the `view_audit_log` permission."""
        names = ("id", "at_ms", "actor", "object", "name", "key", "reason")
        return {name: getattr(self, name) for name in names} | {"action": self.action_label}


def _pairs(state: Mapping[str, Any]) -> str:
    return " ".join(
        f"{key}={value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)}"
        for key, value in state.items()
        if value not in (None, "", []) and key != "ids"  # they would hide the other keys
    )
