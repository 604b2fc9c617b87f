"""Finds the queues whose attempts keep failing."""

from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from typing import NamedTuple

from django.db import connections

from coordination import conf
from coordination.exceptions import CoordinationError
from coordination.health.causes import Cause, HealthStatus
from coordination.health.core.failure_rules import WorkFailure
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.health.rules.attempt_problems import problems_of
from coordination.health.rules.text_parts import is_task_queue, queue_name, store_alias
from coordination.kernel.settings.values import RABBITMQ
from coordination.queues.stores.backends import queue_store
from coordination.runtime import clock
from coordination.workers.heartbeats.attempt_reports import read_histories


class _MessageCounts(NamedTuple):
    held: int = 0
    dead: int = 0


class AttemptInspection(Inspection):
    """Reads the consumers' reports, and the statistics of only those queues that are failing."""

    causes = frozenset({Cause.QUEUE_FAILING})
    every_s = 8.0
    follows_servers = True
    rechecks_findings = False

    def _find(self) -> Iterator[RawProblem]:
        ongoing = {
            found.key
            for found in self.findings
            if isinstance(found, RawProblem) and found.status is not HealthStatus.OK
        }
        histories = read_histories(deadline_ms=DEADLINE_MS)
        names_in = cache(_queue_names)  # for this run only
        return problems_of(
            histories,
            ongoing,
            now_ms=clock.time_ms(),
            are_messages_gone=partial(_are_messages_gone, names_in=names_in),
            count_waiting=partial(_count_waiting, names_in=names_in),
        )


def _queue_names(alias: str) -> set[str]:
    return set(queue_store(alias).names())


def _are_messages_gone(key: str, failure: WorkFailure, names_in: Callable[[str], set[str]]) -> bool:
    """Return whether the failed messages have left the queue, for example through a purge."""
    counts = _count_messages(key, names_in)
    return counts is not None and not counts.held and not (failure.is_final and counts.dead)


def _count_waiting(key: str, messages: Sequence[str], names_in: Callable[[str], set[str]]) -> int:
    """Return how many of the messages with these ids can still be in the queue."""
    count = len(messages)
    if is_task_queue(key):
        try:
            from coordination.django_tasks.message_tasks import count_finished

            count -= count_finished(store_alias(key), messages)
        finally:
            connections.close_all()
    counts = _count_messages(key, names_in)
    return count if counts is None else min(count, counts.held)


def _count_messages(key: str, names_in: Callable[[str], set[str]]) -> _MessageCounts | None:
    """Return None if the queue's store cannot tell."""
    alias = store_alias(key)
    name = queue_name(key)
    settings = conf.current().stores.get(alias)
    if settings is None:
        return _MessageCounts()
    if settings.backend == RABBITMQ:  # it cannot always count the messages that wait for a retry
        return None
    try:
        if name not in names_in(alias):  # `declare` would create the queue again
            return _MessageCounts()
        store = queue_store(alias)
        stats = store.stats(store.declare(name, {}))
    except CoordinationError:  # the store's own check reports an outage
        return None
    finally:
        connections.close_all()
    return _MessageCounts(held=stats.held, dead=stats.dead or 0)
