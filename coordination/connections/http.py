"""A minimal HTTP/1.1 client with one deadline for the whole request.

It sends only POST, follows no redirects and keeps connections alive. Clients such as urllib3 and
httpx apply their timeout to each socket read, so a server that trickles bytes can block their
caller indefinitely. Here every wait ends at the request's deadline. `http.client` is used only
to parse the response.
"""

import io
import select
import socket
import ssl
from collections import deque
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import lru_cache
from http.client import HTTPException, HTTPResponse
from typing import Any, cast
from urllib.parse import SplitResult, urlsplit

from coordination import runtime
from coordination.runtime import clock, deadlines
from coordination.runtime.wakeup import Wakeup

REPLY_BYTES_MAX = 1024 * 1024
IDLE_MAX = 8
"""The most idle connections kept for one server."""
IDLE_S = 30.0
"""How long an idle connection is reused. Many servers close theirs after a minute."""
CATCH_UP_S = 0.25
"""How long a caller that was stalled past its deadline may read a response that has arrived."""


class NoHttpReply(Exception):
    """No complete response arrived, so the server may or may not have processed the request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpReply:
    """A complete HTTP response, with any status."""

    status: int
    headers: Mapping[str, str]
    """The response headers, by lowercase name."""
    body: bytes


class _StaleConnection(Exception):
    """A reused connection was closed before the first byte of the response."""


_CLOSED = (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""The errors that mean that the server has closed the connection."""

Origin = tuple[str, str, int, str | None]
"""The key by which idle connections are pooled: scheme, host, port and CA file."""


class _HttpConnection:
    """One connection and the time of its last use."""

    def __init__(self, origin: Origin, until: float) -> None:
        self.origin = origin
        self.socket = _connect(origin, until)
        self.used_at = clock.monotonic()

    def usable(self) -> bool:
        """Return whether the idle connection can be reused: recently used, with no unread data."""
        if clock.monotonic() - self.used_at > IDLE_S:
            return False
        poll = select.poll()
        poll.register(self.socket, select.POLLIN)
        return not poll.poll(0)

    def close(self) -> None:
        with suppress(OSError):
            self.socket.close()


class _DeadlineReader(io.RawIOBase):
    """Reads from a socket, and times out at one fixed deadline that all reads share."""

    def __init__(self, sock: socket.socket, until: float) -> None:
        self._socket, self._until = sock, until
        self.has_data = False
        self._is_late = False

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        if not self._is_late and (now := clock.monotonic()) >= self._until:
            self._is_late, self._until = True, now + CATCH_UP_S
        self._socket.settimeout(_seconds_left(self._until))
        size = self._socket.recv_into(buffer)
        self.has_data = self.has_data or size > 0
        return size

    def makefile(self, *_mode: str) -> io.BufferedReader:
        """Return a buffered reader. `http.client` calls this on its socket."""
        return io.BufferedReader(self)


class _HttpPool:
    """A pool of this process's idle HTTP connections, grouped by scheme, host, port and CA file."""

    def __init__(self) -> None:
        self._mutex = runtime.mutex()
        self._idle: dict[Origin, deque[_HttpConnection]] = {}

    def take(self, origin: Origin) -> _HttpConnection | None:
        runtime.check_fork()
        while True:
            with self._mutex:
                idle = self._idle.get(origin)
                if not idle:
                    return None
                connection = idle.pop()
            if connection.usable():
                return connection
            connection.close()

    def put(self, connection: _HttpConnection) -> None:
        connection.used_at = clock.monotonic()
        with self._mutex:
            idle = self._idle.setdefault(connection.origin, deque())
            idle.append(connection)
            oldest = idle.popleft() if len(idle) > IDLE_MAX else None
        if oldest is not None:
            oldest.close()

    def close_all(self) -> None:
        with self._mutex:
            connections = [connection for idle in self._idle.values() for connection in idle]
            self._idle.clear()
        for connection in connections:
            connection.close()

    def reset_after_fork(self) -> None:
        """Drop the inherited connections in a forked child. The parent continues to use them."""
        # Another thread of the parent may have held the mutex at the fork.
        self._mutex = runtime.mutex()
        self.close_all()


_pool = _HttpPool()
runtime.register(reset=_pool.reset_after_fork)


def post(
    url: str, body: bytes, headers: Mapping[str, str], *, until: float, ca: str | None = None
) -> HttpReply:
    """Send a POST request and return the response.

    If a reused connection turns out to be closed, the request is sent once more on a new one, so it
    must be idempotent.

    Args:
        until: the deadline for the whole call, in monotonic seconds.
        ca: a file of trusted CA certificates, or None for the system's.

    Raises:
        NoHttpReply: connecting failed, the deadline passed, or the response is invalid or too
            large.
    """
    parts = urlsplit(url)
    request = _request(parts, body, headers)
    until = deadlines.cap(until)
    try:
        idle = _pool.take(_origin(parts, ca))
        if idle is not None:
            with suppress(_StaleConnection):
                return _round_trip(idle, request, until, reused=True)
        return _round_trip(_HttpConnection(_origin(parts, ca), until), request, until, reused=False)
    except TimeoutError as error:
        raise NoHttpReply(f"{_display_url(parts)} did not answer in time") from error
    except (OSError, HTTPException, ValueError) as error:
        raise NoHttpReply(f"{_display_url(parts)}: {type(error).__name__}: {error}") from error


