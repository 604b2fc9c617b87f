"""The client of one ZooKeeper store. Each request has a deadline and is never sent twice.

There is one kazoo client for each process and store. kazoo keeps the session alive and reconnects
by itself, but its request retries are not used. While the connection is down, requests fail instead
of being queued. A frozen server is detected by requests that get no reply.
"""

import atexit
import contextlib
import logging
import math
import os
import socket
import sys
import threading
import time
import weakref
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, ZookeeperError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.hosts import collect_hosts
from kazoo.protocol.serialization import Connect
from kazoo.protocol.states import KazooState, KeeperState

from coordination import runtime
from coordination.connections import per_test_namespace
from coordination.connections.format_stamps import ZOOKEEPER_NODE, FormatCheck
from coordination.connections.zookeeper import kazoo_patches
from coordination.connections.zookeeper.errors import (
    CONNECTION_ERRORS,
    ReplyLost,
    ZooKeeperDenied,
    ZooKeeperRefused,
)
from coordination.connections.zookeeper.kazoo_handler import KazooHandler
from coordination.connections.zookeeper.namespace_paths import in_run, namespaced, restored
from coordination.connections.zookeeper.pending_replies import (
    BlockingReplySlot,
    PendingRequests,
    ReplySlot,
)
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    GetData,
    Multi,
    Request,
    decode_reply,
    encode_request,
)
from coordination.connections.zookeeper.security import (
    LOGIN_FAILED,
    ZooKeeperConnector,
    has_no_credentials,
    login_arguments,
    node_acl,
    require_sasl_package,
)
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.settings.values import ZOOKEEPER
from coordination.kernel.settings.zookeeper import ZooKeeperSecurity
from coordination.kernel.urls import MALFORMED, redact
from coordination.runtime import clock, deadlines, isolated_run
from coordination.runtime.isolated_run import UsedServer

logger = logging.getLogger(__name__)
logger.addFilter(has_no_credentials)

CONNECT_MS = 1_000
DEADLINE_MS = 2_000
SESSION_MS = 10_000
UNAWAITED_TIMEOUT_S = 0.5
"""Seconds after which an unanswered request suggests that the server is unresponsive.

This applies to requests that were sent without waiting for the reply.
"""
SILENCE_CHECKS = 8
"""How many times in each session timeout to check for an unresponsive server."""
CONNECT_POLL_S = 0.01
"""How often a caller checks whether the client has connected."""
CATCH_UP_S = 0.25
"""How long a caller that was stalled past its deadline lets kazoo's thread read the reply."""
RECONNECT = {"max_tries": -1, "delay": 0.05, "max_delay": 1.0}
EXIT_TIMEOUT_S = 0.5
"""How long an exiting process waits for its sessions to close."""


class SessionState(StrEnum):
    """The state of this process's ZooKeeper session.

    The process can be sure that it still holds its leases only while the state is CONNECTED.
    """

    CONNECTED = "connected"
    SUSPENDED = "the connection to ZooKeeper was lost"
    LOST = "the session with ZooKeeper has ended"


SessionListener = Callable[[SessionState], None]


