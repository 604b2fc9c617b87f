"""Ends the tasks that no worker will end, if something waits for their end."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Final

from django.db.models import BooleanField
from django.db.models.expressions import RawSQL
from django.utils import timezone

from coordination.connections.django_db.database import is_postgresql
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import expiry, options, result_changes
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.core.free_runs import FREE_RUNS
from coordination.django_tasks.core.transitions import TaskEvent
from coordination.django_tasks.errors import TaskExpired
from coordination.django_tasks.follow_ups import failures
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.indexes import IS_NOT_RUNNING, NAME_KEY, TaskStage
from coordination.django_tasks.message_body import EXPIRES, GROUP, UNIQUE, task_of
from coordination.django_tasks.policy import policy_of
from coordination.django_tasks.reconciliation.message_search import MessageSearch
from coordination.django_tasks.reconciliation.task_queries import BATCH
from coordination.django_tasks.tables import IS_OPEN, TaskRow
from coordination.django_tasks.unique.cancelling import delete_keys_on_commit
from coordination.exceptions import InvalidArgument
from coordination.queues.core.resent_ids import original_of
from coordination.queues.core.retry_rules import attempts_of
from coordination.runtime import clock

RECENT: Final = timedelta(minutes=3)
RESCAN_S: Final = 280.0
"""How often all failures are searched for a missed report, and not only the recent ones."""
REVIVAL_S: Final = 5.0
"""How long a task must stay lost. After an outage, its worker may yet renew the heartbeat."""
NEXT_DUE: Final = """
SELECT min(finished_at) FROM concord_task
WHERE status = 'FAILED' AND finished_at > now() - interval '2 min' AND call ? 'on_failure'
    AND reported_at IS DISTINCT FROM finished_at"""
_IS_WAITING: Final = f"""
{IS_NOT_RUNNING} AND {NAME_KEY} = ANY (ARRAY(
    SELECT hashtextextended(path, stage) FROM unnest(%s::text[]) path,
        unnest(ARRAY[{TaskStage.IMMEDIATE:d}, {TaskStage.DEFERRED:d}]) stage))"""  # noqa: S608


class OverdueTasks:
    """The part of a backend's reconciliation that serves `expires`, `on_failure` and `then`."""

    def __init__(self, backend: QueueBackend) -> None:
        self._backend = backend
        self._using = backend.database
        self._searches: dict[str, MessageSearch] = {}
        self._lost_since: dict[str, float] = {}
        self._rescan_at = 0.0

    def report_missed_failures(self) -> None:
        """Enqueue the `on_failure` of the failed tasks whose worker has not."""
        is_rescan = clock.monotonic() >= self._rescan_at
        since = None if is_rescan else timezone.now() - RECENT
        failures.report_missed(since=since, using=self._using)
        if is_rescan:
            self._rescan_at = clock.monotonic() + RESCAN_S

    def expire(self) -> None:
        """End the expired tasks that still wait. On PostgreSQL, that reads no other task."""
        if not (paths := options.expiring_tasks()):
            return
        waiting = TaskRow.objects.using(self._using).filter(call__backend=self._backend.alias)
        if is_postgresql(self._using):
            is_waiting = RawSQL(_IS_WAITING, [paths], output_field=BooleanField())  # noqa: S611
            waiting = waiting.filter(is_waiting)
        else:
            waiting = waiting.filter(IS_OPEN, status="READY")
        waiting = waiting.filter(started_at=None, retries=0)
        late = waiting.filter(**{f"call__{EXPIRES}__lt": expiry.now_ms()})
        ids = list(late.exclude(call__has_key=FREE_RUNS).values_list("pk", flat=True))
        for start in range(0, len(ids), BATCH):
            with read_committed(self._using):
                event = TaskEvent.CANCEL
                locked = result_changes.lock(ids[start : start + BATCH], event, using=self._using)
                rows = [row for row in locked if not row.workers and expiry.has_expired(row)]
                result_changes.end(rows, event, expiry.REASON, using=self._using, kind=TaskExpired)
                delete_keys_on_commit(rows, using=self._using)

    def fail_lost(self, ids: Collection[str]) -> None:
        """Record the failure of the tasks whose worker was lost in the last attempt.

        A task that its waiting message may yet start is left to the worker that receives that.
        """
        now = clock.monotonic()
        self._lost_since = {id_: self._lost_since.get(id_, now) for id_ in ids}
        confirmed = [id_ for id_, since in self._lost_since.items() if now - since >= REVIVAL_S]
        by_queue: dict[str, dict[str, TaskRow]] = defaultdict(dict)
        for row in TaskRow.objects.using(self._using).filter(pk__in=confirmed):
            if row.call.keys() & {GROUP, UNIQUE} or failures.handler_of(row) is not None:
                by_queue[row.call["queue"]][row.message_id] = row
        for name, rows in by_queue.items():
            if spent := self._spent_messages(name, rows):
                result_changes.fail_lost([original_of(id_) for id_ in spent], using=self._using)

    def _spent_messages(self, name: str, rows: Mapping[str, TaskRow]) -> set[str]:
        """Return those of the rows' messages that will start no further attempt."""
        queue = self._backend.queue(name)
        search = self._searches.setdefault(name, MessageSearch(queue, self._using))
        whereabouts = search.find(rows.keys(), cancelled=set(), replaced=set())
        dead_letters = whereabouts.found.get(queue.declared.dead_letter or "", ())
        # Such a message is a suspect, which can wait for another for as long as that one runs.
        waiting = (each.id for each in whereabouts.found.get(queue.name, ()) if not each.in_flight)
        exhausted = {id_ for id_ in waiting if _has_no_attempt_left(rows[id_])}
        return whereabouts.gone | exhausted | {message.id for message in dead_letters}


def _has_no_attempt_left(row: TaskRow) -> bool:
    try:
        policy = policy_of(task_of(row.call))  # the row may show the queue's limit
    except InvalidTask, InvalidArgument:
        return False
    return not row.is_prefetched and policy.is_last(attempts_of(row.receipt))
