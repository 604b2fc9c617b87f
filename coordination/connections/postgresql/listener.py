"""Receives PostgreSQL notifications (LISTEN/NOTIFY) for the callers that wait in this process.

Each process runs one listener thread per database, while a caller is waiting. A notification is
lost if the connection breaks, or behind a transaction pooler, so waiters also poll. The thread
wakes all waiters when it starts listening and when it is disconnected, because it may have missed a
notification. It also regularly sends itself a test notification (a probe) through another
connection, to find out whether notifications arrive at all.

While the server is nearly full, the thread gives its connection up unless a waiter depends on it.
"""

import logging
import math
import secrets
import threading
import weakref
from contextlib import suppress
from typing import Any

from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created

from coordination import runtime
from coordination.connections.django_db.errors import StatementError
from coordination.connections.postgresql.connection import (
    PostgreSQLConnection,
    PostgreSQLConnectionLost,
)
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.postgresql.pooler_detection import shares_its_session
from coordination.connections.postgresql.process_pool import pool_of
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.wakeup import WakeupRegistry

logger = logging.getLogger(__name__)

CONNECT_S = 5.0
PROBE_INTERVAL_S, PROBE_DEADLINE_S = 5.0, 2.0
"""Seconds between the listener's test notifications (probes), and the timeout of each probe.

Probes are needed because a connection can break without notice.
"""
PROBE_PAYLOAD = ""
"""The payload of the test notification that the listener sends itself to check delivery."""
RETRY_S, RETRY_S_MAX, UNSUPPORTED_RETRY_S = 0.1, 2.0, 30.0
"""Seconds to wait before reconnecting: at first, at most, and after ListenUnsupported.

That error means that the server responds, but its notifications do not arrive.
"""
POLL_S = 0.25
"""How often the thread checks whether it should stop."""
IDLE_S = 5.0
"""How long the listener thread keeps running after the last waiter has left."""
HEADROOM_CHECK_S = 0.2
HEADROOM_CHECK_S_MAX = 2.0
"""The first and the longest pause between checks whether the server is nearly full.

The thread checks for `IDLE_S` after a wakeup, because the woken threads are about to connect. The
pause doubles, because under steady work they have connected. Otherwise it checks with each probe.
"""
ESSENTIAL_S = 1.0
"""How long the connection stays open on such a server after a waiter has depended on it."""


NOTIFY = "SELECT pg_notify(%s, %s)"


class ListenUnsupported(Exception):
    """The server responds, but notifications do not arrive, probably because of a pooler."""


class HeadroomSchedule:
    """Decides when a listener checks whether the server is nearly full. Times are monotonic."""

    def __init__(self) -> None:
        self._woken_at = -math.inf
        self._due_at = -math.inf
        self._pause_s = HEADROOM_CHECK_S

    def record_wakeup(self, now: float) -> None:
        """Record that a waiter was woken. After a quiet time, check at once and often."""
        if now - self._woken_at >= IDLE_S:
            self._due_at = now
            self._pause_s = HEADROOM_CHECK_S
        self._woken_at = now

    def start_if_due(self, now: float, *, was_notified: bool) -> bool:
        """Return whether to check now, and if so, schedule the next check."""
        is_active = was_notified or now - self._woken_at < IDLE_S
        if not is_active or now < self._due_at:
            return False
        self._due_at = now + self._pause_s
        self._pause_s = min(self._pause_s * 2, HEADROOM_CHECK_S_MAX)
        return True


