"""Ends the tasks whose messages are gone, and deletes the messages that are obsolete.

A usual step reads each queue's totals and the tasks that have just failed. It counts the backlog
only if those disagree, and searches it only if the count does too; see `search_rules`.
"""

import math
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property
from typing import Final

from django.utils import timezone

from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import DueWork, run_when_due
from coordination.django_tasks import due_requests, result_changes
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.backend_options import PREFIX
from coordination.django_tasks.reconciliation import overdue_tasks, search_rules
from coordination.django_tasks.reconciliation.queue_reconciler import (
    QueueReconciler,
    receive_results,
)
from coordination.django_tasks.reconciliation.search_rules import RemovalBalance
from coordination.django_tasks.reconciliation.task_queries import PAGE_ROWS, TaskQueries
from coordination.queues.api import Queue
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.types import QueueStats
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.queues.stores.protocol import UnlistedStore
from coordination.runtime import clock

INTERVAL_S: Final = 5.0
BUSY_SHARE: Final = 0.05
PAUSE_MAX_S: Final = 45.0
"""With a backlog, the loop works for this share of its time, but pauses no longer than this."""
IDLE_PAUSE_S: Final = 14.0
"""The pause after a step that found a backlog unchanged, as one of scheduled tasks often is."""
RESCAN_S: Final = 600.0
"""How often the tasks are counted although the totals agree, as they may after a failover."""
RECENT: Final = timedelta(minutes=20)
"""A failover loses the newest messages, so tasks of up to this age are then always searched."""
NEXT_DUE: Final = f"""
SELECT least(min(enqueued_at) + interval '2 s', ({overdue_tasks.NEXT_DUE})) FROM concord_task
WHERE finished_at IS NULL OR has_obsolete_message"""  # noqa: S608


@dataclass
class _TrackedQueue:
    backend: QueueBackend
    name: str
    balance: RemovalBalance = field(default_factory=RemovalBalance)
    searched_at: float = field(default_factory=clock.monotonic)

    @cached_property
    def queue(self) -> Queue:
        """The queue, without the backend's options, because it may belong to another backend."""
        return Queue(PREFIX + self.name, using=self.backend.store, given={})

    @cached_property
    def reconciler(self) -> QueueReconciler:
        return QueueReconciler(self.backend, self.name)


