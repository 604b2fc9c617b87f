"""Requests to one ZooKeeper store, each within a deadline and never sent twice.

One client a process and store. kazoo keeps the session alive and connects again by itself; its
retries of requests are not used. What is asked while the connection is down is refused rather than
kept for later, and a frozen server is told from a quiet one by requests that get no answer.
"""

import atexit
import contextlib
import logging
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, ZookeeperError
from kazoo.handlers.threading import KazooTimeoutError, SequentialThreadingHandler
from kazoo.hosts import collect_hosts
from kazoo.protocol.serialization import Connect
from kazoo.protocol.states import KazooState, KeeperState

from coordination import clock, runtime
from coordination.connections import namespace
from coordination.connections.namespace_zookeeper import namespaced, restored
from coordination.connections.zookeeper_errors import (
    NOT_ANSWERED,
    ReplyLost,
    ZooKeeperDenied,
    ZooKeeperRefused,
)
from coordination.connections.zookeeper_exchange import Awaited, Pending, Sent
from coordination.connections.zookeeper_requests import Check, Commit, Request, encoded, reply_of
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.urls import redact

logger = logging.getLogger(__name__)

CONNECT_MS = 1_000
DEADLINE_MS = 2_000
SESSION_MS = 10_000
SILENT_S = 0.5
"""After which an answer that nobody waited for is noted as missing."""
SILENCE_CHECKS = 8
"""How often in one session timeout a silent server is checked for."""
LOOK_S = 0.01
"""How often who waits for the connection looks for it."""
RECONNECT = {"max_tries": -1, "delay": 0.05, "max_delay": 1.0}
END_S = 0.5
"""How long the end of the process may wait for its sessions to be closed."""


class Session(StrEnum):
    """How the session of this process stands; after anything but CONNECTED nothing is sure."""

    CONNECTED = "connected"
    SUSPENDED = "the connection to ZooKeeper was lost"
    LOST = "the session with ZooKeeper has ended"


Heard = Callable[[Session], None]


