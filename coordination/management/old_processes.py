"""Keeps `migrate` from changing the storage format under the processes of an older release."""

import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from django.core.management import CommandError
from django.db import connections

from coordination import conf, registry
from coordination.kernel.settings.values import REDIS
from coordination.kernel.storage_format import FORMAT
from coordination.runtime import clock
from coordination.workers.heartbeats.neighbours import nodes_with_heartbeats
from coordination.workers.heartbeats.stores.redis import RedisHeartbeatStore
from coordination.workers.heartbeats.types import SILENT_MS, ProcessStatus

POLL_S: Final = 0.25

_AGE_MS: Final = "extract(epoch FROM clock_timestamp() - {column}) * 1000"
_HEARTBEATS: Final = f"""
SELECT node, report, {_AGE_MS.format(column="sent_at")} FROM concord_heartbeat
WHERE NOT is_shutdown"""  # noqa: S608
# Without Redis, the releases before 0.4 send no heartbeats, but their observers renew a cursor.
_OBSERVERS: Final = f"""
SELECT epoch, {_AGE_MS.format(column="updated_at")} FROM concord_cursor
WHERE starts_with(name, 'observer:') AND seq = 0"""  # noqa: S608


class Sighting(NamedTuple):
    """The last heartbeat of a process of an older format."""

    process: str
    ago_ms: float


def require_none() -> None:
    """Raise CommandError if a process of an older format is running.

    A recent heartbeat may be the trace of a killed process, so wait for it to be renewed or expire.
    """
    nodes = _nodes_in_redis()
    started = clock.monotonic()
    while True:
        waited_ms = (clock.monotonic() - started) * 1000
        recent = [each for each in _sightings(nodes) if each.ago_ms <= SILENT_MS]
        if not recent:
            return
        # One more millisecond, because Redis reports whole ones.
        if waited_ms > 2 * SILENT_MS or any(each.ago_ms + 1 < waited_ms for each in recent):
            raise CommandError(_refusal(sorted({each.process for each in recent})))
        time.sleep(POLL_S)


def _refusal(processes: list[str]) -> str:
    listed = "".join(f"\n  {process}" for process in processes)
    return (
        f"Concord cannot change to storage format {FORMAT}, because these processes of an older "
        f"release have sent heartbeats:{listed}\n"
        "Nothing was migrated. Stop every process that uses Concord, also web processes, which "
        "send none. Then run migrate again. That is also enough if a listed process is dead: "
        f"migrate waits the {SILENT_MS // 1000} seconds for which its last heartbeat counts."
    )


def _nodes_in_redis() -> list[tuple[str, str]]:
    settings = conf.current()
    return [
        (store.alias, node)
        for store in settings.stores.values()
        if registry.technology_of(store) == REDIS
        for node in {settings.node, *nodes_with_heartbeats(store.alias)}
    ]


def _sightings(nodes_in_redis: list[tuple[str, str]]) -> Iterator[Sighting]:
    for alias, node in nodes_in_redis:
        for last in RedisHeartbeatStore(registry.redis_store(alias), node).read():
            yield from _if_older(node, last.report, last.ago_ms)
    connection = connections[conf.current().transactions.using]
    if connection.vendor != "postgresql":
        return
    tables = connection.introspection.table_names()
    with connection.cursor() as cursor:
        if "concord_heartbeat" in tables:
            cursor.execute(_HEARTBEATS)
            for node, report, ago_ms in cursor.fetchall():
                yield from _if_older(node, ProcessStatus.read(report), float(ago_ms))
        if "concord_cursor" in tables:
            cursor.execute(_OBSERVERS)
            for node, ago_ms in cursor.fetchall():
                yield Sighting(f"an observer of the node {node!r}", float(ago_ms))


def _if_older(node: str, report: ProcessStatus, ago_ms: float) -> Iterator[Sighting]:
    if report.storage_format < FORMAT:
        name = f"{report.kind} (pid {report.pid} on {report.host}) of the node {node!r}"
        yield Sighting(name, ago_ms)