def target_of(url: str) -> str:
    """Return the path and query of a URL, as they appear in the request line."""
    parts = urlsplit(url)
    path = parts.path or "/"
    return f"{path}?{parts.query}" if parts.query else path


def close_idle() -> None:
    """Close all idle connections."""
    _pool.close_all()


def _request(parts: SplitResult, body: bytes, headers: Mapping[str, str]) -> bytes:
    lines = [
        f"POST {target_of(parts.geturl())} HTTP/1.1",
        f"Host: {parts.netloc}",
        "Accept-Encoding: identity",
        "User-Agent: concord",
        f"Content-Length: {len(body)}",
        *(f"{name}: {value}" for name, value in headers.items()),
    ]
    if any("\r" in line or "\n" in line for line in lines):
        raise ValueError("a header must not contain a line break.")
    return "\r\n".join([*lines, "", ""]).encode("ascii") + body


def _round_trip(
    connection: _HttpConnection, request: bytes, until: float, *, reused: bool
) -> HttpReply:
    stream = _DeadlineReader(connection.socket, until)
    try:
        # Python applies the timeout to the whole `sendall`, not to each write.
        connection.socket.settimeout(_seconds_left(until))
        connection.socket.sendall(request)
        with HTTPResponse(cast("socket.socket", stream), method="POST") as response:
            response.begin()
            reply = HttpReply(
                status=response.status,
                headers={name.lower(): value for name, value in response.getheaders()},
                body=_read(response),
            )
    except BaseException as error:
        connection.close()
        if reused and not stream.has_data and isinstance(error, _CLOSED):
            raise _StaleConnection from error
        raise
    if response.will_close:
        connection.close()
    else:
        _pool.put(connection)
    return reply


def _read(response: HTTPResponse) -> bytes:
    """Read the body. Raises ValueError if it is too large or incomplete."""
    body = response.read(REPLY_BYTES_MAX + 1)
    if len(body) > REPLY_BYTES_MAX:
        raise ValueError(f"the response has more than {REPLY_BYTES_MAX} bytes")
    if response.length:
        raise ValueError("the response is cut off")
    return body


def _connect(origin: Origin, until: float) -> socket.socket:
    scheme, host, port, ca = origin
    sock = _connect_tcp(host, port, until)
    if scheme == "http":
        return sock
    try:
        sock.settimeout(_seconds_left(until))
        return _context(ca).wrap_socket(sock, server_hostname=host)
    except BaseException:
        sock.close()
        raise


def _connect_tcp(host: str, port: int, until: float) -> socket.socket:
    """Connect to the first of the host's addresses that accepts, within the deadline."""
    last_error: OSError | None = None
    addresses = _resolve(host, port, until)
    for index, (family, kind, protocol, _name, address) in enumerate(addresses):
        try:
            with ExitStack() as on_error:
                sock = on_error.enter_context(socket.socket(family, kind, protocol))
                # An address that drops packets must leave time for the others.
                sock.settimeout(_seconds_left(until) / (len(addresses) - index))
                sock.connect(address)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                on_error.pop_all()
                return sock
        except OSError as error:
            last_error = error
    raise last_error or OSError(f"{host} has no address")


def _resolve(host: str, port: int, until: float) -> list[Any]:
    """Return the host's addresses. The lookup runs in a thread, because it takes no timeout."""
    results: list[list[Any] | Exception] = []
    done = Wakeup()

    def look_up() -> None:
        try:
            results.append(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except (OSError, ValueError) as error:
            results.append(error)
        done.notify()

    left_s = _seconds_left(until)
    runtime.start_thread(look_up, "concord-dns", joined=False)
    if not done.wait(left_s):
        raise TimeoutError("the DNS lookup timed out")
    if isinstance(results[0], Exception):
        raise results[0]
    return results[0]


def _seconds_left(until: float) -> float:
    left = until - clock.monotonic()
    if left <= 0:
        raise TimeoutError("the deadline has passed")
    return left


@lru_cache(maxsize=32)
def _context(ca: str | None) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=ca)


def _origin(parts: SplitResult, ca: str | None) -> Origin:
    port = parts.port or (443 if parts.scheme == "https" else 80)
    return parts.scheme, parts.hostname or "", port, ca


def _display_url(parts: SplitResult) -> str:
    """Format a URL for messages, without the query, which may contain a secret."""
    return f"{parts.scheme}://{parts.netloc}{parts.path}"


runtime.register(after_patch=_context.cache_clear)