class ZooKeeperStore:
    """One configured ZooKeeper ensemble. Thread-safe, and safe after a fork."""

    format_check: FormatCheck | None = None
    """Set for a store of COORDINATION, until the ensemble's storage format has passed."""

    def __init__(
        self, alias: str, location: str, *, options: Mapping[str, object] | None = None
    ) -> None:
        """Parse the store's settings. No connection is opened before the first request.

        Args:
            alias: the store's name in COORDINATION, for error messages.
            location: a comma-separated list of ``host:port``, optionally followed by the path of
                the store's root node: ``a:2181,b:2181/shop``.
            options: ``connect_ms`` and ``deadline_ms``, the default timeouts; ``session_ms``, the
                session timeout to request; ``security``, a `ZooKeeperSecurity`; and
                ``store_prefix``, which extends the root's path.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self._settings = UsedServer(ZOOKEEPER, alias, location, limits)
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self.requested_session_ms: int = limits.get("session_ms", SESSION_MS)
        self.session_ms: int = self.requested_session_ms
        """The session timeout in milliseconds that a ZooKeeper server most recently granted.

        Until the first connection, this is the requested timeout.
        """
        self.hosts, _, path = location.partition("/")
        self.root = f"/{path.strip('/')}" if path.strip("/") else ""
        """The path of the store's root node, or "" for ZooKeeper's own root."""
        if "store_prefix" in limits:
            self.root += f"/{limits['store_prefix']}"
        try:
            _validate_hosts(self.hosts, self.root)
        except ValueError:
            raise InvalidArgument(
                f"ZooKeeper store {alias!r}: LOCATION must be host:port, or a comma-separated "
                f"list of these, optionally followed by a path; not {redact(location)!r}.",
                store=alias,
            ) from None
        self.address = redact(self.hosts)
        """The servers' addresses without credentials, for error and log messages."""
        self._connect_ms: int = limits.get("connect_ms", CONNECT_MS)
        self.security: ZooKeeperSecurity = limits.get("security", ZooKeeperSecurity())
        require_sasl_package(self.security, store=alias)
        self._listeners: list[SessionListener] = []
        self._reset()
        _stores.add(self)
        runtime.register(reset=self._reset_after_fork, pause=self._pause)

    def _reset(self) -> None:
        self._mutex = runtime.mutex()
        self._client: _SessionClient | None = None

    def _pause(self) -> None:
        if not runtime.keeps_sessions():
            self.close()
        elif self._client is not None:
            logger.warning(
                "%r: uWSGI's master holds a lease (a lock or membership), so its ZooKeeper session "
                "stays open while it forks. The session's threads keep running during the fork, so "
                "a worker may hang. Set `py-call-uwsgi-fork-hooks` or `lazy-apps` in uWSGI.",
                self,
            )

    def listen(self, listener: SessionListener) -> None:
        """Call `listener` on each change of the session's state. The listener must not block."""
        self._listeners.append(listener)

    @property
    def session(self) -> int | None:
        """The id of the current session, or None. Ephemeral nodes record it as their owner."""
        runtime.check_fork()
        session_client = self._client
        client_id = None if session_client is None else session_client.client.client_id
        return None if client_id is None else client_id[0]

    @property
    def opened(self) -> bool:
        """Whether this process has a kazoo client for the store, even if it is not connected
        now.
        """
        runtime.check_fork()
        return self._client is not None

    def execute(
        self, *requests: Request, deadline_ms: int | None = None, may_connect: bool = True
    ) -> list[Any]:
        """Send the requests in order, in one round trip, and return their replies.

        The reply is `(data, Stat)` for GetData, `(child names, Stat)` for GetChildren, and the
        operations' results for Multi. A conflict, such as a missing node or a wrong version, is
        returned as a ZooKeeperRefused, not raised. With `may_connect=False`, a closed store raises
        StoreUnavailable instead of connecting.

        Raises:
            StoreUnavailable: nothing was applied. The requests were not sent, were denied, or were
                all reads and got no reply.
            OutcomeUnknown: a write was sent, but not all replies arrived in time; or one request
                was denied and another applied.
        """
        return self.execute_until(self.deadline(deadline_ms), *requests, may_connect=may_connect)

    def deadline(self, limit_ms: int | None = None) -> float:
        """Return the monotonic time at which an operation that starts now must end."""
        limit_ms = self.deadline_ms if limit_ms is None else limit_ms
        return deadlines.cap(clock.monotonic() + limit_ms / 1000)

    def execute_until(
        self, until: float, *requests: Request, may_connect: bool = True
    ) -> list[Any]:
        """Like `execute`, for a step of an operation whose `deadline` is `until`."""
        if (check := self.format_check) is not None and not check.is_waived:
            read = GetData(self.root + ZOOKEEPER_NODE)
            (node,) = self._exchange(until, (read,), may_connect=may_connect)
            check.require(None if isinstance(node, Exception) else node[0], until)
            self.format_check = None
        return self._exchange(until, requests, may_connect=may_connect)

    def _exchange(
        self, until: float, requests: tuple[Request, ...], *, may_connect: bool
    ) -> list[Any]:
        if sys.is_finalizing():
            raise self._not_connected()  # the thread that reads replies is gone
        session_client = self._connected_client(until, may_connect=may_connect)
        sent_at = clock.monotonic()
        if sent_at >= until:
            raise StoreUnavailable(
                f"ZooKeeper store {self.alias!r}: the call did not finish before its deadline.",
                store=self.alias,
                reason="deadline exceeded",
            )
        pending = [BlockingReplySlot() for _ in requests]
        for request, each in zip(requests, pending, strict=True):
            session_client.send(request, each)
        try:
            for each in pending:
                session_client.wait_for(each, sent_at=sent_at, until=until)
        except KazooTimeoutError as error:
            raise self._connection_error(requests, error) from error
        return self._replies(requests, pending)

    def begin(self, *requests: Request, on_reply: Callable[[], None]) -> PendingRequests | None:
        """Send the requests without waiting, and return an object from which to read the replies.

        Return None if there is no connection. `on_reply` is called in another thread as replies
        arrive. The next call to `begin` checks whether these requests got a reply, so an
        unresponsive server is detected even if the caller stops waiting.
        """
        runtime.check_fork()
        session_client = self._client
        if (
            session_client is None
            or session_client.is_dead
            or not session_client.connected.is_set()
            or (self.format_check is not None and not self.format_check.is_waived)
        ):
            return None
        session_client.check_unawaited()
        sent_at = clock.monotonic()
        pending = [ReplySlot(on_reply) for _ in requests]
        for request, each in zip(requests, pending, strict=True):
            session_client.send(request, each)
        session_client.last_unawaited = (sent_at, pending[-1])
        return PendingRequests(pending, replies=lambda: self._replies(requests, pending))

    def check_silence(self) -> None:
        """Reconnect if the server has stopped replying to requests."""
        runtime.check_fork()
        if (session_client := self._client) is not None:
            session_client.check_silence()

    def close(self) -> None:
        """End the ZooKeeper session. A later request can start a new one."""
        runtime.check_fork()
        with self._mutex:
            session_client, self._client = self._client, None
        if session_client is not None:
            session_client.retire()
            self._notify_listeners(SessionState.LOST)

    def __repr__(self) -> str:
        root = "/…" if "@" in self.root else self.root  # it may be the rest of a password
        return f"<ZooKeeperStore {self.alias} at {self.address}{root}>"

    def _connected_client(self, until: float, *, may_connect: bool) -> _SessionClient:
        """Return a connected client. Raises StoreUnavailable if connecting times out."""
        runtime.check_fork()
        with self._mutex:
            previous = session_client = self._client
            if session_client is None and not may_connect:
                raise self._not_connected()
            if session_client is None or session_client.is_dead:
                session_client = self._client = _SessionClient(self)
        if previous is not None and previous is not session_client:
            previous.retire()
            self._notify_listeners(SessionState.LOST)
        until = min(until, clock.monotonic() + self._connect_ms / 1000)
        connector = session_client.connector
        while not (session_client.connected.is_set() and connector.is_logged_in):
            left_s = until - clock.monotonic()
            if left_s <= 0 or connector.login_failed:
                raise self._not_connected(connector.failure)
            # Do not wait on the shared event: an interruption could leave it locked and hang every
            # thread. See `BlockingReplySlot`.
            threading.Event().wait(min(left_s, CONNECT_POLL_S))
        return session_client

    def _not_connected(self, failure: str = "") -> StoreUnavailable:
        detail = f": {failure}" if failure else ""
        return StoreUnavailable(
            f"ZooKeeper store {self.alias!r} at {self.address}: not connected{detail}.",
            store=self.alias,
            reason="not connected",
        )

    def _replies(self, requests: tuple[Request, ...], pending: Sequence[ReplySlot]) -> list[Any]:
        """Decode the replies, which have all arrived.

        A node conflict (ZooKeeperRefused) is returned as a value. Any other error is raised.
        """
        try:
            replies = [
                self._reply(request, each) for request, each in zip(requests, pending, strict=True)
            ]
        except CONNECTION_ERRORS as error:
            raise self._connection_error(requests, error) from error
        for reply in replies:
            if isinstance(reply, ZooKeeperDenied | OutcomeUnknown):
                raise self._batch_error(reply, requests, replies)
        return replies

    def _reply(self, request: Request, pending: ReplySlot) -> Any:
        try:
            raw = pending.get()
        except CONNECTION_ERRORS:
            raise
        except AuthFailedError as error:
            raise StoreUnavailable(
                f"ZooKeeper store {self.alias!r}: {LOGIN_FAILED}.", store=self.alias
            ) from error
        except ZookeeperError as error:
            raw = error
        if (isolated_run.current or per_test_namespace.current) and isinstance(raw, list):
            raw = [restored(result) for result in raw]
        return decode_reply(request, raw, store=self.alias)

    def _batch_error(
        self, error: CoordinationError, requests: Sequence[Request], replies: Sequence[Any]
    ) -> CoordinationError:
        """Return the error to raise for a batch of requests in which one failed with `error`.

        It is OutcomeUnknown if a write in the batch may have been applied, else ZooKeeperDenied.
        """
        may_be_applied = any(
            isinstance(request, Multi)
            and not isinstance(reply, ZooKeeperRefused | ZooKeeperDenied)
            and not all(isinstance(step, CheckVersion) for step in request.steps)
            for request, reply in zip(requests, replies, strict=True)
        )
        error_class = OutcomeUnknown if may_be_applied else ZooKeeperDenied
        return error_class(str(error), store=self.alias, reason=error.reason)

    def _connection_error(
        self, requests: tuple[Request, ...], error: Exception
    ) -> OutcomeUnknown | StoreUnavailable:
        reason = "no answer came" if isinstance(error, KazooTimeoutError) else type(error).__name__
        where = f"ZooKeeper store {self.alias!r} at {self.address}"
        if any(isinstance(each, Multi) for each in requests):
            return OutcomeUnknown(
                f"{where}: the outcome is unknown: {reason}.", store=self.alias, reason=reason
            )
        error_class = StoreUnavailable if isinstance(error, KazooTimeoutError) else ReplyLost
        return error_class(f"{where}: {reason}.", store=self.alias, reason=reason)

    def _notify_listeners(self, state: SessionState) -> None:
        for listener in list(self._listeners):
            listener(state)

    def _reset_after_fork(self) -> None:
        session_client = self._client
        self._reset()
        if session_client is not None:
            session_client.abandon_after_fork()


