"""One connection to Redis: opened by redis-py, used raw, with a deadline for everything."""

import contextlib
import select
import socket
import ssl
import struct
from itertools import chain
from typing import Any

import hiredis
from redis.connection import AbstractConnection
from redis.exceptions import TimeoutError as RedisTimeoutError

from coordination import clock
from coordination.connections.redis_errors import RedisReplyError

_READ_BYTES = 65_536
_BLOCKS_S = 0.25
"""How long the kernel waits for a reply by itself."""
_PENDING = object()
_NOT_NOW = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class WireLost(Exception):
    """The socket cannot be used: refused, cut, or silent until the deadline."""


class Wire:
    """One connection with at most one exchange under way."""

    def __init__(self, connection: AbstractConnection) -> None:
        sock = connection._get_socket()  # redis-py has no public name for the connected socket
        if sock is None:
            raise WireLost("not connected")
        # Python's own deadlines take three more calls of the system each way. Where the kernel can
        # keep one a poll is saved, too; sockets of TLS and gevent are none of its own.
        self._blocks = type(sock).__module__ == "socket"
        self._now = socket.MSG_DONTWAIT if self._blocks else 0
        sock.setblocking(self._blocks)
        if self._blocks:
            limit = struct.pack("ll", 0, int(_BLOCKS_S * 1e6))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, limit)
        self._connection = connection
        self._socket = sock
        self._encrypted = isinstance(sock, ssl.SSLSocket)
        self._reader = hiredis.Reader(
            protocolError=WireLost, replyError=RedisReplyError, notEnoughData=_PENDING
        )
        self._poll = select.poll()
        self._poll.register(sock, select.POLLIN)
        self._unsent = b""

    def usable(self) -> bool:
        """Tell whether the idle connection is open and clean: a silent one has no event."""
        return not self._poll.poll(0)

    def send(self, data: bytes, until: float) -> None:
        """Write packed commands; WireLost when not all of it left before ``until``."""
        try:
            left(until)
            sent = 0
            while sent < len(data):
                sent += self._write(data[sent:] if sent else data, until)
        except OSError as error:
            raise WireLost(reason(error, "writing")) from error

    def read(self, until: float) -> Any:
        """Return one reply, error replies as values; WireLost when it is not whole in time."""
        reply = self._reader.gets()
        while reply is _PENDING:
            self._receive(until)
            reply = self._reader.gets()
        # RESP3 has a map where RESP2 has a list of keys and values.
        return list(chain.from_iterable(reply.items())) if type(reply) is dict else reply

    def ask(self, *command: str, until: float) -> Any:
        """Send one command and return its reply. Raises WireLost or RedisReplyError."""
        self.send(hiredis.pack_command(command), until)  # type: ignore[arg-type]
        reply = self.read(until)
        if isinstance(reply, RedisReplyError):
            raise reply
        return reply

    def next(self, until: float) -> Any:
        """Return a message that the server sends by itself, or None when none came in time.

        Raises WireLost when the connection is cut.
        """
        reply = self._reader.gets()
        while reply is _PENDING:
            left_s = until - clock.monotonic()
            if not self._poll.poll(max(0.0, left_s) * 1000):
                return None
            self._receive(until + 1)  # it is there; that the time is up just now is no matter
            reply = self._reader.gets()
        return reply

    def buffered(self) -> list[Any]:
        """What the server sent by itself and is here already, without asking the system."""
        replies = []
        while (reply := self._reader.gets()) is not _PENDING:
            replies.append(reply)
        return replies

    def begin(self, data: bytes) -> None:
        """Write what fits of packed commands; `advance` writes the rest."""
        self._unsent = data
        self._write_now()

    def advance(self, replies: list[Any], number: int) -> bool:
        """Put those of `number` replies that have come behind the others; True once all have.

        Never waits. Raises WireLost.
        """
        if self._unsent:
            self._write_now()
        # Until nothing is left: of what is decrypted already the socket does not tell.
        while len(replies) < number:
            reply = self._reader.gets()
            if reply is not _PENDING:
                replies.append(reply)
                continue
            try:
                data = self._socket.recv(_READ_BYTES, self._now)
            except _NOT_NOW:
                return False
            except OSError as error:
                raise WireLost(reason(error, "reading")) from error
            if not data:
                raise WireLost("the server closed the connection")
            self._reader.feed(data)
        return True

    @property
    def is_unsent(self) -> bool:
        """Whether something waits for room to be written."""
        return bool(self._unsent)

    def fileno(self) -> int:
        """The socket's."""
        return self._socket.fileno()

    def _write_now(self) -> None:
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent, self._now) :]
        except _NOT_NOW:
            return
        except OSError as error:
            raise WireLost(reason(error, "writing")) from error

    def _write(self, data: bytes, until: float) -> int:
        """Write what fits, and wait for room where nothing does; returns how much it was."""
        try:
            if sent := self._socket.send(data, self._now):
                return sent
            _await(self._writable(), until)  # gevent's TLS socket returns 0 when it is full
        except ssl.SSLWantReadError:
            _await(self._poll, until)
        except (BlockingIOError, ssl.SSLWantWriteError):
            _await(self._writable(), until)
        return 0

    def _arrived(self, until: float) -> bytes:
        while self._blocks and left(until) > _BLOCKS_S:
            try:
                return self._socket.recv(_READ_BYTES)
            except BlockingIOError:
                continue
        # What is decrypted already is seen by no poll, so there it is read first.
        if not self._encrypted:
            _await(self._poll, until)
        while True:
            try:
                return self._socket.recv(_READ_BYTES)
            except (BlockingIOError, ssl.SSLWantReadError):
                _await(self._poll, until)
            except ssl.SSLWantWriteError:
                _await(self._writable(), until)

    def _writable(self) -> select.poll:
        poll = select.poll()
        poll.register(self._socket, select.POLLOUT)
        return poll

    def _receive(self, until: float) -> None:
        try:
            data = self._arrived(until)
        except OSError as error:
            raise WireLost(reason(error, "reading")) from error
        if not data:
            raise WireLost("the server closed the connection")
        self._reader.feed(data)

    def shut(self) -> None:
        """End the connection, but leave the descriptor to the thread that reads from it."""
        with contextlib.suppress(OSError):  # the server did it first
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket; harmless when closed already."""
        self._connection.disconnect()  # type: ignore[no-untyped-call]


def _await(poll: select.poll, until: float) -> None:
    if not poll.poll(left(until) * 1000):
        raise TimeoutError


def left(until: float) -> float:
    """Seconds from now. Raises TimeoutError when it is over."""
    remaining = until - clock.monotonic()
    if remaining <= 0:
        raise TimeoutError
    return remaining


def reason(error: Exception, doing: str) -> str:
    """Why a wire was lost."""
    if isinstance(error, TimeoutError | RedisTimeoutError):
        return f"no answer in time while {doing}"
    return f"{str(error).rstrip('.')} while {doing}"
