"""Keeps this process's holds on unique tasks alive. Those of a dead process expire."""

import logging
from collections import defaultdict
from typing import Final

from django.db import connections

from coordination import runtime
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.django_tasks.unique.repository import UniqueRepository
from coordination.queues.client import op_ids
from coordination.runtime.threads import BackgroundThread

logger = logging.getLogger(__name__)

TTL_MS: Final = 10_000
RENEWALS_PER_TTL: Final = 4


class TaskHolds:
    """Acquires, renews and releases holds. All threads of a process share one instance."""

    def __init__(self) -> None:
        self._renewer = BackgroundThread(
            "concord-task-holds", self._renew_until_idle, has_work=self._has_holds, is_optional=True
        )
        self._reset_after_fork()
        runtime.register(after_fork=self._reset_after_fork)

    def acquire(self, repository: UniqueRepository, task_id: str) -> str | None:
        """Hold a task and return the hold's id, or None if it is too late to join the task."""
        hold_id = op_ids.new()
        is_held = False
        try:
            repository.add_hold(hold_id, task_id, ttl_ms=TTL_MS)
            is_held = repository.is_joinable(task_id)
        finally:
            if not is_held:
                self.release(repository, hold_id)
        # SQLite's write lock holds the task meanwhile, and would block a renewal.
        if is_held and not repository.joins_transaction():
            with self._renewer.mutex:
                self._databases[hold_id] = repository.using
                self._renewer.start()
        return hold_id if is_held else None

    def release(self, repository: UniqueRepository, hold_id: str) -> None:
        """End a hold. If the database is down, leave the hold to expire."""
        with self._renewer.mutex:
            self._databases.pop(hold_id, None)
        try:
            repository.delete_holds([hold_id])
        except DATABASE_ERRORS as error:
            logger.warning("Could not release a hold on a unique task; it will expire: %s", error)

    def _reset_after_fork(self) -> None:
        self._databases: dict[str, str] = {}
        """The database of each hold, by the hold's id."""

    def _has_holds(self) -> bool:
        return bool(self._databases)

    def _renew_until_idle(self) -> None:
        while by_database := self._wait_for_renewal():
            for using, hold_ids in by_database.items():
                try:
                    UniqueRepository(using).renew_holds(hold_ids, ttl_ms=TTL_MS)
                except DATABASE_ERRORS as error:
                    logger.warning("Could not renew the holds on unique tasks: %s", error)
            connections.close_all()

    def _wait_for_renewal(self) -> dict[str, list[str]]:
        by_database = defaultdict(list)
        with self._renewer.mutex:
            self._renewer.changed.wait_for(
                self._renewer.should_stop, TTL_MS / RENEWALS_PER_TTL / 1000
            )
            if not self._renewer.should_stop():
                for hold_id, using in self._databases.items():
                    by_database[using].append(hold_id)
        return by_database


HOLDS: Final = TaskHolds()
