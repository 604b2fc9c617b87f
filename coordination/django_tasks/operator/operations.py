"""Cancels, stops, retries and starts tasks for an operator, and records that in the audit log."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from django.db import DatabaseError

from coordination.base.admin.task_actions import BulkOutcome, audit_name
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.states import listed_tasks
from coordination.exceptions import CoordinationError, DecryptionFailed, InvalidArgument
from coordination.runtime.clock import monotonic
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ONE_CHANGE

BATCH: Final = 200
TIME_LIMIT_S: Final = 20
"""No further batch starts after this long, so that the page responds before a proxy times out."""


def change_tasks(
    action: Action, ids: Sequence[str], *, actor: str, reason: str, filter_text: str = ""
) -> BulkOutcome:
    """Change tasks as one audited action. Batches before an error stay applied.

    `filter_text` is the filter by which the operator has selected the tasks.
    """
    outcome = BulkOutcome(remaining=len(ids))
    metadata = {"actor": actor, "reason": reason}
    deadline = monotonic() + TIME_LIMIT_S
    before = {"count": len(ids), "filter": filter_text}
    with intervention(
        action, object="task", name=audit_name(ids), before=before, ids=ids, **metadata
    ) as entry:
        databases = _require_databases()
        entry.before["tasks"] = _count_by_name(ids, databases)
        entry.changed_ids = outcome.changed
        pending = _batches(ids)
        try:
            while pending:
                batch = pending.pop(0)
                pending += _change_batch(action, batch, databases, metadata, outcome)
                if monotonic() >= deadline:
                    break
        except CoordinationError as error:
            outcome.error = error
        finally:
            entry.counts = outcome.counts
            entry.error = outcome.error
            entry.after = {
                "changed": len(outcome.changed),
                "skipped": outcome.skipped,
                "remaining": outcome.remaining,
            }
    return outcome


def run_schedule(name: str, *, actor: str, reason: str) -> str:
    """Enqueue an extra run of a periodic task, and return its result's id."""
    with intervention(
        Action.RUN_SCHEDULE, object="schedule", name=name, actor=actor, reason=reason
    ) as entry:
        _require_databases()
        from coordination.django_tasks.schedule.status import run_now

        result_id = run_now(name)
        entry.after["result_id"] = result_id
        entry.counts = ONE_CHANGE
    return result_id


def _change_batch(
    action: Action,
    ids: Sequence[str],
    databases: Sequence[str],
    metadata: Mapping[str, str],
    outcome: BulkOutcome,
) -> list[Sequence[str]]:
    """Change one batch. If one of its tasks is unusable, return its halves to try separately."""
    from coordination.django_tasks import control, due_requests

    changes: dict[Action, Callable[..., list[str]]] = {
        Action.CANCEL_TASK: control.cancel_many,
        Action.STOP_TASK: control.stop_many,
        Action.RETRY_TASK: control.retry_many,
        Action.RUN_TASK_NOW: lambda ids, using, **_: due_requests.request(ids, using=using),
    }
    for using in databases:
        try:
            changed = changes[action](ids, using=using, metadata=metadata)
        except (DecryptionFailed, InvalidArgument) as error:
            outcome.error = error
            middle = len(ids) // 2
            return [ids[:middle], ids[middle:]] if middle else []
        outcome.changed += changed
        outcome.remaining -= len(changed)
        ids = [task_id for task_id in ids if task_id not in changed]
    outcome.skipped += len(ids)
    outcome.remaining -= len(ids)
    return []


def _count_by_name(ids: Sequence[str], databases: Sequence[str]) -> dict[str, int]:
    """Return how many of the tasks have each name, the most frequent first."""
    names: Counter[str] = Counter()
    for using in databases:
        # The change itself reports a database that fails.
        with suppress(DatabaseError), statement_deadline(using):
            for batch in _batches(ids):
                tasks = listed_tasks(using).filter(pk__in=batch)
                names.update(tasks.values_list("task", flat=True))
    return dict(names.most_common())


def _batches(ids: Sequence[str]) -> list[Sequence[str]]:
    return [ids[start : start + BATCH] for start in range(0, len(ids), BATCH)]


def _require_databases() -> list[str]:
    databases = task_backends().databases
    if not databases:
        raise InvalidArgument(
            "No task backend uses Concord. Add coordination.django_tasks.QueueBackend to TASKS."
        )
    return databases
