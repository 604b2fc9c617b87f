"""The connections to one RabbitMQ store. Each call has a deadline and is never sent twice.

One I/O thread for each process and store owns the connections, sends the heartbeats and does all
reading and writing. Other threads submit calls to that thread and wait. Publishing has its own
connection, because RabbitMQ stops reading from publishing connections when it is short of memory.
On a shared connection, that would also block the acks that free memory.

One unavailable queue can disrupt others: consuming from it makes RabbitMQ close the connection, and
publishing to it delays later publishes on the same connection. So once a call to a queue gets no
reply, that queue uses dedicated connections until it responds again.
"""

from __future__ import annotations

import atexit
import contextlib
import logging
import os
import select
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

from coordination import runtime
from coordination.connections.rabbitmq.address import address_of
from coordination.connections.rabbitmq.channel import (
    AmqpDelivery,
    AmqpMessage,
    Channel,
    ConfirmStatus,
)
from coordination.connections.rabbitmq.connection import RabbitMQConnection
from coordination.connections.rabbitmq.errors import (
    ACCESS_REFUSED,
    NOT_FOUND,
    PRECONDITION_FAILED,
    RabbitMQLost,
    RabbitMQRefused,
)
from coordination.connections.rabbitmq.pending_calls import AmqpReply, RabbitMQCall, Steps
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.kernel.settings.values import RABBITMQ
from coordination.runtime import clock, deadlines, isolated_run
from coordination.runtime.isolated_run import UsedServer

__all__ = [
    "ACCESS_REFUSED",
    "NOT_FOUND",
    "PRECONDITION_FAILED",
    "AmqpDelivery",
    "AmqpMessage",
    "AmqpReply",
    "Channel",
    "ConfirmStatus",
    "ConnectionKey",
    "ConnectionRole",
    "RabbitMQConnection",
    "RabbitMQLost",
    "RabbitMQRefused",
    "RabbitMQStore",
    "Steps",
]

logger = logging.getLogger(__name__)

CONNECT_MS = 1_000
DEADLINE_MS = 5_000
TICK_S = 1.0
EXIT_TIMEOUT_S = 0.5
"""How long an exiting process waits for submitted calls to be sent."""


class ConnectionRole(Enum):
    """Whether a connection is for publishing or consuming."""

    PUBLISH = "publish"
    CONSUME = "consume"


class ConnectionKey(NamedTuple):
    """Identifies a connection: the shared one for publishing or consuming, or one for a `queue`.

    A queue gets its own connection while it is unresponsive, so that it cannot disrupt others.
    """

    role: ConnectionRole
    queue: str | None = None


