"""Reads what the Celery outbox protects at this moment, for `concord doctor` and `concord run`."""

import re
import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.base.celery_api import application
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import (
    LEASE_US,
    WORKER_RETENTION_US,
    QueueWorker,
    RecordKind,
)
from coordination.celery_outbox.operator import sweeper_presence
from coordination.celery_outbox.sweeper import broker_records, surroundings
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import markers as celery_markers
from coordination.connections.celery.broker import Broker
from coordination.connections.celery.markers import BrokerMarker
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.workers.supervisor.roles import all_queues

BROKER_TIMEOUT_S: Final = 3.0
NAMES_MAX: Final = 5
POLL_S: Final = 2.0
WORKERS_START_S: Final = 60.0
"""For how long a new sweeper reports the queues, whose workers may have been started with it."""
WITHOUT_EVIDENCE: Final = (
    "Up to 100 messages that vanish from a queue are therefore sent again once, which also undoes "
    "a small purge behind Celery's back. More are held for an operator."
)

_READ_WATCH: Final = """
SELECT {now} - seen_us, server_id, same_as FROM concord_celery_broker WHERE node = %(key)s"""
_TOKEN: Final = re.compile(r"(?<=\d):[0-9a-f]{8}$")
"""The random end of a worker's name, after its host name and process id."""
_OF_ONE_WORKER: Final = re.compile(r"\.([0-9a-f]{8}-[0-9a-f-]{27}|dq2)$")
"""The end of a broadcast's or `worker_direct`'s queue, whose name changes with the worker."""


class Protection(StrEnum):
    """What the evidence says of the broker, or of one queue."""

    PROTECTED = "protected"
    UNPROTECTED = "unprotected"
    """A process is missing."""
    LIMITED = "limited"
    """The site's setup gives less, which may be intended."""
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class CoverageFact:
    """One statement for an operator. Further lines of `text` explain the first."""

    protection: Protection
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxCoverage:
    """Whether a loss of the broker's data would be noticed, and which queues have a worker."""

    broker: CoverageFact
    queues: Sequence[CoverageFact]


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerWatch:
    """A sweeper's record of a broker."""

    ago_us: int
    server_id: str
    """Empty until a sweeper has marked the broker."""


def read(*, within_us: int = LEASE_US) -> OutboxCoverage:
    """Read the broker and the records. A sweeper counts if it has checked within this time."""
    app = surroundings.projects_app()
    if not application.has_broker():
        text = "no broker is watched, because CELERY_BROKER_URL is not set"
        return OutboxCoverage(broker=CoverageFact(Protection.LIMITED, text), queues=[])
    if application.has_malformed_broker_url(app):  # whose parser's error could show the password
        return unknown("CELERY_BROKER_URL is malformed")
    try:
        workers, now_us = queue_workers.read(other_brokers=broker_records.addresses(app).others)
        watch = _read_watch(celery_addresses.of_app(app))
    except (CoordinationError, *DATABASE_ERRORS):
        return unknown("Concord's tables cannot be read")
    declared = _declared_queues(app)
    of_site = {queue: workers[queue] for queue in workers.keys() - _own_queues()}
    of_site |= {queue: workers.get(queue, []) for queue in declared}
    return OutboxCoverage(
        broker=read_broker(app, watch, within_us=within_us),
        queues=describe_queues(of_site, declared=declared, now_us=now_us),
    )


def read_broker(app: Any, watch: BrokerWatch | None, *, within_us: int = LEASE_US) -> CoverageFact:
    """Look at the broker's marker, and compare it with a sweeper's record."""
    template = app.connection_for_write()
    if template.get_transport_cls().driver_type not in ("redis", "amqp"):
        return _hidden(f"The transport {template.transport_cls!r} is neither Redis nor RabbitMQ.")
    name = celery_markers.name_for(conf.current().node)
    inspect = partial(celery_markers.inspect, name=name)
    try:
        with closing(Broker(template)) as broker:
            marker = broker.read(inspect, timeout_s=BROKER_TIMEOUT_S)
    except CoordinationError:
        return _unknown_broker("the broker cannot be read")
    return describe_broker(marker, watch, marker_name=name, within_us=within_us)


def unknown(reason: str) -> OutboxCoverage:
    """Return the result for evidence that cannot be read."""
    queues = CoverageFact(Protection.UNKNOWN, f"the queues' workers are unknown: {reason}")
    return OutboxCoverage(broker=_unknown_broker(reason), queues=[queues])


def report_start(stop: threading.Event) -> None:
    """Print the coverage once this sweeper has checked the broker, and as workers then arrive."""
    started_at = clock.monotonic()
    printed: list[str] = []
    while not stop.wait(POLL_S):
        up_s = clock.monotonic() - started_at
        # The last check of the previous sweeper says nothing of this one.
        within_us = min(LEASE_US, round(up_s * 1_000_000))
        coverage = read(within_us=within_us)
        is_ready = coverage.broker.protection in (Protection.PROTECTED, Protection.LIMITED)
        is_late = up_s > WORKERS_START_S
        if not is_ready and not is_late:
            continue
        lines = [" ".join(fact.text.splitlines()) for fact in (coverage.broker, *coverage.queues)]
        for line in lines:
            if line not in printed:
                print(f"Celery outbox: {line}", flush=True)
        printed = lines
        are_covered = all(fact.protection is Protection.PROTECTED for fact in coverage.queues)
        if is_ready and (are_covered or is_late):
            return


