"""Reads who consumes each queue. A caller uses a cached copy, and never waits for it."""

import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from coordination import conf, runtime
from coordination.base import portable_sql
from coordination.celery_outbox import relay, row_sql
from coordination.celery_outbox.core.second_copies import QueueConsumers
from coordination.celery_outbox.core.states import CeleryState
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.runtime import clock, testmode

logger = logging.getLogger(__name__)

REFRESH_S: Final = 30.0
MAX_AGE_S: Final = 300.0
"""For how long a copy is used if it cannot be refreshed, or the process sends rarely."""
_QUEUES_MAX: Final = 50
_WORKERS: Final = """
SELECT queue, claims, {now} - max(seen_us) FROM concord_celery_worker
WHERE node = %(node)s AND broker {among} AND queue <> '' GROUP BY queue, claims"""
_NEXT_HANDED_OVER: Final = f"""
SELECT queue FROM {row_sql.INDEXED_TABLE}
WHERE node = %(node)s AND {row_sql.has_state(CeleryState.HANDED_OVER)} AND queue > %(queue)s
ORDER BY queue LIMIT 1"""

ByQueue = Mapping[str, QueueConsumers]


def read(using: str, brokers: Collection[str]) -> ByQueue | None:
    """Return the consumers of the queues of which anything is known, or None after an error."""
    own = conf.current().transactions.using
    if not portable_sql.is_supported(own):
        return None
    found: dict[str, QueueConsumers] = defaultdict(QueueConsumers)
    try:
        for queue, claims, ago_us in relay.sql_for(own).rows(_WORKERS, among=list(brokers)):
            if claims:
                found[queue] = found[queue]._replace(claiming_ago_us=int(ago_us))
            else:
                found[queue] = found[queue]._replace(other_ago_us=int(ago_us))
        # One step in the index for each queue, where DISTINCT would read every row.
        sql, queue = relay.sql_for(using), ""
        for _ in range(_QUEUES_MAX):
            if not (queue := sql.value(_NEXT_HANDED_OVER, queue=queue)):
                break
            found[queue] = found[queue]._replace(has_handed_over=True)
    except DATABASE_ERRORS as error:
        logger.info("Could not read the workers of Celery's queues: %s", error)
        return None
    return dict(found)


class _Source(NamedTuple):
    using: str
    broker: str


class ConsumerCache:
    """This process's copies of `read`, which a background thread refreshes when they are used."""

    def __init__(self) -> None:
        self.clear()
        self._thread = runtime.BackgroundThread(
            "concord-celery-consumers", self._refresh, has_work=self._has_work, is_optional=True
        )
        runtime.register(after_fork=self._reset_after_fork)

    def clear(self) -> None:
        """Drop all copies."""
        self._copies: dict[_Source, tuple[float, ByQueue]] = {}
        self._reset_after_fork()

    def _reset_after_fork(self) -> None:
        self._refresh_at: dict[_Source, float] = {}
        self._wanted: list[_Source] = []

    def get(self, using: str, broker: str) -> ByQueue | None:
        """Return a recent copy, or None. An old or missing one is read for later calls."""
        runtime.check_fork()
        source, now = _Source(using, broker), clock.monotonic()
        if now >= self._refresh_at.get(source, 0.0):
            self._refresh_at[source] = now + REFRESH_S
            self._request(source)
        read_at, copy = self._copies.get(source, (now, None))
        return copy if now - read_at < MAX_AGE_S else None

    def _request(self, source: _Source) -> None:
        if testmode.active():  # where a thread could outlive the test's database
            self._read(source)
        else:
            self._wanted.append(source)
            self._thread.start()

    def _has_work(self) -> bool:
        return bool(self._wanted)

    def _refresh(self) -> None:
        if self._wanted:
            self._read(self._wanted.pop())

    def _read(self, source: _Source) -> None:
        if (copy := read(source.using, ["", source.broker])) is not None:
            self._copies[source] = (clock.monotonic(), copy)


cache: Final = ConsumerCache()