def _validate_hosts(hosts: str, root: str) -> None:
    """Raise ValueError if the host list of a store's LOCATION is malformed.

    That includes a LOCATION with credentials in which an unescaped "/", "?" or "#" could cause part
    of the password to be taken for a host name.
    """
    if "@" in hosts and ("@" in root or "?" in hosts or "#" in hosts):
        raise ValueError(MALFORMED)
    for host, _ in collect_hosts(hosts)[0]:
        host.encode("idna")  # this error would kill kazoo's thread


class _SessionClient:
    """Wraps one kazoo client until it is closed or replaced, and detects an unresponsive server."""

    def __init__(self, store: ZooKeeperStore) -> None:
        self.client = KazooClient(
            hosts=store.hosts,
            timeout=store.requested_session_ms / 1000,
            connection_retry={**RECONNECT, "sleep_func": time.sleep},
            command_retry={"sleep_func": time.sleep},
            logger=logger,
            handler=KazooHandler(),
            **login_arguments(store.security),
        )
        self.connector = ZooKeeperConnector(self.client, store.security, self._attempt_timeout_s)
        self._connect_s = store._connect_ms / 1000
        self._acl = node_acl(store.security)
        self._session_s = store.session_ms / 1000
        self._store = weakref.ref(store)
        self._retired = False
        self._down_since: float | None = None
        self._silent_since: float | None = None
        self._contact_at = -math.inf
        """When the most recent request that got a reply was sent."""
        self.last_unawaited: tuple[float, ReplySlot] | None = None
        """The send time and `ReplySlot` of the latest request whose caller did not wait for it."""
        self._wrap_handshake()
        self.client.add_listener(self._on_state_change)
        # Not `start`, which blocks for up to a session timeout when it gives up.
        self.connected: threading.Event = self.client.start_async()

    @property
    def is_dead(self) -> bool:
        """Whether this kazoo client can no longer be used and must be replaced.

        That is the case if it has closed or failed to authenticate, or if it has been disconnected
        for longer than the session timeout, so that its session has expired. kazoo would keep
        reconnecting, but might never succeed: a reinstalled server always rejects a client that has
        seen a later transaction id than the server's own (kazoo issue 42).
        """
        if self.client.client_state in (KeeperState.CLOSED, KeeperState.AUTH_FAILED):
            # CLOSED is also the state before the first attempt to connect.
            return self._down_since is not None
        down_since = self._down_since
        return down_since is not None and clock.monotonic() - down_since > self._session_s

    def send(self, request: Request, pending: ReplySlot) -> None:
        """Send a request. Its reply is delivered to `pending`."""
        if isolated_run.current or per_test_namespace.current:
            request = self._isolated(request)
        # kazoo's own methods make this call. It has no method for some of these requests.
        self.client._call(encode_request(request, self._acl), pending)

    def _isolated(self, request: Request) -> Request:
        """Return the request with its paths in the namespaces of the test and the test run."""
        store = self._store()
        if store is None or isolated_run.has_ended_for(store._settings):
            raise StoreUnavailable("The test that has used this ZooKeeper store is over.")
        if (namespace := per_test_namespace.current) is not None:
            namespace.zookeeper_stores.add(store)
            request = namespaced(request, root=store.root, name=namespace.name)
        prefix = isolated_run.prefix_on(store._settings)
        return in_run(request, root=store.root, prefix=prefix) if prefix else request

    def wait_for(self, pending: BlockingReplySlot, *, sent_at: float, until: float) -> None:
        """Wait for one reply. Raises KazooTimeoutError at `until`.

        The deadline may be longer than the session timeout, so the wait wakes up regularly to check
        whether the server has stopped replying.
        """
        while not pending.wait(min(until - clock.monotonic(), self._session_s / SILENCE_CHECKS)):
            overdue_s = clock.monotonic() - until
            if pending.wait(min(overdue_s, CATCH_UP_S)):
                break
            self._record_silence(sent_at)
            if overdue_s >= 0:
                raise KazooTimeoutError
        if pending.has_server_reply():
            self._record_reply(sent_at)

    def _record_reply(self, sent_at: float) -> None:
        self._silent_since = None
        self._contact_at = max(self._contact_at, sent_at)

    def _record_silence(self, sent_at: float) -> None:
        if self._silent_since is None:
            self._silent_since = sent_at
        self.check_silence()

    def check_unawaited(self) -> None:
        """Check whether the latest request that was sent without waiting has got a reply.

        If the reply is long overdue, count the server as unresponsive, which leads to a reconnect.
        """
        if self.last_unawaited is None:
            return
        sent_at, pending = self.last_unawaited
        if pending.ready():
            self._silent_since = None
        elif clock.monotonic() - sent_at > UNAWAITED_TIMEOUT_S:
            self._record_silence(sent_at)

    def check_silence(self) -> None:
        """Break the connection if the server has stopped replying, so that kazoo reconnects.

        A busy kazoo client does not notice this by itself: it skips its pings while it has requests
        to send, and it waits for replies forever.

        The connection is broken once two thirds of the session timeout have passed since the last
        contact. A lock holder therefore learns of the problem before the server expires its
        session.

        The last contact is the later of two times: when the last answered request was sent, and
        kazoo's last ping. The ping's time is estimated as a third of the session timeout before the
        replies stopped.
        """
        since, third_s = self._silent_since, self._session_s / 3
        if since is None or not self.connected.is_set():
            return
        if clock.monotonic() > max(self._contact_at, since - third_s) + 2 * third_s:
            self._silent_since = None
            with contextlib.suppress(OSError, AttributeError):
                # kazoo's thread reads the EOF and reconnects with the same session. A TLS socket's
                # own `shutdown` would turn encryption off while that thread may still be writing.
                descriptor = os.dup(self.client._connection._socket.fileno())
                with socket.socket(fileno=descriptor) as duplicate:
                    duplicate.shutdown(socket.SHUT_RDWR)

    def _attempt_timeout_s(self) -> float:
        """Return how long each step of connecting to one server may take.

        An unreachable server never accepts a connection, and one that is starting up can accept it
        and never reply. kazoo would wait for up to a whole session timeout, and the session would
        expire before the next attempt. The result is therefore at most half the session timeout,
        even if the store's CONNECT option is longer.
        """
        return min(max(self._connect_s, self._session_s / 3), self._session_s / 2)

    def _wrap_handshake(self) -> None:
        """Patch kazoo's handshake to time out sooner, and to record the granted session timeout."""

        def invoke_and_record(
            invoke: Callable[..., Any], timeout: float, request: object, xid: int | None = None
        ) -> Any:
            if isinstance(request, Connect):
                timeout = min(timeout, self._attempt_timeout_s())
            sent_at = clock.monotonic()
            reply = invoke(timeout, request, xid)
            if isinstance(request, Connect) and (granted_ms := reply[0].time_out) > 0:
                self._session_s, self._contact_at = granted_ms / 1000, sent_at
                if (store := self._store()) is not None and not self._retired:
                    store.session_ms = granted_ms
            return reply

        kazoo_patches.wrap_handshake(self.client, invoke_and_record)

    def retire(self) -> threading.Thread:
        """Close the session in a separate thread, because that can take a whole session timeout."""
        self._retired = True
        return runtime.start_thread(self._close, "concord-zookeeper-end")

    def abandon_after_fork(self) -> None:
        """Close the inherited sockets in a forked child, without ending the parent's session."""
        self._retired = True
        atexit.unregister(self.client.handler.stop)
        connection = self.client._connection
        for each in (connection._socket, connection._read_sock, connection._write_sock):
            if each is not None:
                # Close only the descriptor: closing a TLS socket would write to the server.
                with contextlib.suppress(OSError):
                    os.close(each.detach())

    def _close(self) -> None:
        try:
            self.client.stop()
            self.client.close()
        except Exception:
            logger.debug("Could not close a ZooKeeper session.", exc_info=True)

    def _on_state_change(self, state: str) -> None:
        if state == KazooState.CONNECTED:
            self._down_since = None
            self._silent_since = None
        elif self._down_since is None:
            self._down_since = clock.monotonic()
        store = self._store()
        if store is not None and not self._retired:
            store._notify_listeners(_SESSION_STATES[state])


_SESSION_STATES = {
    KazooState.CONNECTED: SessionState.CONNECTED,
    KazooState.SUSPENDED: SessionState.SUSPENDED,
    KazooState.LOST: SessionState.LOST,
}

_stores: weakref.WeakSet[ZooKeeperStore] = weakref.WeakSet()


def _close_all() -> None:
    """Close all sessions at exit, so that this process's locks are freed at once."""
    runtime.check_fork()
    session_clients = [
        session_client for store in list(_stores) if (session_client := store._client) is not None
    ]
    threads = [session_client.retire() for session_client in session_clients]
    until = clock.monotonic() + EXIT_TIMEOUT_S
    for thread in threads:
        thread.join(max(0.0, until - clock.monotonic()))


atexit.register(_close_all)

__all__ = ["SessionState", "ZooKeeperRefused", "ZooKeeperStore"]