class TaskReconciler:
    """Reconciles the queues of one backend. Any number of them may run."""

    def __init__(self, backend: QueueBackend, poller: Poller | None = None) -> None:
        self.name = f"Reconciling the tasks of {backend.alias!r}"
        self._backend = backend
        self._poller = poller
        self._tasks = TaskQueries(backend)
        self._overdue = overdue_tasks.OverdueTasks(backend)
        self._queues: dict[str, _TrackedQueue] = {}
        self._messages = 0
        self._rescan_at = clock.monotonic() + RESCAN_S
        self._is_count_due = True
        self._is_idle = False
        self._paused_until = -math.inf

    def run(self, stop: threading.Event) -> None:
        """Reconcile while there are unfinished tasks, until `stop` is set."""
        # The later table shows that the columns exist.
        work = DueWork(sql=NEXT_DUE, poll_s=INTERVAL_S, table="concord_task_group")
        run_when_due(self.name, self._paced_step, work, poller=self._poller, stop=stop)

    def step(self) -> None:
        """Reconcile each queue that has an unfinished task or an obsolete message."""
        self._overdue.report_missed_failures()
        is_long = self._messages > search_rules.FEW_TASKS
        few_names = None if is_long else self._tasks.queues_if_few(search_rules.FEW_TASKS)
        if few_names == set():
            self._queues.clear()
            return
        receive_results(self._backend)
        due_requests.apply_remaining(self._backend)
        self._tasks.postpone_pruning()
        if lost := self._tasks.lost_finally():
            result_changes.record_lost_commits(lost, using=self._backend.database)
        self._overdue.fail_lost(lost)
        self._overdue.expire()
        if isinstance(queue_store(self._backend.store), UnlistedStore):
            self._search_unlisted()
            return
        for name, changed in self._tasks.with_obsolete_messages().items():
            self._tracked(name).reconciler.reconcile({}, changed)
        self._queues = {name: self._tracked(name) for name in few_names or self._possible_names()}
        stats = {name: tracked.queue.stats() for name, tracked in self._queues.items()}
        self._is_idle = is_long and all(
            self._queues[name].balance.is_unchanged(stats[name]) for name in stats
        )
        self._update_balances(stats, has_few_tasks=few_names is not None)
        is_routine = clock.monotonic() >= self._rescan_at
        has_suspect = any(tracked.balance.is_suspect for tracked in self._queues.values())
        if is_routine or has_suspect or self._is_count_due:
            self._count_and_search(is_routine=is_routine)

    def _tracked(self, name: str) -> _TrackedQueue:
        return self._queues.setdefault(name, _TrackedQueue(self._backend, name))

    def _possible_names(self) -> set[str]:
        """Return the queues that may have tasks, without reading the tasks."""
        names = {
            name.removeprefix(PREFIX)
            for name in queue_store(self._backend.store).names()
            if name.startswith(PREFIX) and not name.endswith(DEAD_LETTER_SUFFIX)
        }
        if self._backend.queues:
            names.intersection_update(self._backend.queues)
        return names.union(self._queues)

    def _search_unlisted(self) -> None:
        """Search for all tasks, because the store has no totals that would show a removal."""
        changed = self._tasks.with_obsolete_messages()
        names = {*self._tasks.count_unfinished(), *changed}
        self._queues = {name: self._tracked(name) for name in names}
        for name, tracked in self._queues.items():
            receipts = dict(item for page in self._tasks.waiting(name) for item in page.items())
            tracked.reconciler.reconcile(receipts, changed.get(name, ()))

    def _update_balances(self, stats: Mapping[str, QueueStats], *, has_few_tasks: bool) -> None:
        crashed = {name: self._end_dead_letters(self._queues[name], stats[name]) for name in stats}
        failures = self._tasks.new_failures()
        was_long = self._messages > search_rules.FEW_TASKS
        self._messages = sum(queue_stats.held for queue_stats in stats.values())
        has_drained = was_long and self._messages <= search_rules.FEW_TASKS
        for name, tracked in self._queues.items():
            tracked.balance.update(stats[name], failures=failures[name] + crashed[name])
            if has_drained or (has_few_tasks and not stats[name].held):
                tracked.balance.is_suspect = True

    def _end_dead_letters(self, tracked: _TrackedQueue, stats: QueueStats) -> int:
        """End the waiting tasks of new dead letters.

        Return how many others stay unfinished, as after a worker's crash in the last attempt.
        """
        queue = tracked.queue
        count = min(tracked.balance.new_dead_letters(stats), PAGE_ROWS)
        if not count or queue.declared.dead_letter is None:
            return 0
        holder = get_declaration(queue.store, queue.declared.dead_letter, {})
        ids = [message.id for message in queue.store.newest(holder, limit=count)]
        receipts = self._tasks.unfinished_of(tracked.name, ids)
        ended = tracked.reconciler.reconcile(receipts) if receipts else None
        return 0 if ended is None else len(receipts) - ended

    def _count_and_search(self, *, is_routine: bool) -> None:
        counts = self._tasks.count_unfinished()
        for name in {*counts, *self._queues}:
            tracked = self._tracked(name)
            if name not in counts:
                tracked.balance.record_search(ended=0)
            elif is_routine or tracked.balance.is_suspect:
                self._compare(tracked, counts[name], is_routine=is_routine)
        self._is_count_due = False
        if is_routine:
            self._rescan_at = clock.monotonic() + RESCAN_S

    def _compare(self, tracked: _TrackedQueue, tasks: int, *, is_routine: bool) -> None:
        after = self._backend.queue(tracked.name).stats()
        is_unchanged = tracked.balance.is_unchanged(after)
        if search_rules.needs_full_search(
            tasks=tasks,
            messages=after.held if is_unchanged else None,
            is_suspect=tracked.balance.is_suspect,
            age_s=clock.monotonic() - tracked.searched_at,
        ):
            self._search(tracked, since=None)
            tracked.searched_at = clock.monotonic()
        elif is_routine:
            self._search(tracked, since=timezone.now() - RECENT)
        else:
            tracked.balance.record_search(ended=0)

    def _search(self, tracked: _TrackedQueue, *, since: datetime | None) -> None:
        total = 0
        for receipts in self._tasks.waiting(tracked.name, since=since):
            ended = tracked.reconciler.reconcile(receipts)
            if ended is None:
                tracked.balance.is_suspect = True
                return
            total += ended
        tracked.balance.record_search(ended=total)

    def _paced_step(self) -> int:
        started = clock.monotonic()
        if started < self._paused_until:
            return 0
        self._is_idle = False
        try:
            self.step()
        finally:
            pause_s = min((clock.monotonic() - started) / BUSY_SHARE, PAUSE_MAX_S)
            if self._is_idle:
                pause_s = max(pause_s, IDLE_PAUSE_S)
            self._paused_until = started + pause_s
        return 0
