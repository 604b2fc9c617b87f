"""Records which workers serve which Celery queue, in the database of `TRANSACTIONS["USING"]`."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass, replace
from typing import Final, Self

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox.core.derived_ids import derive
from coordination.celery_outbox.core.loss_rules import HOLD_US, LEASE_US, QueueWorker, RecordKind

_UPDATE: Final = """
UPDATE concord_celery_worker
SET seen_us = {now} - %(ago_us)s, prefetch = %(prefetch)s, is_receiving = %(is_receiving)s
WHERE id {among} AND {unflushed}"""
_INSERT: Final = """
{insert} concord_celery_worker
    (id, node, kind, worker, queue, broker, since_us, seen_us, prefetch, claims, is_receiving)
VALUES (%(id)s, %(node)s, %(kind)s, %(worker)s, %(queue)s, %(broker)s,
    {now} - %(ago_us)s - %(up_us)s, {now} - %(ago_us)s, %(prefetch)s, %(claims)s, %(is_receiving)s)
{unless_present}"""
_READ: Final = """
SELECT queue, broker, kind, id, since_us, seen_us, prefetch, claims, is_receiving, worker
FROM concord_celery_worker WHERE node = %(node)s"""
_OF_WORKERS: Final = f"""
FROM concord_celery_worker WHERE node = %(node)s AND kind = '{RecordKind.WORKER}'"""
_SILENCE: Final = f"SELECT {{now}} - max(seen_us) {_OF_WORKERS} AND worker = %(worker)s"
_FALLEN_SILENT: Final = f"""
SELECT worker, max(seen_us) {_OF_WORKERS} AND claims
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
    kind: RecordKind = RecordKind.WORKER
    connection: int = 0
    """Tells a worker's lost connections apart, each of which accounts for its own messages."""

    @classmethod
    def of_lost_connection(cls, last: Self, *, number: int) -> Self:
        """Return the evidence that the connection of a worker's last sighting has broken."""
        return replace(last, kind=RecordKind.LOST_CONNECTION, connection=number, is_receiving=False)

    @classmethod
    def of_late_poll(cls, worker: Self) -> Self:
        """Return the evidence that a worker may have lost one message. It counts at once."""
        return replace(
            worker, kind=RecordKind.LATE_POLL, ago_us=LEASE_US, prefetch=1, is_receiving=False
        )

    @classmethod
    def of_outage(cls, worker: str, *, ago_us: int = 0) -> Self:
        """Return the evidence that messages have had to wait for a worker's database."""
        return cls(
            kind=RecordKind.OUTAGE, worker=worker, up_us=0, ago_us=ago_us, is_receiving=False
        )

    @classmethod
    def of_stranger(cls, broker: str) -> Self:
        """Return the evidence that a worker without Concord consumes from a broker."""
        kind = RecordKind.STRANGER
        return cls(kind=kind, worker="", up_us=0, claims=False, is_receiving=True, broker=broker)

    @classmethod
    def of_sweeper(cls) -> Self:
        """Return the evidence that a sweeper is running."""
        return cls(kind=RecordKind.SWEEPER, worker="", up_us=0, is_receiving=False)


def own_database(*, is_urgent: bool = False) -> PortableSql:
    """Return the database that has the records of workers and of the broker."""
    return PortableSql(conf.current().transactions.using, is_urgent=is_urgent)


def record(
    sighting: WorkerSighting, queues: Iterable[str], *, sql: PortableSql | None = None
) -> None:
    """Note that a worker has served these queues."""
    sql = sql or own_database(is_urgent=True)
    params = asdict(sighting) | {"kind": sighting.kind.value}
    seed = f"{conf.current().node} {sighting.worker} {sighting.claims}"
    if sighting.kind is not RecordKind.WORKER:
        seed += f" {sighting.kind} {sighting.connection}"
    by_id = {derive(seed, queue): queue for queue in queues}
    if by_id and sql.change(_UPDATE, among=list(by_id), **params) < len(by_id):
        for id_, queue in by_id.items():
            sql.change(_INSERT, id=id_, queue=queue[:255], **params)


def read(*, other_brokers: Collection[str] = ()) -> tuple[dict[str, list[QueueWorker]], int]:
    """Return the present and former workers of each queue, and the database's time."""
    sql, workers = own_database(), defaultdict(list)
    now_us = int(sql.value("SELECT {now}"))
    found = [
        (queue, QueueWorker(*row)._replace(kind=RecordKind(kind)))
        for queue, broker, kind, *row in sql.rows(_READ)
        if broker not in other_brokers
    ]
    alive_us: dict[tuple[RecordKind, str], int] = defaultdict(int)
    for _, worker in found:
        alive_us[_subject(worker)] = max(alive_us[_subject(worker)], worker.seen_us)
    for queue, worker in found:
        workers[queue].append(worker._replace(alive_us=alive_us[_subject(worker)]))
    return workers, now_us


def _subject(worker: QueueWorker) -> tuple[RecordKind, str]:
    """Return what a record shares with those of other queues that show it to be alive."""
    # A connection that is lost later must not revive the earlier ones.
    return worker.kind, worker.id if worker.kind is RecordKind.LOST_CONNECTION else worker.name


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
