"""Runs Concord's transaction tasks in threads of the sweeper when there is no Celery broker.

The sweeper (`concord sweep`) normally recovers an unfinished transaction by sending tasks to Celery
workers. Without a broker, these threads receive the tasks and run the same code.
"""

import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.celery_support import application, routing
from coordination.transactions.execution import worker
from coordination.transactions.messaging import dispatch

logger = logging.getLogger(__name__)

THREADS: Final = 4
"""The number of threads for each queue. Commits and rollbacks have their own threads, because a
participant that is being prepared may wait for the locks of a branch that must be finished.
"""
_PHASES: Final = {task: phase for phase, task in dispatch.TASKS.items()}


class LocalWorkers:
    """Runs transaction tasks in this process, with a thread pool in place of each Celery queue."""

    def __init__(self) -> None:
        node = conf.current().node
        self.queues = {task: dispatch.queue_of(phase, node) for task, phase in _PHASES.items()}
        self._pools = {
            queue: ThreadPoolExecutor(THREADS, thread_name_prefix=queue)
            for queue in self.queues.values()
        }
        self._pending: set[str] = set()
        self._changed = threading.Condition()
        self._closed = False

    def receive(self, task: str, arguments: dict[str, Any]) -> None:
        """Submit a transaction task to its thread pool, unless an identical request is queued or
        running.

        Duplicates occur because the sweeper resends its requests.
        """
        key = f"{task} {arguments}"
        with self._changed:
            if not self._closed and key not in self._pending:
                self._pending.add(key)
                self._pools[self.queues[task]].submit(self._run, key, task, arguments)

    def wait_until_idle(self) -> None:
        """Block until all submitted tasks have finished, including tasks that they submit in
        turn.
        """
        with self._changed:
            self._changed.wait_for(lambda: not self._pending)

    def close(self) -> None:
        """Shut down the thread pools: wait for running tasks and discard queued ones.

        The sweeper's next pass requests the discarded tasks again.
        """
        with self._changed:
            self._closed = True
        for pool in self._pools.values():
            pool.shutdown(cancel_futures=True)

    def _run(self, key: str, task: str, arguments: dict[str, Any]) -> None:
        try:
            worker.handle_message(_PHASES[task], **arguments)
        except Exception:
            logger.exception("Could not run %s for %s; will retry.", task, arguments["gid"])
        finally:
            with self._changed:
                self._pending.remove(key)
                self._changed.notify_all()
            connections.close_all()


@contextmanager
def unless_broker(*, finish_queued: bool) -> Iterator[None]:
    """Run this node's transaction tasks in local threads for the duration of the `with` block.

    Does nothing if a Celery broker is configured. With `finish_queued`, leaving the block also
    waits for the tasks that have not started yet.
    """
    if application.has_broker():
        yield
        return
    workers = LocalWorkers()
    routing.local_consumers.update(dict.fromkeys(workers.queues.values(), workers.receive))
    try:
        yield
        if finish_queued:
            workers.wait_until_idle()
    finally:
        workers.close()
        routing.local_consumers.clear()
