"""Sends tasks again or discards them for an operator, and records that in the audit log."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from django.db.models import BooleanField, ExpressionWrapper, Q

from coordination.admin_base.task_actions import BulkOutcome
from coordination.audit.actions import Action
from coordination.audit.api import intervention
from coordination.celery_outbox import row_changes
from coordination.celery_outbox.operator.databases import in_each
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.django_db.connecting import one_line
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.exceptions import OutcomeUnknown

AUDIT_OBJECT: Final = "celery_task"
BATCH: Final = 500
_LOGGED_BATCHES: Final = 20
_OPERATIONS: Final = {
    Action.RESEND_CELERY_TASK: row_changes.send_again,
    Action.DISCARD_CELERY_TASK: row_changes.discard,
}


def change_messages(
    action: Action,
    ids: Mapping[str, Sequence[str]],
    *,
    states: Sequence[str],
    missing: int = 0,
    before: Mapping[str, object],
    name: str,
    actor: str,
    reason: str,
) -> BulkOutcome:
    """Change the rows with these ids, by database, that still have one of these states.

    It is one audited action. A database that fails keeps its finished batches, and stops no other.
    `missing` is the number of chosen tasks that no longer have a row.
    """
    total = sum(map(len, ids.values()))
    outcome = BulkOutcome(remaining=total, skipped=missing)
    before = {"count": total, **before}
    with intervention(
        action, object=AUDIT_OBJECT, name=name, before=before, actor=actor, reason=reason
    ) as entry:
        try:
            errors = in_each(partial(_change, action, ids, states, outcome), ids).errors
            for using, error in errors.items():
                entry.error = outcome.error = OutcomeUnknown(
                    f"The database {using!r} has failed: {one_line(error)}", store=using
                )
        finally:
            entry.counts = outcome.counts
            entry.after = {
                "changed": len(outcome.changed),
                "skipped": outcome.skipped,
                "remaining": outcome.remaining,
                "changed_ids": _batches(outcome.changed[: BATCH * _LOGGED_BATCHES]),
            }
    return outcome


def _change(
    action: Action,
    ids: Mapping[str, Sequence[str]],
    states: Sequence[str],
    outcome: BulkOutcome,
    using: str,
) -> None:
    def change(batch: Sequence[str]) -> list[str]:
        changed = _change_batch(action, batch, states, using)
        outcome.changed += changed
        outcome.skipped += len(batch) - len(changed)
        outcome.remaining -= len(batch)
        return changed

    for batch in _batches(ids[using]):
        if action is Action.DISCARD_CELERY_TASK:
            from coordination.celery_outbox.sending import discards  # it imports Celery

            discards.discard(using, batch, change, reason="discard")
        else:
            change(batch)


def _change_batch(
    action: Action, ids: Sequence[str], states: Sequence[str], using: str
) -> list[str]:
    # A filter on the state could make the database read a backlog that its statistics lack.
    rows = CeleryMessage.objects.using(using)
    is_empty = ExpressionWrapper(Q(payload__isnull=True), output_field=BooleanField())
    with OwnAtomic(using):
        locked = rows.filter(pk__in=ids).order_by("pk").select_for_update()
        eligible = [
            row_id
            for row_id, state, lacks_payload in locked.values_list("pk", "state", is_empty)
            if state in states and not (lacks_payload and action is Action.RESEND_CELERY_TASK)
        ]
        if _OPERATIONS[action](rows.filter(pk__in=eligible)) < len(eligible):
            # The payload of a failed task could not be decrypted.
            after = dict(rows.filter(pk__in=eligible).values_list("pk", "state"))
            eligible = [row_id for row_id in eligible if after[row_id] not in states]
    return eligible


def _batches(ids: Sequence[str]) -> list[Sequence[str]]:
    return [ids[start : start + BATCH] for start in range(0, len(ids), BATCH)]
