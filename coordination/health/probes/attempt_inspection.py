"""Finds the queues whose attempts mostly fail."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache

from django.db import connections

from coordination import conf
from coordination.exceptions import CoordinationError
from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.health.rules.attempt_problems import failing_queue
from coordination.kernel.settings.values import RABBITMQ
from coordination.queues.core.attempt_history import AttemptHistory
from coordination.queues.core.failure_rules import QueueFailure, find_failure
from coordination.queues.stores.backends import queue_store
from coordination.runtime import clock
from coordination.workers.attempt_reports import read_histories


class AttemptInspection(Inspection):
    """Reads the consumers' reports, and the statistics of only those queues that are failing."""

    causes = frozenset({Cause.QUEUE_FAILING})
    every_s = 8.0
    follows_servers = True
    rechecks_findings = False

    def _find(self) -> Iterator[RawProblem]:
        ongoing = {found.subject for found in self.findings if isinstance(found, RawProblem)}
        histories = read_histories(deadline_ms=DEADLINE_MS)
        now_ms = clock.time_ms()
        by_queue: dict[str, list[AttemptHistory]] = defaultdict(list)
        for history in histories:
            by_queue[history.queue].append(history.shifted(now_ms))
        names_in = cache(_queue_names)  # for this run only
        for key, of_queue in by_queue.items():
            failure = find_failure(of_queue, now_ms=now_ms, is_ongoing=key in ongoing)
            if failure is None:
                continue
            if failure.is_dead_lettering or not _are_messages_gone(key, failure, names_in):
                yield failing_queue(key, failure)


def _queue_names(alias: str) -> set[str]:
    return set(queue_store(alias).names())


def _are_messages_gone(
    key: str, failure: QueueFailure, names_in: Callable[[str], set[str]]
) -> bool:
    """Return whether the failed messages have left the queue, for example through a purge."""
    alias, _, name = key.partition(" ")
    settings = conf.current().stores.get(alias)
    if settings is None:
        return True
    if settings.backend == RABBITMQ:  # it cannot always count the messages that wait for a retry
        return False
    try:
        if name not in names_in(alias):  # `declare` would create the queue again
            return True
        store = queue_store(alias)
        stats = store.stats(store.declare(name, {}))
    except CoordinationError:  # the store's own check reports an outage
        return False
    finally:
        connections.close_all()
    return not stats.held and not (failure.is_final and stats.dead)
