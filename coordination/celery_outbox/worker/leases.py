"""Records what a worker has: its queues, its running tasks and the messages that wait in it."""

import os
import secrets
from collections import defaultdict, deque
from collections.abc import Collection
from dataclasses import replace
from datetime import datetime
from itertools import islice
from typing import Any, Final

from coordination import conf
from coordination.base.portable_sql import UnpooledSql
from coordination.celery_outbox import purges, queue_workers
from coordination.celery_outbox.core.loss_rules import HOLD_US, HOSTNAME_MAX, LEASE_US
from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.worker import requests
from coordination.celery_outbox.worker.busy_time import BusyTime
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import requests as celery_requests
from coordination.runtime import clock

PREFETCH_MAX: Final = 2**31 - 1
RECENT_MAX: Final = 10_000
POLL_DELAY_S: Final = 2.0
"""A reply to a BRPOP that is this late may have been lost, with a message."""
BLOCKED_SHARE: Final = 0.5
"""A consumer that waits for its pool for more of its time may not have read all its messages."""
ADDRESS_SAMPLE: Final = 20
_NO_QUEUE: Final = ""
"""Shows that a worker is alive while it consumes from no queue."""


class WorkerLeases:
    """One worker's leases. Each database's recorder renews those of its own rows."""

    def __init__(self, hostname: str) -> None:
        self.name = f"{hostname[:HOSTNAME_MAX]}:{os.getpid()}:{secrets.token_hex(4)}"
        self.consumer: Any = None
        """None until the worker has connected to its broker."""
        self.is_stopping = False
        self.blocked_time = BusyTime()
        """The time in which the consumer waits for its pool."""
        self.addresses: set[str] = set()
        """The addresses that are known to lead to this worker's broker."""
        self._started_at = clock.monotonic()
        self._revoked: dict[str, set[str]] = defaultdict(set)
        """The revocations that each database knows of."""
        self._held: dict[str, set[str]] = defaultdict(set)
        """The rows of the messages that were waiting at the last renewal."""
        self._received: dict[str, deque[str]] = defaultdict(lambda: deque(maxlen=RECENT_MAX))
        self._countdowns: dict[str, dict[str, float]] = defaultdict(dict)
        """The ETA of each message that is not due yet. Its row needs no lease until then."""
        self._purge_us = 0
        self._seen_purge_us: dict[str, int] = defaultdict(int)
        self._queues: list[str] = []
        self._all_queues: set[str] = set()
        self._restarts = 0
        self._last_sighting: WorkerSighting | None = None
        self._is_announced = False
        self._has_outage = False

    def note_received(self, row: RowHeader, *, eta: datetime | None = None) -> None:
        """Note that this worker has received a message."""
        self._received[row.using].append(row.id)
        if eta is not None:
            self._countdowns[row.using][row.id] = eta.timestamp()

    def note_outage(self) -> None:
        """Have the next announcement say that messages have had to wait for a database."""
        self._has_outage = True

    def note_unrecorded(self) -> None:
        """Withdraw that evidence, because such messages now run without a claim."""
        self._has_outage = False

    def renew(self, using: str, claimed: Collection[str]) -> None:
        """Renew the leases in a database, where this worker has claimed these rows."""
        if self.consumer is None:
            return
        rows = ClaimedMessages(using, is_urgent=True)
        running = self.running(using, claimed)
        rows.renew(sorted(running), worker=self.name)
        if using == conf.current().transactions.using:
            self._announce()
            self._purge_us = purges.latest_us()
        self._hold_waiting(rows, using, running)
        self._outlast_purge(rows, using)
        revoked = celery_compat.revoked_ids()
        rows.revoke(sorted(revoked - self._revoked[using]))
        self._revoked[using] = revoked

    def renew_in_stall(self, using: str, claimed: Collection[str]) -> None:
        """Renew from a native thread, while a task keeps gevent's loop from running."""
        sql = UnpooledSql(using)
        ClaimedMessages(using, sql=sql).renew(
            sorted(self.running(using, claimed)), worker=self.name
        )
        if using == conf.current().transactions.using and self._last_sighting is not None:
            blocked = replace(self._last_sighting, is_receiving=False)
            queue_workers.record(blocked, self.queues(), sql=sql)

    def running(self, using: str, claimed: Collection[str]) -> set[str]:
        """Return the claimed rows, and those of running tasks that have claimed by themselves."""
        return {*claimed, *_unclaimed_rows(celery_compat.active_requests(), using)}

    def queues(self) -> list[str]:
        """Return the names of this worker's queues, or its last ones if it is disconnected."""
        is_connected = self.consumer.task_consumer is not None
        if is_connected and not celery_compat.is_shutting_down():
            self._queues = celery_compat.consumed_queues(self.consumer)
            self._all_queues.update(self._queues)
        return self._queues

    def served(self) -> list[str]:
        """Return the names of all queues from which this worker has consumed, also paused ones."""
        return sorted({*self.queues(), *self._all_queues})

    def up_us(self) -> int:
        """Return for how long this worker has run."""
        return round((clock.monotonic() - self._started_at) * 1_000_000)

    def _hold_waiting(self, rows: ClaimedMessages, using: str, running: set[str]) -> None:
        received = self._received[using]
        recent = {received.popleft() for _ in range(len(received))}
        waiting = _unclaimed_rows(celery_compat.held_requests(self.consumer), using) - running
        if recent:
            self.addresses |= rows.brokers(list(islice(recent, ADDRESS_SAMPLE)))
        if self.is_stopping:
            waiting = set()
            rows.see(sorted(recent))
        elif celery_compat.is_shutting_down():
            # Celery then forgets its prefetched messages long before it returns them.
            waiting |= (self._held[using] | recent) - running
        # The sweeper ends a long hold when this worker's announcements stop, so it needs those.
        is_announced = self._is_announced and bool(conf.current().celery_outbox)
        holder = queue_workers.holder_token(self.name)
        self._held[using] |= waiting
        rows.hold(sorted(waiting), holder=holder, hold_us=HOLD_US if is_announced else LEASE_US)
        rows.end_holds(sorted(self._held[using] - waiting - running), holder=holder)
        self._held[using] = waiting

    def _outlast_purge(self, rows: ClaimedMessages, using: str) -> None:
        """Show that a purge has missed this worker's messages, so that they survive its death."""
        countdowns, purge_us = self._countdowns[using], self._purge_us
        if purge_us != self._seen_purge_us[using]:
            rows.see(sorted({*self._held[using], *countdowns.copy()}))
            self._seen_purge_us[using] = purge_us
        now_s = clock.time_ms() / 1000
        for id_, eta_s in countdowns.copy().items():
            if eta_s < now_s:
                del countdowns[id_]

    def _announce(self) -> None:
        consumer, queues = self.consumer, self.queues()
        is_blocked = self.blocked_time.take_share() > BLOCKED_SHARE
        is_blocked &= celery_requests.is_fed_by_blocking_calls(consumer)
        is_leaving = self.is_stopping or celery_compat.is_shutting_down()
        prefetch = celery_compat.prefetch_count(consumer) or PREFETCH_MAX
        sighting = WorkerSighting(
            worker=self.name,
            up_us=self.up_us(),
            prefetch=0 if self.is_stopping else min(prefetch, PREFETCH_MAX),
            is_receiving=not is_blocked and not is_leaving,
            broker=celery_addresses.of_app(consumer.app),
        )
        restarts, last = consumer.restart_count, self._last_sighting
        if last is not None and restarts != self._restarts:
            broken = WorkerSighting.of_lost_connection(last, number=restarts)
            queue_workers.record(broken, self._all_queues)
        if not is_blocked and celery_compat.poll_delay_s(consumer) > POLL_DELAY_S:
            # kombu replaces a silent connection without telling Celery.
            queue_workers.record(WorkerSighting.of_late_poll(sighting), queues)
        if self._has_outage:
            queue_workers.record(WorkerSighting.of_outage(self.name), self.served())
            self._has_outage = False
        self._restarts = restarts
        self._last_sighting = sighting
        announced = self.served() if self.is_stopping else queues
        queue_workers.record(sighting, announced or [_NO_QUEUE])
        self.addresses.add(sighting.broker)
        self._is_announced = True


def _unclaimed_rows(listed: Collection[Any], using: str) -> set[str]:
    """Return the row ids of the requests that the gate has not passed to the pool."""
    headers = (request.request_dict for request in listed)
    rows = (requests.row_of(each) for each in headers if requests.GRANT_KEY not in each)
    return {row.id for row in rows if row is not None and row.using == using}