class RabbitMQStore:
    """One configured RabbitMQ server. Thread-safe, and safe after a fork."""

    def __init__(
        self, alias: str, location: str, *, options: Mapping[str, object] | None = None
    ) -> None:
        """Parse the store's settings. No connection is opened before the first call.

        Args:
            alias: the store's name in COORDINATION, for error messages.
            location: an ``amqp://`` or ``amqps://`` URL, whose path is the virtual host.
            options: ``connect_ms`` and ``deadline_ms``, the default timeouts, and ``store_prefix``,
                which precedes the name of each queue and exchange.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self._settings = UsedServer(RABBITMQ, alias, location, limits)
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        try:
            self._address = address_of(location)
        except ValueError as error:
            raise InvalidArgument(f"RabbitMQ store {alias!r}: {error}", store=alias) from None
        connect_ms = limits.get("connect_ms") or self._address.connect_ms or CONNECT_MS
        self._connect_s: float = connect_ms / 1000
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-rabbitmq", self._run_io_loop, has_work=self._is_open
        )
        _stores.add(self)
        runtime.register(reset=self._reset_after_fork, pause=self.close)

    @property
    def prefix(self) -> str:
        """What precedes the name of each queue and exchange: PREFIX, and a test run's prefix."""
        options, of_run = self._settings.options, isolated_run.prefix_on(self._settings)
        of_store = f"{options['store_prefix']}." if "store_prefix" in options else ""
        # An account's permissions may allow only the names that begin with "concord.".
        return f"{of_store}concord.{of_run}." if of_run else of_store

    def _reset(self) -> None:
        self._mutex = runtime.mutex()
        self._wakeup_pipe: tuple[int, int] | None = None
        self._submitted: deque[tuple[ConnectionKey, RabbitMQCall[Any]] | Callable[[], None]] = (
            deque()
        )
        self._connections: dict[ConnectionKey, RabbitMQConnection] = {}
        self._suspect_queues: set[ConnectionKey] = set()
        self._timers: dict[object, tuple[float, Callable[[], None]]] = {}
        self._closing = False

    def run[T](
        self,
        steps: Callable[[RabbitMQConnection], Steps[T]],
        *,
        role: ConnectionRole,
        queue: str | None = None,
        mutates: bool = True,
        deadline_ms: int | None = None,
    ) -> T:
        """Run a sequence of AMQP requests in the I/O thread, and return its result.

        Args:
            steps: a generator function that takes the connection and yields each `AmqpReply` that
                it waits for. It must not block.
            role: whether to use the publishing or the consuming connection.
            queue: the queue that the call uses. If no reply arrives, later calls to this queue may
                get a dedicated connection.
            mutates: whether the call changes anything on the server.
            deadline_ms: how long the call may take. Defaults to the store's deadline. The
                caller's own deadline can shorten it.

        Raises:
            StoreUnavailable: the call did not start, or a read-only call got no reply. Nothing was
                applied.
            OutcomeUnknown: a call that `mutates` started, but did not finish in time.
            RabbitMQRefused: the server closed the channel. Errors of `steps` also propagate.
        """
        runtime.check_fork()
        if isolated_run.current is not None and isolated_run.has_ended_for(self._settings):
            raise self._connection_error("the test run is over", queue, started=False)
        limit_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        if (timeout_ms := deadlines.cap_ms(limit_ms)) <= 0:
            raise self._connection_error("the deadline has passed", queue, started=False)
        call: RabbitMQCall[T] = RabbitMQCall(lambda current: current.in_use_by(steps(current)))
        dedicated = ConnectionKey(role, queue)
        key = dedicated if dedicated in self._suspect_queues else ConnectionKey(role)
        connection = self._connections.get(key)
        received = -1 if connection is None else connection.frames_received
        outcome = call.wait(partial(self._submit, (key, call)), timeout_ms / 1000)
        # A queue that is down closes a consumer's connection, but just does not reply to a
        # publisher.
        queue_is_suspect = role is ConnectionRole.CONSUME
        error: Exception | None
        if outcome is not None:
            result, error = outcome
        else:
            # One caller's short deadline is no reason to close a connection that others share.
            if call.started and timeout_ms == limit_ms:
                self._drop_if_silent(key, connection, received)
            error = RabbitMQLost("no answer came")
            # A healthy server still sends a consumer some frames, even if the queue does not
            # respond.
            queue_is_suspect = (
                role is ConnectionRole.PUBLISH
                or connection is None
                or connection.frames_received != received
            )
        if isinstance(error, RabbitMQLost):
            reason = str(error)
            if key.queue is not None:
                reason += "; either the queue is down or the whole server is"
            elif call.started and queue is not None and queue_is_suspect:
                self._suspect_queues.add(dedicated)
            raise self._connection_error(reason, queue, started=call.started and mutates) from error
        self._suspect_queues.discard(dedicated)
        if error is not None:
            raise error
        return result

    def blocked(self) -> bool:
        """Return whether the server is blocking publishers."""
        runtime.check_fork()
        items = list(self._connections.items())
        return any(
            connection.blocked for key, connection in items if key.role is ConnectionRole.PUBLISH
        )

    def call_at(self, key: object, at: float, action: Callable[[], None]) -> None:
        """Call `action` once in the I/O thread, at the monotonic time `at`.

        This replaces any pending action that was scheduled with the same `key`.
        """
        runtime.check_fork()
        with self._mutex:
            self._timers[key] = (at, action)
            self._wake()

    def call_soon(self, action: Callable[[], None]) -> None:
        """Schedule `action` in the I/O thread. Does nothing if there is no connection."""
        runtime.check_fork()
        if self._connections:
            self._submit(action)

    def close(self) -> None:
        """Send any queued requests, then close the connections. A later call reconnects."""
        runtime.check_fork()
        with self._mutex:
            self._closing = True
            self._wake()
        self._thread.join(EXIT_TIMEOUT_S)

    @property
    def address(self) -> str:
        """The host and port, without credentials."""
        return self._address.host_and_port

    def __repr__(self) -> str:
        return f"<RabbitMQStore {self.alias} at {self.address}>"

    def _connection_error(
        self, reason: str, queue: str | None, *, started: bool
    ) -> OutcomeUnknown | StoreUnavailable:
        where = f"RabbitMQ store {self.alias!r} at {self.address}"
        if queue is not None:
            where = f"Queue {queue!r} in {where}"
        if started:
            return OutcomeUnknown(
                f"{where}: the outcome is unknown: {reason}.",
                name=queue,
                store=self.alias,
                reason=reason,
            )
        return StoreUnavailable(f"{where}: {reason}.", name=queue, store=self.alias, reason=reason)

    def _is_open(self) -> bool:
        return self._wakeup_pipe is not None

    def _submit(self, item: tuple[ConnectionKey, RabbitMQCall[Any]] | Callable[[], None]) -> None:
        with self._mutex:
            if not (self._is_open() and self._thread.is_running):
                self._open()
            if not self._submitted:
                self._wake()
            self._submitted.append(item)

    def _open(self) -> None:
        self._closing = False
        # An earlier, failed attempt to start the thread may have left the pipe.
        if self._wakeup_pipe is None:
            pipe = os.pipe()
            for end in pipe:
                os.set_blocking(end, False)
            self._wakeup_pipe = pipe
        self._thread.start()

    def _wake(self) -> None:
        """Wake the I/O thread. The caller must hold the mutex, which keeps the wakeup pipe open."""
        if self._wakeup_pipe is not None:
            # If the pipe is full, the thread will wake up anyway.
            with contextlib.suppress(BlockingIOError):
                os.write(self._wakeup_pipe[1], b"!")

    def _drop_if_silent(
        self, key: ConnectionKey, connection: RabbitMQConnection | None, received: int
    ) -> None:
        """Close a publishing connection if the server sent nothing during a call that timed out.

        `received` is the connection's frame count before the call. A consuming connection is not
        closed here, because that would requeue its unacked messages. Missed heartbeats detect its
        failure instead.
        """
        if (
            key.role is not ConnectionRole.PUBLISH
            or connection is None
            or connection.frames_received != received
        ):
            return

        def drop_if_current() -> None:
            if self._connections.get(key) is connection:
                self._drop(key, RabbitMQLost("the server did not respond"))

        self._submit(drop_if_current)

    # The methods below run in the I/O thread.

    def _run_io_loop(self) -> None:
        pipe = self._wakeup_pipe
        assert pipe is not None
        heartbeat_at = 0.0
        while True:
            try:
                self._poll(pipe[0])
            except Exception as error:
                logger.exception("Polling RabbitMQ's connections failed; reconnecting.")
                for key in list(self._connections):
                    self._call_logging_errors(partial(self._drop, key, RabbitMQLost(repr(error))))
                threading.Event().wait(TICK_S)
            self._start_submitted()
            now = clock.monotonic()
            for timer_key, (at, action) in list(self._timers.items()):
                if at <= now:
                    del self._timers[timer_key]
                    self._call_logging_errors(action)
            if now >= heartbeat_at:
                heartbeat_at = now + TICK_S
                self._each_connection(RabbitMQConnection.send_heartbeat)
                self._drop_idle()
            self._each_connection(RabbitMQConnection.flush)
            with self._mutex:
                if self._closing and not self._submitted:
                    self._wakeup_pipe = None
                    break
        for key in list(self._connections):
            self._drop(key, RabbitMQLost("the store was closed"))
        for end in pipe:
            os.close(end)

    def _poll(self, wakeup_fd: int) -> None:
        """Wait for a socket, a timer or a submitted call, and process the received frames."""
        poll = select.poll()
        poll.register(wakeup_fd, select.POLLIN)
        for connection in self._connections.values():
            poll.register(
                connection.fd, select.POLLIN | (connection.has_unsent_data and select.POLLOUT)
            )
        timer_times = [at for at, _ in list(self._timers.values())]
        until = min(timer_times, default=clock.monotonic() + TICK_S)
        wait_s = max(0.0, min(TICK_S, until - clock.monotonic()))
        ready = dict(poll.poll(wait_s * 1000))
        if wakeup_fd in ready:
            with contextlib.suppress(BlockingIOError):
                os.read(wakeup_fd, 4096)
        readable = {fd for fd, events in ready.items() if events & ~select.POLLOUT}
        self._each_connection(
            lambda connection: connection.receive() if connection.fd in readable else None
        )

    def _start_submitted(self) -> None:
        connect_error: RabbitMQLost | None = None
        while True:
            with self._mutex:
                if not self._submitted:
                    return
                item = self._submitted.popleft()
            if callable(item):
                self._call_logging_errors(item)
                continue
            key, call = item
            try:
                if connect_error is not None and key not in self._connections:
                    raise connect_error
                call.begin(self._connection(key))
            except RabbitMQLost as error:
                # Fail the other submitted calls too: each attempt to connect would take as long.
                connect_error = error
                call.fail(error)
            except Exception as error:
                logger.exception("Unexpected error while starting a RabbitMQ call.")
                call.fail(error)

    def _connection(self, key: ConnectionKey) -> RabbitMQConnection:
        if key not in self._connections:
            self._connections[key] = RabbitMQConnection(
                self._address, connect_s=self._connect_s, prefix=self.prefix
            )
        return self._connections[key]

    def _each_connection(self, action: Callable[[RabbitMQConnection], None]) -> None:
        for key, connection in list(self._connections.items()):
            try:
                action(connection)
            except RabbitMQLost as error:
                self._drop(key, error)
            except Exception as error:
                logger.exception("Unexpected error on a RabbitMQ connection; closing it.")
                self._drop(key, RabbitMQLost(f"{type(error).__name__}: {error}"))

    def _drop(self, key: ConnectionKey, error: RabbitMQLost) -> None:
        connection = self._connections.pop(key, None)
        if connection is not None:
            logger.info("%r: %s", self, error)
            connection.close(error)

    def _drop_idle(self) -> None:
        for key, connection in list(self._connections.items()):
            if key.queue is not None and connection.idle:
                self._drop(key, RabbitMQLost("the connection is no longer needed"))

    def _call_logging_errors(self, action: Callable[[], None]) -> None:
        try:
            action()
        except Exception:
            logger.exception("Unexpected error in the RabbitMQ I/O thread; continuing.")

    def _reset_after_fork(self) -> None:
        connections, pipe = list(self._connections.values()), self._wakeup_pipe
        self._reset()
        for connection in connections:
            connection.abandon()
        for end in pipe or ():
            with contextlib.suppress(OSError):
                os.close(end)


_stores: weakref.WeakSet[RabbitMQStore] = weakref.WeakSet()


def _close_all() -> None:
    for store in list(_stores):
        store.close()


atexit.register(_close_all)