class ZooKeeperStore:
    """One configured ZooKeeper, shared by all threads of the process and safe after a fork."""

    def __init__(
        self, alias: str, location: str, *, options: Mapping[str, object] | None = None
    ) -> None:
        """Describe the store; nothing is opened before the first request.

        Args:
            alias: the store's name in COORDINATION, for errors.
            location: ``host:port`` of one or more servers, by commas; then the path of the node
                that everything is kept below, if it is not the root: ``a:2181,b:2181/shop``.
            options: ``connect_ms``, ``deadline_ms``: the limits of a call that names none;
                ``session_ms``: the silence after which ZooKeeper ends the session.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self.requested_session_ms: int = limits.get("session_ms", SESSION_MS)
        self.session_ms: int = self.requested_session_ms
        """The session timeout that a server granted last; before that, the requested one."""
        self.hosts, _, path = location.partition("/")
        self.root = f"/{path.strip('/')}" if path.strip("/") else ""
        """The path of the node that everything is kept below; empty for the root."""
        try:
            collect_hosts(self.hosts)
        except ValueError:
            raise InvalidArgument(
                f"ZooKeeper store {alias!r}: LOCATION must be host:port, several by commas, and "
                f"optionally the path of a node; not {redact(location)!r}.",
                store=alias,
            ) from None
        self.address = redact(self.hosts)
        """The servers, for messages."""
        self._connect_ms: int = limits.get("connect_ms", CONNECT_MS)
        self._heard: list[Heard] = []
        self._start_afresh()
        _stores.add(self)
        runtime.register(reset=self._forked, pause=self._pause)

    def _start_afresh(self) -> None:
        self._mutex = threading.Lock()
        self._life: _Life | None = None

    def _pause(self) -> None:
        if not runtime.keeps_sessions():
            self.close()
        elif self._life is not None:
            logger.warning(
                "%r: uWSGI's master holds a lease, so its session stays open while it forks, and "
                "a worker may hang. Set `py-call-uwsgi-fork-hooks` or `lazy-apps` in uWSGI.",
                self,
            )

    def listen(self, heard: Heard) -> None:
        """Tell `heard` of every change of the session, in a thread that must not be kept."""
        self._heard.append(heard)

    @property
    def session(self) -> int | None:
        """Number of the present session; ephemeral nodes with another are not this one's."""
        runtime.check_fork()
        life = self._life
        client_id = None if life is None else life.client.client_id
        return None if client_id is None else client_id[0]

    @property
    def opened(self) -> bool:
        """Whether there is a client, connected or not."""
        runtime.check_fork()
        return self._life is not None

    def ask(
        self, *requests: Request, deadline_ms: int | None = None, opens: bool = True
    ) -> list[Any]:
        """Send the requests in one round trip, in this order, and return their replies.

        A reply is a pair of data (Get) or names (Children) with the Stat, or the results of a
        Commit's steps; a ZooKeeperRefused stands in the place of one that met a conflict.
        With `opens` False nothing is sent by a store that was closed.

        Raises:
            StoreUnavailable: they were not sent, were denied, or change nothing; not applied.
            OutcomeUnknown: they were sent, and not all replies came in time; or one was denied
                and another applied.
        """
        if sys.is_finalizing():
            raise self._not_connected()  # replies come to a thread, and there is none any more
        until = (
            clock.monotonic() + (self.deadline_ms if deadline_ms is None else deadline_ms) / 1000
        )
        life = self._alive(until, opens=opens)
        sent_at = clock.monotonic()
        pending = [Awaited() for _ in requests]
        for request, each in zip(requests, pending, strict=True):
            life.send(request, each)
        try:
            for each in pending:
                life.wait_for(each, sent_at=sent_at, until=until)
        except KazooTimeoutError as error:
            raise self._lost(requests, error) from error
        return self._replies(requests, pending)

    def begin(self, *requests: Request, ring: Callable[[], None]) -> Sent | None:
        """Send the requests without waiting, where there is a connection; else None.

        `ring` is called in another thread as replies come. One that is left behind unanswered is
        looked for by the next.
        """
        runtime.check_fork()
        life = self._life
        if life is None or life.over or not life.connected.is_set():
            return None
        life.look_back()
        at = clock.monotonic()
        pending = [Pending(ring) for _ in requests]
        for request, each in zip(requests, pending, strict=True):
            life.send(request, each)
        life.left_behind = (at, pending[-1])
        return Sent(pending, replies=lambda: self._replies(requests, pending))

    def check_silence(self) -> None:
        """Give up a connection on which requests get no answer."""
        runtime.check_fork()
        if (life := self._life) is not None:
            life.check_silence()

    def close(self) -> None:
        """End the session; the store stays usable."""
        runtime.check_fork()
        with self._mutex:
            life, self._life = self._life, None
        if life is not None:
            life.retire()
            self._tell(Session.LOST)

    def __repr__(self) -> str:
        return f"<ZooKeeperStore {self.alias} at {self.address}{self.root}>"

    def _alive(self, until: float, *, opens: bool) -> "_Life":
        """A connected client, waiting for it no longer than allowed."""
        runtime.check_fork()
        with self._mutex:
            former = life = self._life
            if life is None and not opens:
                raise self._not_connected()
            if life is None or life.over:
                life = self._life = _Life(self)
        if former is not None and former is not life:
            former.retire()
            self._tell(Session.LOST)
        until = min(until, clock.monotonic() + self._connect_ms / 1000)
        # Not by its own `wait`, for which see `Awaited`: every thread of the process would hang.
        pause = threading.Event()
        while not life.connected.is_set():
            left_s = until - clock.monotonic()
            if left_s <= 0:
                raise self._not_connected()
            pause.wait(min(left_s, LOOK_S))
        return life

    def _not_connected(self) -> StoreUnavailable:
        return StoreUnavailable(
            f"ZooKeeper store {self.alias!r} at {self.address}: not connected.",
            store=self.alias,
            reason="not connected",
        )

    def _replies(self, requests: tuple[Request, ...], pending: Sequence[Pending]) -> list[Any]:
        """Return the replies, which have all arrived. Raises for any error but a conflict."""
        try:
            replies = [
                self._reply(request, each) for request, each in zip(requests, pending, strict=True)
            ]
        except NOT_ANSWERED as error:
            raise self._lost(requests, error) from error
        for reply in replies:
            if isinstance(reply, ZooKeeperDenied | OutcomeUnknown):
                raise self._failed(reply, requests, replies)
        return replies

    def _reply(self, request: Request, pending: Pending) -> Any:
        try:
            raw = pending.get()
        except NOT_ANSWERED:
            raise
        except AuthFailedError as error:
            raise StoreUnavailable(
                f"ZooKeeper store {self.alias!r}: authentication failed.", store=self.alias
            ) from error
        except ZookeeperError as error:
            raw = error
        if namespace.current is not None and isinstance(raw, list):
            raw = [restored(result) for result in raw]
        return reply_of(request, raw, store=self.alias)

    def _failed(
        self, error: CoordinationError, requests: Sequence[Request], replies: Sequence[Any]
    ) -> CoordinationError:
        """Return the error for the whole batch, in which another commit may have been applied."""
        may_be_applied = any(
            isinstance(request, Commit)
            and not isinstance(reply, ZooKeeperRefused | ZooKeeperDenied)
            and not all(isinstance(step, Check) for step in request.steps)
            for request, reply in zip(requests, replies, strict=True)
        )
        kind = OutcomeUnknown if may_be_applied else ZooKeeperDenied
        return kind(str(error), store=self.alias, reason=error.reason)

    def _lost(
        self, requests: tuple[Request, ...], error: Exception
    ) -> OutcomeUnknown | StoreUnavailable:
        reason = "no answer came" if isinstance(error, KazooTimeoutError) else type(error).__name__
        where = f"ZooKeeper store {self.alias!r} at {self.address}"
        if any(isinstance(each, Commit) for each in requests):
            return OutcomeUnknown(
                f"{where}: the outcome is unknown: {reason}.", store=self.alias, reason=reason
            )
        lost = StoreUnavailable if isinstance(error, KazooTimeoutError) else ReplyLost
        return lost(f"{where}: {reason}.", store=self.alias, reason=reason)

    def _tell(self, session: Session) -> None:
        for heard in list(self._heard):
            heard(session)

    def _forked(self) -> None:
        life = self._life
        self._start_afresh()
        if life is not None:
            life.forked()


