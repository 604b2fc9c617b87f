"""The thread with which a worker advances the groups of the parts that it has ended."""

import logging
import threading
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from django.db import connections

from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.django_tasks.follow_ups import groups
from coordination.django_tasks.follow_ups.groups import GroupKey
from coordination.django_tasks.message_body import TaskCall
from coordination.runtime.shutdown import background_thread
from coordination.security.encryption import for_logging

logger = logging.getLogger(__name__)

GATHER_S: Final = 0.05
"""The pause after each step, in which the endings of many parts gather."""
IDLE_S: Final = 1.0


class GroupFinisher:
    """Spares a group the wait for the sweeper, which makes up for anything that this misses."""

    def __init__(self) -> None:
        self._ended: deque[tuple[GroupKey, list[str]]] = deque()
        self._has_work = threading.Event()
        self._stopped = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Advance groups during the `with` block, and once more at its end."""
        with background_thread(self._run, name="concord-task-groups", stop=self._has_work):
            try:
                yield
            finally:
                self._stopped.set()

    def add(self, calls: Iterable[tuple[str, TaskCall]]) -> None:
        """Note tasks that may have ended, each with its id and call."""
        if parts := groups.parts_by_group(calls):
            self._ended.extend(parts.items())
            self._has_work.set()

    def _run(self) -> None:
        is_last = False
        while not is_last:
            if not self._has_work.wait(IDLE_S):
                connections.close_all()
                self._has_work.wait()
            self._has_work.clear()
            is_last = self._stopped.is_set()
            self._step()
            if self._stopped.wait(GATHER_S):
                self._has_work.set()
        connections.close_all()

    def _step(self) -> None:
        parts: dict[GroupKey, list[str]] = defaultdict(list)
        for _ in range(len(self._ended)):
            key, ids = self._ended.popleft()
            parts[key] += ids
        for key, ids in parts.items():
            try:
                with statement_deadlines():
                    groups.advance({key: ids})
            except Exception as error:  # noqa: BLE001
                shown = for_logging(error)
                logger.warning("Leaving task group %s to the sweeper: %s", key[1], shown)
                connections.close_all()
