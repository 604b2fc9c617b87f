"""Announces this node to the stores that it uses, and finds the other nodes that use them."""

import logging
import re
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from django.db import connections

from coordination import conf, registry
from coordination.base.observer.polling_loop import OUTAGE_ERRORS
from coordination.base.observer.storage import reading
from coordination.connections.django_db import database
from coordination.kernel.names import NODE_PATTERN
from coordination.kernel.settings.values import REDIS
from coordination.runtime import clock
from coordination.security.project_identity import ProjectIdentity, own_identity
from coordination.workers.heartbeats.node_lists import TTL_MS, node_list

logger = logging.getLogger(__name__)

INTERVAL_S: Final = 300.0
SCAN_S: Final = 1.0
"""How long to search a large Redis database for heartbeats."""
RECENT_EVENTS: Final = 2_000
_HEARTBEATS: Final = re.compile(rf"concord:\{{({NODE_PATTERN.pattern})\}}:workers".encode())


def announce_until(stop: threading.Event, aliases: Iterable[str]) -> None:
    """Start a thread that renews this node's entry in these stores until `stop` is set."""
    # The project's own database shows its nodes in its events, and so needs no further connection.
    own_database = conf.current().transactions.using
    shared = [alias for alias in aliases if registry.settings_of(alias).using != own_database]

    def run() -> None:
        while not stop.is_set():
            for alias in shared:
                announce(alias)
            connections.close_all()
            stop.wait(INTERVAL_S)

    if shared:
        threading.Thread(target=run, name="concord-announcer", daemon=True).start()


def announce(alias: str) -> None:
    """Record in a store that this node uses it."""
    try:
        node_list(alias).add(own_identity().text(), clock.time_ms())
    except Exception as error:  # noqa: BLE001 - health reports a store that fails
        logger.info("Could not announce this node to store %r: %s", alias, error)


def neighbours_of(alias: str) -> list[ProjectIdentity]:
    """Return the other nodes that have used a store lately. Raises the errors of its client.

    Web processes do not announce themselves. Heartbeats and events give the
    names of their nodes, but not their databases.
    """
    own, since_ms = own_identity(), clock.time_ms() - TTL_MS
    entries = node_list(alias).read()
    found = {ProjectIdentity.read(entry) for entry, at_ms in entries.items() if at_ms > since_ms}
    names = {*nodes_with_heartbeats(alias), *_nodes_with_events(alias, since_ms)}
    found.update(map(ProjectIdentity, names - {own.node, *(each.node for each in found)}))
    return sorted(each for each in found if each.node != own.node or not each.shares_database(own))


def nodes_with_heartbeats(alias: str) -> Iterator[str]:
    """Yield the nodes that have heartbeats in a Redis store, as far as `SCAN_S` finds them."""
    if registry.technology_of(registry.settings_of(alias)) == REDIS:
        until = clock.monotonic() + SCAN_S
        for page in registry.redis_store(alias).keys("concord:{*}:workers", empty_pages=True):
            yield from (match[1].decode() for match in map(_HEARTBEATS.fullmatch, page) if match)
            if clock.monotonic() > until:
                return


def _nodes_with_events(alias: str, since_ms: int) -> Iterator[str]:
    using = conf.current().transactions.using
    with suppress(*OUTAGE_ERRORS):  # also raised on SQLite, where no observer runs
        ((newest,),) = database.rows(using, reading.NEWEST_SEQ)
        for event in reading.read_events(using, newest - RECENT_EVENTS, newest, *reading.BATCHED):
            is_recent = event.at_us > since_ms * 1000 and event.name.startswith(f"{alias} ")
            if is_recent and NODE_PATTERN.fullmatch(event.node):
                yield event.node
