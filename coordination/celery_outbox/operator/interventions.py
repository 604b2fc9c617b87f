"""Sends tasks again or discards them for an operator, and records that in the audit log."""

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched
from typing import Any, Final

from django.db.models import BooleanField, ExpressionWrapper, Q

from coordination.base.admin.task_actions import TASKS_MAX, BulkOutcome
from coordination.celery_outbox import row_changes
from coordination.celery_outbox.operator.databases import in_each
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.django_db.connecting import one_line
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.exceptions import CoordinationError, OutcomeUnknown
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention

AUDIT_OBJECT: Final = "celery_task"
BATCH: Final = 500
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

    The audit log gets one action for every `TASKS_MAX` rows, which lists the ids of their tasks. A
    database that fails keeps its finished batches, and stops no other. `missing` is the number of
    chosen tasks that no longer have a row.
    """
    rows = [(using, row_id) for using, row_ids in ids.items() for row_id in row_ids]
    parts = list(batched(rows, TASKS_MAX, strict=False)) or [()]
    total = BulkOutcome(remaining=0)
    failed: dict[str, Exception] = {}
    for number, part in enumerate(parts, start=1):
        details = {"count": len(part), **before}
        if len(parts) > 1:
            details["part"] = f"{number} of {len(parts)}"
        audit = {"name": name, "before": details, "actor": actor, "reason": reason}
        try:
            outcome = _change_part(action, part, states, failed, audit, missing=missing)
        except CoordinationError as error:
            if number == 1:
                raise
            # The audit log has refused this part, but the earlier ones stay applied.
            total.remaining += sum(map(len, parts[number - 1 :]))
            total.error = error
            break
        missing = 0
        total.changed += outcome.changed
        total.skipped += outcome.skipped
        total.remaining += outcome.remaining
        total.error = outcome.error or total.error
    return total


def _change_part(
    action: Action,
    rows: Sequence[tuple[str, str]],
    states: Sequence[str],
    failed: dict[str, Exception],
    audit: Mapping[str, Any],
    *,
    missing: int,
) -> BulkOutcome:
    """Change rows, given by database and id, as one audited action. Add new errors to `failed`."""
    ids: dict[str, list[str]] = {}
    for using, row_id in rows:
        ids.setdefault(using, []).append(row_id)
    described = in_each(partial(_read_tasks, ids), [using for using in ids if using not in failed])
    failed |= described.errors
    tasks = [task for found in described.found.values() for task in found]
    task_ids = {row_id: task_id for row_id, task_id, _name in tasks}
    names = Counter(name for _row_id, _task_id, name in tasks)
    audit = {**audit, "before": {**audit["before"], "tasks": dict(names.most_common())}}
    outcome = BulkOutcome(remaining=len(rows), skipped=missing)
    with intervention(action, object=AUDIT_OBJECT, ids=[*task_ids.values()], **audit) as entry:
        try:
            change = partial(_change, action, ids, states, outcome)
            failed |= in_each(change, described.found).errors
            for using in (using for using in ids if using in failed):
                entry.error = outcome.error = OutcomeUnknown(
                    f"The database {using!r} has failed: {one_line(failed[using])}", store=using
                )
        finally:
            entry.changed_ids = [task_ids[each] for each in outcome.changed if each in task_ids]
            entry.counts = outcome.counts
            entry.after = {
                "changed": len(outcome.changed),
                "skipped": outcome.skipped,
                "remaining": outcome.remaining,
            }
    return outcome


def _read_tasks(ids: Mapping[str, Sequence[str]], using: str) -> list[tuple[str, str, str]]:
    """Return the id of each row, with the id and the name of its task."""
    rows = CeleryMessage.objects.using(using).values_list("pk", "task_id", "task")
    return [row for batch in _batches(ids[using]) for row in rows.filter(pk__in=batch)]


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
