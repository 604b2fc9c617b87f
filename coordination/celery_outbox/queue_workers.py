"""Records which workers serve which Celery queue, in the database of `TRANSACTIONS["USING"]`."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass
from typing import Final

from coordination import conf
from coordination.celery_outbox.core.derived_ids import derive
from coordination.celery_outbox.core.loss_rules import HOLD_US, LEASE_US, QueueWorker
from coordination.celery_outbox.portable_sql import PortableSql

_UPDATE: Final = """
UPDATE concord_celery_worker
SET seen_us = {now} - %(ago_us)s, prefetch = %(prefetch)s, is_receiving = %(is_receiving)s
WHERE id {among} AND {unflushed}"""
_INSERT: Final = """
{insert} concord_celery_worker
    (id, node, worker, queue, broker, since_us, seen_us, prefetch, claims, is_receiving)
VALUES (%(id)s, %(node)s, %(worker)s, %(queue)s, %(broker)s, {now} - %(ago_us)s - %(up_us)s,
    {now} - %(ago_us)s, %(prefetch)s, %(claims)s, %(is_receiving)s) {unless_present}"""
_READ: Final = """
SELECT queue, broker, id, since_us, seen_us, prefetch, claims, is_receiving, worker
FROM concord_celery_worker WHERE node = %(node)s"""
_SILENCE: Final = """
SELECT {now} - max(seen_us) FROM concord_celery_worker
WHERE node = %(node)s AND worker = %(worker)s"""
_FALLEN_SILENT: Final = f"""
SELECT worker, max(seen_us) FROM concord_celery_worker WHERE node = %(node)s AND claims
GROUP BY worker
HAVING max(seen_us) BETWEEN {{now}} - {HOLD_US + LEASE_US} AND {{now}} - {LEASE_US}"""
_PRUNE: Final = "DELETE FROM concord_celery_worker WHERE id {among}"
_BATCH: Final = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerSighting:
    """A worker's state at one moment. See `QueueWorker`."""

    worker: str
    up_us: int
    ago_us: int = 0
    prefetch: int = 0
    claims: bool = True
    is_receiving: bool
    broker: str = ""


def own_database(*, is_urgent: bool = False) -> PortableSql:
    """Return the database that has the records of workers and of the broker."""
    return PortableSql(conf.current().transactions.using, is_urgent=is_urgent)


def record(
    sighting: WorkerSighting, queues: Iterable[str], *, sql: PortableSql | None = None
) -> None:
    """Note that a worker has served these queues."""
    sql, params = sql or own_database(is_urgent=True), asdict(sighting)
    seed = f"{conf.current().node} {sighting.worker} {sighting.claims}"
    by_id = {derive(seed, queue): queue for queue in queues}
    if by_id and sql.change(_UPDATE, among=list(by_id), **params) < len(by_id):
        for id_, queue in by_id.items():
            sql.change(_INSERT, id=id_, queue=queue[:255], **params)


def read(*, other_brokers: Collection[str] = ()) -> tuple[dict[str, list[QueueWorker]], int]:
    """Return the present and former workers of each queue, and the database's time."""
    sql, workers = own_database(), defaultdict(list)
    now_us = int(sql.value("SELECT {now}"))
    found = [
        (queue, QueueWorker(*row))
        for queue, broker, *row in sql.rows(_READ)
        if broker not in other_brokers
    ]
    alive_us: dict[str, int] = defaultdict(int)
    for _, worker in found:
        alive_us[worker.name] = max(alive_us[worker.name], worker.seen_us)
    for queue, worker in found:
        workers[queue].append(worker._replace(alive_us=alive_us[worker.name]))
    return workers, now_us


def silence_us(worker: str) -> int:
    """Return for how long a worker has been silent, or 0 if it is unknown."""
    return int(own_database().value(_SILENCE, worker=worker) or 0)


def fallen_silent() -> set[tuple[str, int]]:
    """Return the name and the last sighting of each silent worker that may still hold rows."""
    return {(worker, int(seen_us)) for worker, seen_us in own_database().rows(_FALLEN_SILENT)}


def holder_token(worker: str) -> str:
    """Return the `owner` of the rows whose messages wait in a worker."""
    return derive(worker, "holder")


def prune(ids: list[str]) -> None:
    """Delete a batch of these records."""
    if ids:
        own_database().change(_PRUNE, among=ids[:_BATCH])
