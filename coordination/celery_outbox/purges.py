"""Records when Celery has purged a queue. The sweeper discards the messages that vanish with it.

A purge does not reach what a worker has taken, so it changes no message's row.
"""

from collections.abc import Collection, Iterable
from typing import Final

from coordination import conf
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core.derived_ids import derive
from coordination.runtime import clock

_INSERT: Final = """
{insert} concord_celery_purge (id, node, broker, queue, purged_us)
VALUES (%(id)s, %(node)s, %(broker)s, %(queue)s, 0) {unless_present}"""
_UPDATE: Final = """
UPDATE concord_celery_purge SET purged_us = {greatest}(purged_us, {now} - %(ago_us)s)
WHERE id {among}"""
_READ: Final = """
SELECT queue, max(purged_us) FROM concord_celery_purge
WHERE node = %(node)s AND broker {among} GROUP BY queue"""
_LATEST: Final = "SELECT max(purged_us) FROM concord_celery_purge WHERE node = %(node)s"


def record(queues: Iterable[str], *, broker: str, purged_at: float) -> None:
    """Note that these queues were purged at a monotonic time. Raises `DATABASE_ERRORS`."""
    sql = queue_workers.own_database()
    by_id = {derive(f"{conf.current().node} {broker}", queue): queue for queue in queues}
    for id_, queue in by_id.items():
        sql.change(_INSERT, id=id_, broker=broker, queue=queue[:255])
    ago_us = round((clock.monotonic() - purged_at) * 1_000_000)
    sql.change(_UPDATE, among=list(by_id), ago_us=ago_us)


def read(brokers: Collection[str]) -> dict[str, int]:
    """Return when each queue was last purged at one of these addresses."""
    return dict(queue_workers.own_database().rows(_READ, among=list(brokers)))


def latest_us() -> int:
    """Return when any queue was last purged, or 0."""
    return int(queue_workers.own_database(is_urgent=True).value(_LATEST) or 0)
