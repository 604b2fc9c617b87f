"""A thread in each task worker that sends heartbeats for running tasks and prunes old results."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final

from coordination import runtime
from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.connections.django_db.database import is_postgresql
from coordination.django_tasks import batched_results, results
from coordination.django_tasks.database_retry import persist
from coordination.django_tasks.follow_ups.group_finisher import GroupFinisher
from coordination.django_tasks.watcher import TaskWatcher
from coordination.runtime.shared_calls import SharedCalls
from coordination.runtime.shutdown import background_thread

INTERVAL_S: Final = results.HEARTBEAT_TIMEOUT.total_seconds() / 4
PRUNE_BATCH, BATCHES_MAX = 1_000, 20


class ResultMaintainer:
    """Renews the heartbeats of this process's running tasks, and deletes expired results."""

    def __init__(self, using: str) -> None:
        """Create a maintainer for the task results in the database alias `using`."""
        self.using = using
        self.shutdown = threading.Event()
        """Once this is set, the worker no longer waits for the end of an outage."""
        self.watcher = TaskWatcher(using)
        self.groups = GroupFinisher()
        self.saves = SharedCalls(partial(batched_results.succeed, using=using))
        self._mutex = runtime.mutex()
        self._running: dict[str, str] = {}
        self._stopped = threading.Event()

    def __reduce__(self) -> tuple[object, ...]:
        return ResultMaintainer, (self.using,)  # the parent sends the heartbeats for a pool's child

    @contextmanager
    def running(self) -> Iterator[None]:
        """Send heartbeats, prune results, watch tasks and advance groups, during the block."""
        thread = background_thread(self._run, name="concord-task-results", stop=self._stopped)
        with thread, self.watcher.running(), self.groups.running():
            yield

    def add(self, receipts: Mapping[str, str]) -> None:
        """Start sending heartbeats for tasks. `receipts` maps each receipt to its task's id."""
        with self._mutex:
            self._running |= receipts

    def remove(self, receipts: Iterable[str]) -> None:
        """Stop sending heartbeats for these attempts, and stop watching them."""
        receipts = list(receipts)
        self.watcher.remove(receipts)
        with self._mutex:
            for each in receipts:
                self._running.pop(each, None)

    def step(self) -> int:
        """Send heartbeats and prune results once. Return the number of running tasks."""
        with self._mutex:
            running = dict(self._running)
        writer = batched_results if is_postgresql(self.using) else results
        if running:
            writer.renew_heartbeats(running, using=self.using)
        for _ in range(BATCHES_MAX):
            if writer.prune(using=self.using, at_most=PRUNE_BATCH) < PRUNE_BATCH:
                break
        return len(running)

    def _run(self) -> None:
        if not self._stopped.wait(INTERVAL_S):
            intervals = PollIntervals(busy_s=INTERVAL_S, idle_s=INTERVAL_S)
            name = "Saving task heartbeats and pruning results"
            # The loop's own backoff would leave heartbeats expired for a while after an outage.
            step = partial(persist, self.step, using=self.using, stop=self._stopped)
            run_loop(name, step, intervals=intervals, stop=self._stopped)
