"""Estimates the PostgreSQL connections that a project's busy processes need. Pure functions."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coordination.queues.client.consumer_options import ConsumerOptions, Pool
from coordination.workers.supervisor.roles import (
    CONCURRENCY,
    QUEUE_SUFFIXES,
    ProjectFacts,
    Role,
    needed_roles,
)

LOOPS_ON_COORDINATOR: Final = {Role.SWEEP: 3, Role.OBSERVE: 5, Role.FLUSH: 2}
LOOPS_ELSEWHERE: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseUse:
    """What a project uses one database for."""

    has_models: bool
    """Whether handlers, tasks and requests query it through Django."""
    has_store: bool
    is_coordinator: bool
    is_transient: bool = False
    """Whether the background loops only visit it, with connections that others account for."""

    @property
    def per_process(self) -> int:
        """Concord's own connections: one for calls, and with a store one for notifications."""
        return 2 if self.has_store else int(self.is_coordinator)

    def of_process(self, threads: int) -> int:
        """Return the connections of a process in which `threads` run the project's code."""
        return self.per_process + (threads if self.has_models else 0)


def of_roles(
    facts: ProjectFacts, consumers: Sequence[ConsumerOptions], use: DatabaseUse
) -> dict[str, int]:
    """Return the connections of each role of one `concord run` without options."""
    needs: dict[str, int] = {}
    for role in needed_roles(facts):
        if role is Role.CONSUME:
            needs[role] = sum(_of_consumer(options, use) for options in consumers)
        elif role is Role.TASKS:
            threads = [CONCURRENCY[role] * len(queues) for queues in facts.task_queues.values()]
            needs[role] = sum(use.of_process(count) for count in threads if count)
        elif role in QUEUE_SUFFIXES:
            needs[role] = _of_children(facts.worker_concurrency or CONCURRENCY[role], use)
        elif not use.is_transient:
            needs[role] = LOOPS_ON_COORDINATOR[role] if use.is_coordinator else LOOPS_ELSEWHERE
    return needs


def _of_consumer(options: ConsumerOptions, use: DatabaseUse) -> int:
    if options.pool is Pool.PROCESSES:
        return _of_children(options.concurrency, use)
    return use.of_process(options.concurrency)


def _of_children(children: int, use: DatabaseUse) -> int:
    return use.per_process + children * use.of_process(1)