class PostgreSQLListener:
    """Listens in one database, on a channel whose name is unique to this process."""

    def __init__(self, using: str) -> None:
        """Connect nothing before `start`. Stores get the shared instance from `subscribe`."""
        self._pool = PostgreSQLPool(using, store=using)
        self.subscribers: list[weakref.ref[WakeupRegistry]] = []
        self.can_poll: weakref.WeakSet[WakeupRegistry] = weakref.WeakSet()
        """The subscribers whose throughput does not depend on notifications."""
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-listener", self._run, has_work=self._has_work
        )
        runtime.register(reset=self._reset_after_fork)

    def _reset(self) -> None:
        self._connection: PostgreSQLConnection | None = None
        self.is_receiving = False
        """Whether notifications have arrived recently."""
        self._warned_unsupported = False
        """Whether the warning about ListenUnsupported has been logged."""
        self._essential_at = -math.inf
        self._stopping = threading.Event()
        self._channel = f"concord_{secrets.token_hex(8)}"

    @property
    def channel(self) -> str:
        """The channel on which to notify this process."""
        runtime.check_fork()
        return self._channel

    def start(self) -> None:
        """Start the thread that receives PostgreSQL notifications, unless it is already running.

        Once it is listening, the thread wakes all waiters, because earlier notifications may have
        been missed.
        """
        runtime.check_fork()
        with self._thread.mutex:
            if not self._thread.is_running:
                self._stopping.clear()
                self._thread.start()

    def stop(self) -> None:
        """Stop listening and close the connection. `start` can be called again."""
        runtime.check_fork()
        self._stopping.set()
        self._warned_unsupported = False
        self._thread.join(PROBE_INTERVAL_S + PROBE_DEADLINE_S)

    def _reset_after_fork(self) -> None:
        """Drop the parent's connection in a forked child, which has no listener thread."""
        if self._connection is not None:
            self._connection.abandon()
        self._reset()

    def _registries(self) -> list[WakeupRegistry]:
        registries = [subscriber() for subscriber in self.subscribers.copy()]
        return [registry for registry in registries if registry is not None]

    def _waiter_count(self) -> int:
        return sum(map(len, self._registries()))

    def _has_work(self) -> bool:
        return not self._stopping.is_set() and self._waiter_count() > 0

    def _gives_way(self) -> bool:
        """Return whether the project's own threads need this connection more than the waiters."""
        now = clock.monotonic()
        if any(len(registry) for registry in self._registries() if registry not in self.can_poll):
            self._essential_at = now
        is_essential = now - self._essential_at < ESSENTIAL_S
        return not is_essential and pool_of(self._pool.alias).is_server_nearly_full

    def _poll_instead(self) -> None:
        if self.is_receiving:
            logger.info("PostgreSQL is nearly out of connections; polling instead of listening.")
            self.is_receiving = False
            self._on_missed()
        self._stopping.wait(POLL_S)

    def _on_missed(self) -> None:
        for registry in self._registries():
            registry.notify_all()

    def _on_notify(self, waiter: str) -> None:
        for registry in self._registries():
            registry.notify(waiter)

    def _run(self) -> None:
        pause_s = RETRY_S
        while True:
            try:
                if self._gives_way():
                    self._poll_instead()
                else:
                    self._connect_and_listen()
            except ListenUnsupported as error:
                # Behind a pooler this is permanent, so warn only once.
                self._wait_after_error(
                    error,
                    UNSUPPORTED_RETRY_S,
                    logging.DEBUG if self._warned_unsupported else logging.WARNING,
                )
                self._warned_unsupported = True
            except (PostgreSQLConnectionLost, StatementError, CoordinationError) as error:
                pause_s = RETRY_S if self.is_receiving else min(RETRY_S_MAX, pause_s * 2)
                self._wait_after_error(error, pause_s)
            except Exception as error:
                logger.exception(
                    "Unexpected error in the PostgreSQL listener thread; reconnecting."
                )
                self._wait_after_error(error, RETRY_S_MAX)
            if not self._has_work():
                self.is_receiving = False
                return

    def _wait_after_error(
        self, error: Exception, pause_s: float, level: int = logging.WARNING
    ) -> None:
        logger.log(
            level, "Not receiving PostgreSQL notifications; retrying in %g s: %s", pause_s, error
        )
        self.is_receiving = False
        self._on_missed()
        self._stopping.wait(pause_s)

    def _connect_and_listen(self) -> None:
        until = clock.monotonic() + CONNECT_S
        connection = self._connection = self._pool.open(until, prepares=False)
        try:
            # LISTEN would stay on a server connection that other clients inherit.
            if shares_its_session(connection, self._pool.alias):
                raise ListenUnsupported("a transaction pooler such as PgBouncer forwards none")
            self._listen(connection)
        finally:
            self._connection = None
            connection.close()

    def _listen(self, connection: PostgreSQLConnection) -> None:
        """Receive notifications until there have been no waiters for `IDLE_S`, or `_gives_way`.

        Raises PostgreSQLConnectionLost, ListenUnsupported or CoordinationError.
        """
        listen = f"LISTEN {self._channel}".encode()
        connection.run(listen, (), clock.monotonic() + PROBE_DEADLINE_S)
        self._on_missed()
        needed_at, probed_at, probe_arrived = clock.monotonic(), -math.inf, True
        headroom_checks = HeadroomSchedule()
        while not (self._stopping.is_set() or self._gives_way()):
            now = clock.monotonic()
            if self._waiter_count():
                needed_at = now
            elif now - needed_at > IDLE_S or runtime.pausing():
                return
            if probe_arrived and now - probed_at > PROBE_INTERVAL_S:
                probed_at, probe_arrived = now, False
                params = (self._channel, PROBE_PAYLOAD)
                self._pool.rows(NOTIFY, params, deadline_ms=int(PROBE_DEADLINE_S * 1000))
            elif not probe_arrived and now - probed_at > PROBE_DEADLINE_S:
                raise ListenUnsupported(
                    "a test notification did not arrive, as happens behind a pool such as PgBouncer"
                )
            payloads = list(connection.notifications(now + POLL_S))
            for payload in payloads:
                if payload == PROBE_PAYLOAD:
                    self.is_receiving = probe_arrived = True
                    self._warned_unsupported = False
                else:
                    self._on_notify(payload)
                    headroom_checks.record_wakeup(now)
            if headroom_checks.start_if_due(now, was_notified=bool(payloads)):
                until = clock.monotonic() + PROBE_DEADLINE_S
                with suppress(StatementError):  # a provider may withhold the statistics
                    pool_of(self._pool.alias).read_headroom(connection, until)
                connection.run(listen, (), until)  # pg_stat_activity shows the last statement


_listeners: dict[str, PostgreSQLListener] = {}


def subscribe(using: str, wakeups: WakeupRegistry, *, can_poll: bool = False) -> PostgreSQLListener:
    """Pass a database's notifications to `wakeups` while it exists, and return the listener.

    A notification is a waiter's id. With `can_poll`, none arrives while the server is nearly full.
    """
    listener = _listeners.get(using) or _listeners.setdefault(using, PostgreSQLListener(using))
    listener.subscribers.append(weakref.ref(wakeups, listener.subscribers.remove))
    if can_poll:
        listener.can_poll.add(wakeups)
    return listener


def stop_all() -> None:
    """Disconnect every listener of this process. Each reconnects when it is next needed."""
    for listener in list(_listeners.values()):
        listener.stop()


def _stop_before_test_database_is_dropped(*, connection: Any, **_: Any) -> None:
    if connection.alias == NO_DB_ALIAS:
        stop_all()


connection_created.connect(
    _stop_before_test_database_is_dropped,
    dispatch_uid="coordination.connections.postgresql.listener",
)
