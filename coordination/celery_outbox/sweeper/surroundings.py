"""Reads what the sweeper must know of the broker and its workers, and keeps it on record."""

import logging
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from celery import current_app

from coordination.base.celery_api import application
from coordination.celery_outbox import purges, queue_workers
from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import QueueWorker, RecordKind
from coordination.celery_outbox.core.vanishing import BrokerEvidence
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.sweeper import broker_records, sweep_states
from coordination.celery_outbox.sweeper.broker_records import BrokerAddresses
from coordination.celery_outbox.sweeper.repository import DueMessages, has_outbox
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import consumers as celery_consumers
from coordination.connections.celery import queues as celery_queues
from coordination.connections.celery.broker import TIMEOUT_S, broker_of
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.introspection import writable_aliases
from coordination.exceptions import CoordinationError
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import ProcessKind

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Surroundings:
    """The broker and its workers at one check."""

    depths: Mapping[str, int]
    """It lacks the queues that cannot be read now, which may still have all their messages."""
    workers: Mapping[str, list[QueueWorker]]
    now_us: int
    broker: BrokerEvidence
    purges_us: Mapping[str, int]
    empty_us: Mapping[str, int] = field(default_factory=dict)
    """When each queue was last seen empty, by the clock of the database that is checked."""


def projects_app() -> Any:
    """Return the Celery app whose broker the project's callers use."""
    application.import_projects_app()
    return current_app


def addresses() -> BrokerAddresses:
    """Return which brokers this sweeper watches, and which other sweepers do."""
    return broker_records.addresses(projects_app())


def read(queues: Collection[str], brokers: BrokerAddresses) -> Surroundings:
    """Read the depths of these queues, and then whatever could explain them."""
    app, count = projects_app(), partial(celery_queues.count_readable, names=list(queues))
    depths = broker_of(app, reading=True).read(count, timeout_s=TIMEOUT_S)
    broker = broker_records.check_for_loss(app)
    _copy_heartbeats()
    workers, now_us = queue_workers.read(other_brokers=brokers.others)
    return Surroundings(
        depths=depths,
        workers=workers,
        now_us=now_us,
        broker=broker,
        purges_us=purges.read(brokers.own),
    )


def find_stranger(queue: str, workers: Sequence[QueueWorker], *, now_us: int) -> QueueWorker | None:
    """Record and return a worker without Concord, if one says that it consumes from a queue."""
    app = projects_app()
    ask = partial(celery_consumers.hostnames, app=app, queue=queue)
    try:
        hostnames = broker_of(app).write(ask)
    except CoordinationError as error:  # the broker may forbid remote control
        logger.info("Could not ask the workers of the Celery queue %r: %s", queue, error)
        return None
    if not loss_rules.has_stranger(workers, hostnames, now_us=now_us):
        return None
    queue_workers.record(WorkerSighting.of_stranger(celery_addresses.of_app(app)), [queue])
    return QueueWorker(
        id="",
        since_us=now_us,
        seen_us=now_us,
        prefetch=0,
        claims=False,
        is_receiving=True,
        kind=RecordKind.STRANGER,
    )


def watch() -> int:
    """Record what a later check could no longer see: heartbeats expire, and losses have no date."""
    _copy_heartbeats()
    workers, now_us = queue_workers.read()
    for of_queue in workers.values():
        queue_workers.prune(loss_rules.prunable(of_queue, now_us=now_us))
    _end_holds_of_silent_workers()
    app = projects_app()
    if application.has_broker():
        broker_records.check_for_loss(app)
        broker_records.learn_addresses(app)
    return 0


def _end_holds_of_silent_workers() -> None:
    silent = queue_workers.fallen_silent()
    for using in writable_aliases():
        done = sweep_states.of(using).without_holds
        done.intersection_update(silent)
        for worker, seen_us in silent - done:
            with suppress(*DATABASE_ERRORS):  # which the database's own job reports
                if has_outbox(using):
                    DueMessages(using).end_holds(queue_workers.holder_token(worker))
                done.add((worker, seen_us))


def _copy_heartbeats() -> None:
    """Record the workers that do not announce themselves: older, idle or without the setting."""
    if (store := get_heartbeat_store()) is None:
        return
    reports = store.read_reports()
    for last in (*reports.heartbeats, *reports.shutdowns):
        report = last.report
        if report.kind is not ProcessKind.WORKER or report.announces_queues:
            continue
        sighting = WorkerSighting(
            worker=last.name[:255],
            up_us=report.up_ms * 1000,
            ago_us=int(last.ago_ms * 1000),
            claims=report.claims_messages,
            is_receiving=last not in reports.shutdowns,
        )
        queue_workers.record(sighting, report.queues)