class _Handler(SequentialThreadingHandler):
    """Runs kazoo's threads as Concord's own, so that no greenlet of them survives a fork."""

    def __init__(self) -> None:
        super().__init__()
        self.sleep_func = time.sleep  # kazoo bound its own on import, perhaps before gevent's patch

    def spawn(self, func: Callable[..., object], *args: Any, **kwargs: Any) -> threading.Thread:
        # `retire` waits for them.
        return runtime.start_thread(partial(func, *args, **kwargs), "concord-kazoo", joined=False)


class _Life:
    """One kazoo client, from its start until it is retired."""

    def __init__(self, store: ZooKeeperStore) -> None:
        self.client = KazooClient(
            hosts=store.hosts,
            timeout=store.requested_session_ms / 1000,
            connection_retry={**RECONNECT, "sleep_func": time.sleep},
            command_retry={"sleep_func": time.sleep},
            logger=logger,
            handler=_Handler(),
        )
        self._session_s = store.session_ms / 1000
        self._store = weakref.ref(store)
        self._retired = False
        self._down_since: float | None = None
        self._unanswered_since: float | None = None
        self._contact_at = -math.inf
        """When the last request was sent that the server answered."""
        self.left_behind: tuple[float, Pending] | None = None
        """When requests were sent last that somebody may not wait for, and the last of them."""
        self._record_granted_timeouts()
        self.client.add_listener(self._changed)
        # `start` would wait for as long as a whole session when it gives up.
        self.connected: threading.Event = self.client.start_async()

    @property
    def over(self) -> bool:
        """Whether this client will not serve any more.

        After a whole session without a connection the session is over. kazoo would go on with it,
        and a server that was set up anew refuses for ever a client that has seen a later change
        than itself (kazoo issue 42).
        """
        if self.client.client_state in (KeeperState.CLOSED, KeeperState.AUTH_FAILED):
            # CLOSED is also the state before the first attempt to connect.
            return self._down_since is not None
        down_since = self._down_since
        return down_since is not None and clock.monotonic() - down_since > self._session_s

    def send(self, request: Request, pending: Pending) -> None:
        """Send it; `pending` is told of the reply."""
        if (test := namespace.current) is not None and (store := self._store()) is not None:
            test.zookeeper_stores.add(store)
            request = namespaced(request, root=store.root, name=test.name)
        # The same call as kazoo's own methods make, for requests that it has no method for.
        self.client._call(encoded(request), pending)

    def wait_for(self, pending: Awaited, *, sent_at: float, until: float) -> None:
        """Wait for one reply. Raises KazooTimeoutError at `until`.

        A deadline may be longer than the session, so the wait is interrupted to check for silence.
        """
        while not pending.wait(min(until - clock.monotonic(), self._session_s / SILENCE_CHECKS)):
            self._unanswered(sent_at)
            if clock.monotonic() >= until:
                raise KazooTimeoutError
        if pending.answered():
            self._answered(sent_at)

    def _answered(self, sent_at: float) -> None:
        self._unanswered_since = None
        self._contact_at = max(self._contact_at, sent_at)

    def _unanswered(self, sent_at: float) -> None:
        if self._unanswered_since is None:
            self._unanswered_since = sent_at
        self.check_silence()

    def look_back(self) -> None:
        """Note whether what was begun last, and perhaps not waited for, is still unanswered."""
        if self.left_behind is None:
            return
        at, pending = self.left_behind
        if pending.ready():
            self._unanswered_since = None
        elif clock.monotonic() - at > SILENT_S:
            self._unanswered(at)

    def check_silence(self) -> None:
        """Cut the connection when the server is silent.

        kazoo takes a request for a ping and waits for its answer for ever, so with enough requests
        it never notices. The session lasts for one timeout from the last contact: the last request
        that was answered, or a ping up to a third of the timeout before the silence. Cutting after
        two thirds lets the holder learn before the server ends its session.
        """
        since, third_s = self._unanswered_since, self._session_s / 3
        if since is None or not self.connected.is_set():
            return
        if clock.monotonic() > max(self._contact_at, since - third_s) + 2 * third_s:
            self._unanswered_since = None
            with contextlib.suppress(OSError, AttributeError):
                # Its thread reads the end and connects again, with the same session.
                self.client._connection._socket.shutdown(2)

    def _record_granted_timeouts(self) -> None:
        """Read the session timeout from each handshake: kazoo does not keep it."""
        connection = self.client._connection
        invoke = connection._invoke

        def invoke_and_record(timeout: float, request: object, xid: int | None = None) -> Any:
            sent_at = clock.monotonic()
            reply = invoke(timeout, request, xid)
            if isinstance(request, Connect) and (granted_ms := reply[0].time_out) > 0:
                self._session_s, self._contact_at = granted_ms / 1000, sent_at
                if (store := self._store()) is not None and not self._retired:
                    store.session_ms = granted_ms
            return reply

        connection._invoke = invoke_and_record

    def retire(self) -> threading.Thread:
        """End the session in a thread of its own: that may take as long as a session."""
        self._retired = True
        return runtime.start_thread(self._end, "concord-zookeeper-end")

    def forked(self) -> None:
        """Let go, in a forked child, of what belongs to the parent."""
        self._retired = True
        atexit.unregister(self.client.handler.stop)
        connection = self.client._connection
        for each in (connection._socket, connection._read_sock, connection._write_sock):
            if each is not None:
                # The number alone: closing a TLS socket would speak to the server.
                with contextlib.suppress(OSError):
                    os.close(each.detach())

    def _end(self) -> None:
        try:
            self.client.stop()
            self.client.close()
        except Exception:
            logger.debug("A session with ZooKeeper was not closed.", exc_info=True)

    def _changed(self, state: str) -> None:
        if state == KazooState.CONNECTED:
            self._down_since = None
            self._unanswered_since = None
        elif self._down_since is None:
            self._down_since = clock.monotonic()
        store = self._store()
        if store is not None and not self._retired:
            store._tell(_SESSIONS[state])


_SESSIONS = {
    KazooState.CONNECTED: Session.CONNECTED,
    KazooState.SUSPENDED: Session.SUSPENDED,
    KazooState.LOST: Session.LOST,
}

_stores: "weakref.WeakSet[ZooKeeperStore]" = weakref.WeakSet()


def _close_all() -> None:
    """Close the sessions, so that what this process holds is free at once and not after them."""
    runtime.check_fork()
    lives = [life for store in list(_stores) if (life := store._life) is not None]
    ends = [life.retire() for life in lives]
    until = clock.monotonic() + END_S
    for end in ends:
        end.join(max(0.0, until - clock.monotonic()))


atexit.register(_close_all)

__all__ = ["Session", "ZooKeeperRefused", "ZooKeeperStore"]
