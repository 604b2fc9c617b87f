"""Reads what the sweeper must know of the broker and its workers, and keeps it on record."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from celery import current_app

from coordination import conf
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import QueueWorker
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.sweeper.repository import DueMessages, has_outbox
from coordination.celery_support import application
from coordination.celery_support.backlog import count_messages
from coordination.connections import celery_markers
from coordination.connections.celery_broker import TIMEOUT_S, broker_of
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.introspection import writable_aliases
from coordination.workers.heartbeat_store import get_heartbeat_store
from coordination.workers.types import ProcessKind

_READ: Final = "SELECT server_id, loss_us FROM concord_celery_broker WHERE node = %(node)s"
_INSERT: Final = """
{insert} concord_celery_broker (node, server_id, loss_us) VALUES (%(node)s, %(server_id)s, 0)
{unless_present}"""
_NOTE_LOSS: Final = """
UPDATE concord_celery_broker SET server_id = %(server_id)s, loss_us = {now} WHERE node = %(node)s"""

_without_holds: Final[set[tuple[str, int]]] = set()
"""The silent workers whose holds this process has ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Surroundings:
    """The broker and its workers at one check."""

    depths: Mapping[str, int]
    workers: Mapping[str, list[QueueWorker]]
    now_us: int
    loss_us: int
    """The broker may have lost any message that was sent before this time."""


def projects_app() -> Any:
    """Return the Celery app whose broker the project's callers use."""
    application.import_projects_app()
    return current_app


def read(queues: Collection[str]) -> Surroundings:
    """Read the depths of these queues, and then whatever could explain them."""
    count = partial(count_messages, names=list(queues))
    depths = broker_of(projects_app(), reading=True).read(count, timeout_s=TIMEOUT_S)
    loss_us = _check_for_loss()
    _copy_heartbeats()
    workers, now_us = queue_workers.read()
    return Surroundings(depths=depths, workers=workers, now_us=now_us, loss_us=loss_us)


def watch() -> int:
    """Record what a later check could no longer see: heartbeats expire, and losses have no date."""
    _copy_heartbeats()
    workers, now_us = queue_workers.read()
    for of_queue in workers.values():
        queue_workers.prune(loss_rules.prunable(of_queue, now_us=now_us))
    _end_holds_of_silent_workers()
    projects_app()
    if application.has_broker():
        _check_for_loss()
    return 0


def _end_holds_of_silent_workers() -> None:
    silent = queue_workers.fallen_silent()
    _without_holds.intersection_update(silent)
    for worker in silent - _without_holds:
        failures = 0
        for using in writable_aliases():
            try:
                if has_outbox(using):
                    DueMessages(using).end_holds(queue_workers.holder_token(worker[0]))
            except DATABASE_ERRORS:  # which the database's own job reports
                failures += 1
        if not failures:
            _without_holds.add(worker)


def _check_for_loss() -> int:
    """Return when the broker was last seen to have lost data, or 0.

    A message in a queue of its own is the evidence. A purge leaves it, and a flush or a restart
    does not.
    """
    sql, broker = queue_workers.own_database(), broker_of(projects_app())
    name = f"concord.{conf.current().node}.marker"
    marker = broker.read(partial(celery_markers.inspect, name=name), timeout_s=TIMEOUT_S)
    if marker is None:
        return 0
    known = sql.rows(_READ)
    if known and marker.is_present and known[0][0] == marker.server_id:
        return int(known[0][1])
    if known:
        sql.change(_NOTE_LOSS, server_id=marker.server_id)
    if not marker.is_present:
        broker.read(partial(celery_markers.plant, name=name), timeout_s=TIMEOUT_S)
    sql.change(_INSERT, server_id=marker.server_id)
    return int(sql.rows(_READ)[0][1])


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
