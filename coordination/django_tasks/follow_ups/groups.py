"""Notes how the parts of a group have ended, and enqueues its final step after the last.

A part's ending writes only that part's own row. Each process commits its notes before it looks for
pending parts, so the last one finds none.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Final

from django.db import connections, transaction
from django.db.models import QuerySet
from django.utils import timezone

from coordination import conf
from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.orm_isolation import read_committed, retry_read_committed
from coordination.django_tasks import value_encoding
from coordination.django_tasks.follow_ups.enqueuing import enqueue_follow_up
from coordination.django_tasks.follow_ups.tables import PartOutcome, TaskGroup, TaskPart
from coordination.django_tasks.message_body import GROUP, TaskCall, is_part
from coordination.django_tasks.row_encryption import converted_call
from coordination.django_tasks.tables import TaskRow
from coordination.failpoints import hit
from coordination.runtime import accepted_work
from coordination.security.encryption import decrypt_json

PAGE: Final = 500
COUNT_NAMES: Final = ("succeeded", "failed")
"""The arguments that a final step gets beside its own."""

GroupKey = tuple[str, str]
"""A group's database and id."""


def parts_by_group(calls: Iterable[tuple[str, TaskCall]]) -> dict[GroupKey, list[str]]:
    """Sort the ids of tasks by the group that their calls name, if any."""
    parts = defaultdict(list)
    for id_, call in calls:
        if is_part(call):
            using, group_id = call[GROUP]
            if using in connections.settings:
                parts[using, group_id].append(id_)
    return parts


def open_groups(using: str) -> QuerySet[TaskGroup]:
    """Return this project's groups in a database whose final steps are not enqueued yet."""
    return TaskGroup.objects.using(using).filter(node=conf.current().node, finished_at=None)


def parts_of(group: TaskGroup) -> QuerySet[TaskPart]:
    """Return the parts of a group."""
    return TaskPart.objects.using(group._state.db).filter(group_id=group.pk)


def advance(parts: Mapping[GroupKey, Sequence[str]]) -> None:
    """Note the endings of these tasks, and finish the groups that have no pending part left."""
    for (using, group_id), ids in parts.items():
        if (group := open_groups(using).filter(pk=group_id).first()) is not None:
            for start in range(0, len(ids), PAGE):
                note_outcomes(group, ids[start : start + PAGE])
            finish_if_done(group)


def advance_on_commit(rows: Iterable[TaskRow], *, using: str) -> None:
    """Like `advance`, once the open transaction has ended these tasks. The sweeper does it too."""
    parts = parts_by_group((row.pk, row.call) for row in rows)

    def advance_groups() -> None:  # Django logs the `__qualname__` of a hook that raises
        advance(parts)

    if parts and transaction_events.accepts_hooks(connections[using]):
        transaction.on_commit(advance_groups, using=using, robust=True)


def note_outcomes(
    group: TaskGroup, ids: Collection[str], *, noted: PartOutcome = PartOutcome.PENDING
) -> None:
    """Copy the states of tasks to those of their parts that have the `noted` outcome."""
    rows = TaskRow.objects.using(group.results_database).filter(pk__in=ids)
    statuses = dict(rows.values_list("pk", "status"))
    if_missing = PartOutcome.FAILED if timezone.now() >= group.prunable_at else noted
    changed = defaultdict(list)
    for id_ in ids:
        outcome = _outcome_of(statuses[id_]) if id_ in statuses else if_missing
        if outcome is not noted:
            changed[outcome].append(id_)
    using = str(group._state.db)
    for outcome, task_ids in changed.items():
        # Naming the group in SQL could make the database read all its pending parts.
        found = TaskPart.objects.using(using).filter(task_id__in=task_ids)
        own = [pk for pk, group_id in found.values_list("pk", "group_id") if group_id == group.pk]
        parts = TaskPart.objects.using(using).filter(pk__in=own, outcome=noted)
        retry_read_committed(partial(parts.update, outcome=outcome), using=using)


def finish_if_done(group: TaskGroup) -> bool:
    """Enqueue a group's final step if all its parts have ended. Return whether this call has."""
    parts = parts_of(group)
    pending = parts.filter(outcome=PartOutcome.PENDING).order_by("pk").values_list("pk")[:1]
    if list(pending.all()):
        return False
    failed = parts.filter(outcome=PartOutcome.FAILED)
    ids = list(failed.values_list("task_id", flat=True))
    for start in range(0, len(ids), PAGE):  # an operator may have retried some
        note_outcomes(group, ids[start : start + PAGE], noted=PartOutcome.FAILED)
    using = str(group._state.db)
    hit("task.group.before")
    with read_committed(using):
        same_group = open_groups(using).filter(pk=group.pk)
        if not same_group.update(scanned_to=0) or list(pending.all()):  # the update locks it
            return False
        _enqueue_final_step(same_group.get(), failed.count())
    hit("task.group.after")
    return True


def _enqueue_final_step(group: TaskGroup, failed: int) -> None:
    using = str(group._state.db)
    call = converted_call(group.then_id, group.then_call, decrypt_json)
    route = {key: value for key, value in call.items() if key not in ("args", "kwargs")}
    counts = dict(zip(COUNT_NAMES, (group.size - failed, failed), strict=True))
    kwargs = value_encoding.decode(call["kwargs"]) | counts
    with accepted_work.finishing():
        enqueue_follow_up(group.then_id, route, kwargs, within=using)
    now = timezone.now()
    prune_at = now + timedelta(milliseconds=conf.current().history_ms)
    same_group = TaskGroup.objects.using(using).filter(pk=group.pk)
    same_group.update(finished_at=now, failed=failed, then_call=route, check_at=prune_at)


def _outcome_of(status: str) -> PartOutcome:
    by_status = {"SUCCESSFUL": PartOutcome.SUCCEEDED, "FAILED": PartOutcome.FAILED}
    return by_status.get(status, PartOutcome.PENDING)
