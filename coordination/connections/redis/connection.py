"""A single connection to Redis, and a Pub/Sub subscription that uses such a connection.

Once redis-py has logged in, this module reads and writes the socket directly, always with a
deadline.
"""

import contextlib
import os
import select
import socket
import ssl
import struct
import sys
from collections.abc import Callable
from itertools import chain
from typing import Any, ClassVar

import hiredis
import redis

from coordination.connections.redis.commands import encode_commands
from coordination.connections.redis.errors import RedisReplyError
from coordination.runtime import clock, deadlines
from coordination.runtime.finalizers import quiet_at_exit

NO_TIME_LEFT = "the call's deadline has passed"
_READ_BYTES = 65_536
_RECV_TIMEOUT_S = 0.25
"""The socket's receive timeout: how long one `recv` blocks in the kernel."""
_PENDING = object()
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class RedisConnectionLost(Exception):
    """The connection was refused or broke, or the server did not respond by the deadline."""


class RedisConnection:
    """A connection that serves one call at a time."""

    _sockets: ClassVar[set[socket.socket]] = set()
    """Keeps the garbage collector from finalizing a socket, with a warning, before `__del__`."""

    def __init__(self, sock: socket.socket, *, release: Callable[[], object]) -> None:
        """Take over a socket that is logged in. `release` returns it to the pool that opened it."""
        self._pid = os.getpid()
        self._socket = sock
        self._release: Callable[[], object] | None = release
        self._sockets.add(sock)
        # Python's socket timeouts cost three more system calls in each direction. A kernel timeout
        # also saves a poll, but works only on plain sockets, not on those of TLS or gevent.
        # macOS ignores MSG_DONTWAIT when sending, so a write there could outlast its deadline.
        self._is_blocking = type(sock).__module__ == "socket" and sys.platform == "linux"
        self._nonblocking_flag = socket.MSG_DONTWAIT if self._is_blocking else 0
        sock.setblocking(self._is_blocking)
        if self._is_blocking:
            limit = struct.pack("ll", 0, int(_RECV_TIMEOUT_S * 1e6))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, limit)
        self._encrypted = isinstance(sock, ssl.SSLSocket)
        self._reader = hiredis.Reader(
            protocolError=RedisConnectionLost, replyError=RedisReplyError, notEnoughData=_PENDING
        )
        self._poll = select.poll()
        self._poll.register(sock, select.POLLIN)
        self._unsent = b""

    @quiet_at_exit
    def __del__(self) -> None:
        # This uses no global name, because those are gone while the interpreter exits.
        if (sock := self.__dict__.get("_socket")) is not None:
            self._sockets.discard(sock)
            sock.close()

    def usable(self) -> bool:
        """Return whether this idle connection can be reused: it has no unread data and no EOF."""
        return not self._poll.poll(0)

    def send(self, data: bytes, until: float) -> None:
        """Write packed commands. Raises RedisConnectionLost unless all is written by ``until``."""
        try:
            if clock.monotonic() >= until and not deadlines.least_wait_s():
                raise TimeoutError
            sent = self._write(data, until) if data else 0
            while sent < len(data):
                sent += self._write(data[sent:], until)
        except OSError as error:
            raise RedisConnectionLost(describe_failure(error, "writing")) from error

    def read(self, until: float) -> Any:
        """Return the next reply. An error reply is returned, not raised.

        Raises RedisConnectionLost if the connection breaks or the deadline `until` passes.
        """
        reply = self._reader.gets()
        while reply is _PENDING:
            self._receive(until)
            reply = self._reader.gets()
        # RESP3 has a map where RESP2 has a list of keys and values.
        return list(chain.from_iterable(reply.items())) if type(reply) is dict else reply

    def call(self, *command: str, until: float) -> Any:
        """Send one command and return its reply. Raises RedisConnectionLost or RedisReplyError."""
        self.send(encode_commands([command]), until)
        reply = self.read(until)
        if isinstance(reply, RedisReplyError):
            raise reply
        return reply

    def next(self, until: float) -> Any:
        """Return the next message from the server, or None if none arrives in time.

        Raises RedisConnectionLost if the connection breaks.
        """
        reply = self._reader.gets()
        while reply is _PENDING:
            left_s = until - clock.monotonic()
            if not self._poll.poll(max(0.0, left_s) * 1000):
                return None
            self._receive(until + 1)  # the data has arrived, so read it even at the deadline
            reply = self._reader.gets()
        return reply

    def buffered(self) -> list[Any]:
        """Return the messages that are already in the read buffer, without a system call."""
        replies = []
        while (reply := self._reader.gets()) is not _PENDING:
            replies.append(reply)
        return replies

    def begin(self, data: bytes) -> None:
        """Start sending the encoded commands, without blocking.

        This writes as much as the socket accepts now. Later calls to `advance` write the rest.
        """
        self._unsent = data
        self._write_now()

    def advance(self, replies: list[Any], count: int) -> bool:
        """Append the replies that have arrived to `replies`. Return True once there are `count`.

        Never blocks. Raises RedisConnectionLost.
        """
        if self._unsent:
            self._write_now()
        # Read until the socket would block: poll does not report data that TLS has already
        # decrypted.
        while len(replies) < count:
            reply = self._reader.gets()
            if reply is not _PENDING:
                replies.append(reply)
                continue
            try:
                data = self._socket.recv(_READ_BYTES, self._nonblocking_flag)
            except _WOULD_BLOCK:
                return False
            except OSError as error:
                raise RedisConnectionLost(describe_failure(error, "reading")) from error
            if not data:
                raise RedisConnectionLost("the server closed the connection")
            self._reader.feed(data)
        return True

    @property
    def is_unsent(self) -> bool:
        """Whether part of the commands is still waiting to be written."""
        return bool(self._unsent)

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self._socket.fileno()

    def _write_now(self) -> None:
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent, self._nonblocking_flag) :]
        except _WOULD_BLOCK:
            return
        except OSError as error:
            raise RedisConnectionLost(describe_failure(error, "writing")) from error

    def _write(self, data: bytes, until: float) -> int:
        """Write as much of `data` as the socket accepts, and return the number of bytes written.

        If the socket accepts nothing, wait until it is ready and return 0, so that the caller tries
        again.
        """
        try:
            if sent := self._socket.send(data, self._nonblocking_flag):
                return sent
            _wait_ready(self._writable(), until)  # gevent's TLS socket returns 0 when it is full
        except ssl.SSLWantReadError:
            _wait_ready(self._poll, until)
        except BlockingIOError, ssl.SSLWantWriteError:
            _wait_ready(self._writable(), until)
        return 0

    def _recv(self, until: float) -> bytes:
        if least_s := deadlines.least_wait_s():
            until = max(until, clock.monotonic() + least_s)
        while self._is_blocking and until - clock.monotonic() > _RECV_TIMEOUT_S:
            try:
                return self._socket.recv(_READ_BYTES)
            except BlockingIOError:
                continue
        # poll does not report data that TLS has already decrypted, so with TLS read first.
        if not self._encrypted:
            _wait_ready(self._poll, until)
        while True:
            try:
                return self._socket.recv(_READ_BYTES)
            except BlockingIOError, ssl.SSLWantReadError:
                _wait_ready(self._poll, until)
            except ssl.SSLWantWriteError:
                _wait_ready(self._writable(), until)

    def _writable(self) -> select.poll:
        poll = select.poll()
        poll.register(self._socket, select.POLLOUT)
        return poll

    def _receive(self, until: float) -> None:
        try:
            data = self._recv(until)
        except OSError as error:
            raise RedisConnectionLost(describe_failure(error, "reading")) from error
        if not data:
            raise RedisConnectionLost("the server closed the connection")
        self._reader.feed(data)

    def shutdown(self) -> None:
        """Shut the connection down, but leave closing the descriptor to the reading thread."""
        # SSLSocket.shutdown turns TLS off first, so another thread could still send in clear text.
        sock: Any = super(ssl.SSLSocket, self._socket) if self._encrypted else self._socket
        with contextlib.suppress(OSError):  # the server closed it first
            sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket. Does nothing if it is already closed."""
        release, self._release = self._release, None
        try:
            # A shutdown also ends the copies that a fork made, so only the parent may send it.
            if release is not None and self._pid == os.getpid():
                self.shutdown()
                release()
        finally:
            with contextlib.suppress(OSError):
                self._socket.close()


def _wait_ready(poll: select.poll, until: float) -> None:
    # After a stall past the deadline, poll() returns without looking at the socket again.
    if not (poll.poll(max(0.0, until - clock.monotonic()) * 1000) or poll.poll(0)):
        raise TimeoutError


def describe_failure(error: Exception, activity: str) -> str:
    """Describe why a connection failed, for an error message."""
    if isinstance(error, TimeoutError | redis.TimeoutError):
        return f"no answer in time while {activity}"
    return f"{str(error).rstrip('.')} while {activity}"


class RedisSubscription:
    """A connection that only receives the messages of its channels."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection
        self._is_disconnected = False

    def message(self, seconds: float) -> bytes | None:
        """Return the next message, or None after `seconds` or as soon as the connection breaks."""
        if self._is_disconnected:
            return None
        try:
            reply = self._connection.next(clock.monotonic() + seconds)
        except RedisConnectionLost:
            self._is_disconnected = True
            return None
        return None if reply is None else reply[-1]

    def messages(self, seconds: float) -> list[bytes]:
        """Return all received messages, waiting up to `seconds` for the first."""
        first = self.message(seconds)
        if first is None:
            return []
        return [first, *[reply[-1] for reply in self._connection.buffered()]]

    @property
    def is_disconnected(self) -> bool:
        """Whether the connection was lost or closed, so that no more messages can arrive."""
        return self._is_disconnected

    @property
    def is_idle(self) -> bool:
        """Whether the connection is open, as far as this process can see, and has no message.

        Any number of threads may read this at once, so each has a `poll` object of its own.
        """
        poll = select.poll()
        try:
            poll.register(self._connection, select.POLLIN)
        except ValueError:  # it is closed
            return False
        return not poll.poll(0)

    def shutdown(self) -> None:
        """Disconnect from another thread. A waiting `message` call returns at once."""
        self._connection.shutdown()

    def close(self) -> None:
        """Unsubscribe by closing the connection."""
        self._is_disconnected = True
        self._connection.close()