def describe_broker(
    marker: BrokerMarker | None, watch: BrokerWatch | None, *, marker_name: str, within_us: int
) -> CoverageFact:
    """Decide whether a loss of the data of Redis or RabbitMQ would be noticed now."""
    if marker is None:
        return _hidden(f"RabbitMQ's user may not create the queue {marker_name}.")
    if marker.evictions is None:
        return _hidden("Redis refuses INFO, or leaves out maxmemory_policy.")
    if watch is None or not watch.server_id:
        return _unnoticed("no sweeper with CELERY_OUTBOX has marked this broker")
    if watch.ago_us > within_us:
        return _unnoticed("no sweeper with CELERY_OUTBOX is watching this broker")
    if not marker.is_present or marker.server_id not in ("", watch.server_id):
        return _unnoticed("the sweeper has yet to mark this broker again")
    text = "a loss of the broker's data would be noticed now: a sweeper has recently marked it"
    return CoverageFact(Protection.PROTECTED, text)


def describe_queues(
    workers: Mapping[str, Sequence[QueueWorker]], *, declared: Collection[str], now_us: int
) -> list[CoverageFact]:
    """Return a fact for each queue that is declared, or has had a worker in the last day."""
    recent = {
        queue: [each for each in of_queue if each.seen_us >= now_us - WORKER_RETENTION_US]
        for queue, of_queue in sorted(workers.items())
        if not _OF_ONE_WORKER.search(queue)
    }
    covering = {queue: _covering_workers(recent[queue], now_us) for queue in recent}
    facts = []
    for queue, of_queue in recent.items():
        label = f"the queue {_listed([queue])}"
        has_stranger = loss_rules.unclaimed_until_us(of_queue) > now_us
        if has_stranger:
            others = f" as well as {_listed(covering[queue])}" if covering[queue] else ""
            text = f"{label} is not covered: it has a worker that records no runs{others}"
            facts.append(CoverageFact(Protection.UNPROTECTED, text))
        elif covering[queue]:
            text = f"{label} is covered by {_listed(covering[queue])}"
            facts.append(CoverageFact(Protection.PROTECTED, text))
        elif of_queue or queue in declared:
            text = f"{label} is not covered: no worker with Concord consumes it"
            # A queue that none of the site's workers reads may be unused, or another service's.
            may_be_intended = any(covering.values()) and not any(each.claims for each in of_queue)
            protection = Protection.LIMITED if may_be_intended else Protection.UNPROTECTED
            facts.append(CoverageFact(protection, text))
    return facts


def _covering_workers(workers: Sequence[QueueWorker], now_us: int) -> list[str]:
    alive = (each for each in workers if loss_rules.has_worker([each], now_us=now_us))
    return sorted({_TOKEN.sub("", each.name) for each in alive if each.kind is RecordKind.WORKER})


def _listed(names: Sequence[str]) -> str:
    """Return names from Celery for a terminal. Every name of a queue or worker passes here."""
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(map(repr, names[:NAMES_MAX])) + more


def _read_watch(address: str) -> BrokerWatch | None:
    """Return the latest record of this address, or of another that leads to the same broker."""
    sql, node = queue_workers.own_database(), conf.current().node
    rows = sql.rows(_READ_WATCH, key=f"{node}@{address}")
    if rows and (same_as := rows[0][2]):
        rows = [*rows, *sql.rows(_READ_WATCH, key=f"{node}@{same_as}")]
    watches = (BrokerWatch(ago_us=int(ago_us), server_id=server) for ago_us, server, _ in rows)
    return min(watches, key=lambda watch: watch.ago_us, default=None)


def _declared_queues(app: Any) -> set[str]:
    """Return the queues that Celery's settings name. The site's tasks need not be imported."""
    named = {*app.amqp.queues, *_routed_queues(app.conf.task_routes)}
    return (named - _own_queues()) | {app.conf.task_default_queue}


def _routed_queues(routes: object) -> Iterator[str]:
    """Yield the queues that a value of `task_routes` names, without calling its functions."""
    if isinstance(routes, list | tuple):
        for router in routes:
            is_pairs = isinstance(router, list | tuple)
            yield from _routed_queues(dict(router) if is_pairs else router)
    elif isinstance(routes, Mapping):
        for route in routes.values():
            queue = route.get("queue") if isinstance(route, Mapping) else route
            if isinstance(name := getattr(queue, "name", queue), str):
                yield name


def _own_queues() -> set[str]:
    """Return the queues under which Concord's own roles are recorded, also without a process."""
    return {"", sweeper_presence.QUEUE, *all_queues(conf.current().node)}


def _hidden(cause: str) -> CoverageFact:
    lines = ["the broker can lose messages without a sign.", cause, WITHOUT_EVIDENCE]
    return CoverageFact(Protection.LIMITED, "\n".join(lines))


def _unnoticed(cause: str) -> CoverageFact:
    text = f"a loss of the broker's data would not be noticed now: {cause}"
    return CoverageFact(Protection.UNPROTECTED, text)


def _unknown_broker(reason: str) -> CoverageFact:
    text = f"unknown whether a loss of the broker's data would be noticed: {reason}"
    return CoverageFact(Protection.UNKNOWN, text)
