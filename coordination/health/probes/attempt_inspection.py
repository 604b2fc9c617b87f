"""Finds the queues whose attempts mostly fail."""

from collections.abc import Callable, Iterator
from functools import cache, partial

from django.db import connections

from coordination import conf
from coordination.exceptions import CoordinationError
from coordination.health.causes import Cause
from coordination.health.core.failure_rules import WorkFailure
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.health.rules.attempt_problems import problems_of
from coordination.health.rules.text_parts import queue_name, store_alias
from coordination.kernel.settings.values import RABBITMQ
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
        ongoing = {found.key for found in self.findings if isinstance(found, RawProblem)}
        histories = read_histories(deadline_ms=DEADLINE_MS)
        are_gone = partial(_are_messages_gone, names_in=cache(_queue_names))  # for this run only
        return problems_of(histories, ongoing, now_ms=clock.time_ms(), are_messages_gone=are_gone)


def _queue_names(alias: str) -> set[str]:
    return set(queue_store(alias).names())


def _are_messages_gone(key: str, failure: WorkFailure, names_in: Callable[[str], set[str]]) -> bool:
    """Return whether the failed messages have left the queue, for example through a purge."""
    alias = store_alias(key)
    name = queue_name(key)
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
