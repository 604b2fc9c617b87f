"""One non-blocking connection to RabbitMQ, with its buffers, channels and heartbeats.

py-amqp opens it (address, TLS, handshake) and assembles frames into methods. After the handshake
this module reads and writes the socket itself, because py-amqp blocks on a frozen server and makes
a system call for each part of a frame.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import struct
from typing import Any

import amqp

from coordination.connections import tls
from coordination.connections.rabbitmq import amqp_patches
from coordination.connections.rabbitmq.address import RabbitMQAddress
from coordination.connections.rabbitmq.channel import Channel
from coordination.connections.rabbitmq.errors import NOT_FOUND, RabbitMQLost, RabbitMQRefused
from coordination.connections.rabbitmq.pending_calls import Steps
from coordination.runtime import clock

REFUSED_S = 5.0
_READ_BYTES = 262_144
_FRAME_END = 0xCE
_CONTENT_HEADER = 2
"""The AMQP frame type of a content header, which holds a message's body size and properties."""
_PROPERTIES_AT, _NO_PROPERTIES = 12, b"\0\0"
# Before 5.4, py-amqp reads a short integer as a string, and so runs past the end of the headers.
_UNREADABLE = (ValueError, OverflowError, OSError, IndexError, struct.error, amqp.AMQPError)
_CONNECTION_ERRORS = (OSError, amqp.AMQPError, ssl.SSLError, UnicodeError)


class RabbitMQConnection:
    """A connection to RabbitMQ. Only the I/O thread of its `RabbitMQStore` may use it."""

    def __init__(self, address: RabbitMQAddress, *, connect_s: float, prefix: str) -> None:
        """Connect, or raise RabbitMQLost."""
        if problem := tls.file_problem(address.files):
            raise RabbitMQLost(problem)
        self._prefix = prefix
        self._channel_max = address.channel_max
        self.blocked = False
        """Whether the server is blocking publishers because it is short of memory or disk."""
        self._channels: dict[int, Channel] = {}
        self._confirm_channel: Channel | None = None
        self._browse_channel: Channel | None = None
        self._spare: list[Channel] = []
        self._running_calls = 0
        self._is_closed = False
        self.declared: set[object] = set()
        """Identifies the queues and exchanges that were already declared on this connection."""
        self._outgoing, self._incoming = bytearray(), bytearray()
        user_timeout = getattr(socket, "TCP_USER_TIMEOUT", None)  # only Linux has it
        # The type stub lacks the inherited members.
        connection_class: Any = amqp.Connection
        self._connection = connection_class(
            **address.options,
            connect_timeout=connect_s,
            client_properties={
                "product": "Concord",
                "connection_name": "concord",
                "information": f"process {os.getpid()}",
            },
            on_blocked=lambda _reason: self._set_blocked(blocked=True),
            on_unblocked=lambda: self._set_blocked(blocked=False),
            # The default of one second would close connections to a server that is only busy.
            socket_settings={user_timeout: 10_000} if user_timeout else {},
        )
        try:
            self._connection.connect()
        except _CONNECTION_ERRORS as error:
            with contextlib.suppress(Exception):
                self._connection.collect()
            failure = tls.with_advice(str(error)) if address.tls else error
            raise RabbitMQLost(f"cannot connect: {failure}", reason=str(error)) from error
        self._socket: socket.socket = self._connection.sock
        self._socket.setblocking(False)
        amqp_patches.redirect_frames(self._connection, self)

    @property
    def fd(self) -> int:
        """The socket's file descriptor."""
        return self._socket.fileno()

    @property
    def has_unsent_data(self) -> bool:
        """Whether the write buffer holds data."""
        return bool(self._outgoing)

    @property
    def idle(self) -> bool:
        """Whether no call is running, and no channel expects a reply, confirm or delivery."""
        return not (self._running_calls or any(each.busy for each in self._channels.values()))

    def in_use_by[T](self, steps: Steps[T]) -> Steps[T]:
        """Run a call, which needs this connection even while it waits for another one's channel."""
        self._running_calls += 1
        try:
            return (yield from steps)
        finally:
            self._running_calls -= 1

    def channel(self) -> Steps[Channel]:
        """Open a new channel. Raises RabbitMQLost if the connection is closed or has none left."""
        if self._is_closed:
            raise RabbitMQLost("the connection is closed")
        channel_max = min(self._connection.channel_max, self._channel_max)
        number = next(
            (each for each in range(1, channel_max + 1) if each not in self._channels), None
        )
        if number is None:
            raise RabbitMQLost(
                f"all {channel_max} channels are in use. Raise channel_max: each queue that this "
                "process consumes from needs one channel"
            )
        channel = Channel(self, number, self._prefix)
        self._channels[number] = self._connection.channels[number] = channel
        yield channel.send_open()
        return channel

    def confirm_channel(self) -> Steps[Channel]:
        """Return the channel for publishing with publisher confirms, opening one if necessary.

        If a full queue rejects a message, the channel is replaced `REFUSED_S` seconds later,
        because RabbitMQ 3.10 keeps rejecting messages on that channel even after the queue's length
        limit is removed. A new channel always accepts its first message, so a full queue grows by
        one message with each replacement.
        """
        channel = self._confirm_channel
        refused_at = None if channel is None else channel.refused_at
        if channel and refused_at and clock.monotonic() > refused_at + REFUSED_S:
            channel.retire()
            channel = None
        if channel is None or channel.retired or not channel.open:
            channel = yield from self.channel()
            yield channel.confirm()
            self._confirm_channel = channel
        return channel

    def browse_channel(self) -> Steps[Channel]:
        """Return the long-lived channel for browsing a queue's messages, opening it if necessary.

        The channel is not closed after use, because that could lose acks: RabbitMQ forwards acks to
        a quorum queue in batches, and drops those not yet forwarded when the channel closes.
        """
        if self._browse_channel is None or not self._browse_channel.open:
            self._browse_channel = yield from self.channel()
        return self._browse_channel

    def has_exchange(self, name: str) -> Steps[bool]:
        """Return whether an exchange exists."""
        channel = yield from self._borrow_channel()
        try:
            yield channel.declare_exchange(name, "", passive=True)
        except RabbitMQRefused as error:
            if error.status != NOT_FOUND:
                raise
            return False
        self._spare.append(channel)
        return True

    def count(self, queue: str) -> Steps[int]:
        """Return the number of ready messages in a queue.

        RabbitMQ reports 0 for a queue that is down or slow to respond. Raises RabbitMQRefused if
        the queue does not exist.
        """
        channel = yield from self._borrow_channel()
        _, ready, _ = yield channel.declare_passive(queue)
        self._spare.append(channel)
        return int(ready)

    def count_or_fail(self, queue: str) -> Steps[int]:
        """Return the number of ready messages in a queue, or fail if the queue is down.

        `count` returns 0 for a queue that is down. To distinguish that from an empty queue, this
        method tries to fetch a message, and requeues it if there is one. If the queue is down, the
        fetch makes the server close the connection.
        """
        channel = yield from self._borrow_channel()
        _, ready, consumers = yield channel.declare_passive(queue)
        if ready == consumers == 0:
            # Only a queue that is up replies to a get. It has no consumer that would miss the
            # message.
            message = yield channel.get(queue)
            if message is not None:
                channel.requeue(message.tag)
                ready = 1
        self._spare.append(channel)
        return int(ready)

    def _borrow_channel(self) -> Steps[Channel]:
        """Return an unused channel for one request, opening a new one if there is none.

        If the request succeeds, the caller appends the channel to `_spare` for reuse.
        """
        self._spare = [channel for channel in self._spare if channel.open]
        return self._spare.pop() if self._spare else (yield from self.channel())

    def remove_channel(self, channel: Channel) -> None:
        """Free the number of a closed channel."""
        self._channels.pop(channel.number, None)
        if self._connection.channels:
            self._connection.channels.pop(channel.number, None)

    def write(
        self,
        data: Any,
        method: tuple[int, int] | None = None,
        args: bytes = b"",
        content: Any = None,
    ) -> None:
        """Append an AMQP method, or raw bytes, to the write buffer.

        If `method` is given, `data` is the channel number. Otherwise `data` is the bytes to send.
        """
        if method is None:
            # py-amqp's frame writer calls its transport this way.
            self._outgoing += data
        else:
            self._connection.frame_writer(1, data, method, args, content)

    def flush(self) -> None:
        """Write as much of the buffer as the socket accepts. Raises RabbitMQLost."""
        try:
            while self._outgoing:
                sent = self._socket.send(memoryview(self._outgoing)[:_READ_BYTES])
                del self._outgoing[:sent]
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass
        except _CONNECTION_ERRORS as error:
            raise _connection_lost(error) from error

    def receive(self) -> None:
        """Read and handle the frames that have arrived. Raises RabbitMQLost."""
        try:
            while data := self._socket.recv(_READ_BYTES):
                self._incoming += data
                self._parse_frames()
                if len(data) < _READ_BYTES and not isinstance(self._socket, ssl.SSLSocket):
                    return
            raise RabbitMQLost("the server closed the connection")
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            pass
        except _CONNECTION_ERRORS as error:
            raise _connection_lost(error) from error

    def send_heartbeat(self) -> None:
        """Send a heartbeat if one is due. Raises RabbitMQLost if the server's heartbeats
        stopped.
        """
        try:
            self._connection.heartbeat_tick()
        except _CONNECTION_ERRORS as error:
            raise _connection_lost(error) from error

    @property
    def frames_received(self) -> int:
        """The number of frames received so far, which shows whether the server responds."""
        return int(self._connection.bytes_recv)

    def close(self, error: Exception) -> None:
        """Close the connection, and fail all pending requests with `error`."""
        self._is_closed = True
        for channel in list(self._channels.values()):
            channel.fail(error)
        with contextlib.suppress(Exception):
            self._connection.collect()

    def abandon(self) -> None:
        """Close the inherited socket in a forked child, without sending anything to the server."""
        with contextlib.suppress(OSError, AttributeError):
            os.close(self._socket.detach())

    def _set_blocked(self, *, blocked: bool) -> None:
        self.blocked = blocked

    def _parse_frames(self) -> None:
        data, offset = self._incoming, 0
        while len(data) - offset >= 8:
            kind, channel, size = struct.unpack_from(">BHI", data, offset)
            end = offset + 7 + size
            if len(data) <= end:
                break
            if data[end] != _FRAME_END:
                raise RabbitMQLost("the server sent a malformed frame")
            payload = bytes(data[offset + 7 : end])
            offset = end + 1
            # The server may still send to a channel that this side has closed.
            if channel == 0 or channel in self._channels:
                self._handle_frame(kind, channel, payload)
        del data[:offset]

    def _handle_frame(self, kind: int, channel: int, payload: bytes) -> None:
        try:
            self._connection.on_inbound_frame((kind, channel, payload))
        except _UNREADABLE:
            if kind != _CONTENT_HEADER:
                raise
            # Drop unreadable properties, or another program's message would close the connection on
            # every delivery.
            bare = payload[:_PROPERTIES_AT] + _NO_PROPERTIES
            self._connection.on_inbound_frame((kind, channel, bare))


def _connection_lost(error: Exception) -> RabbitMQLost:
    return RabbitMQLost(f"the connection was lost: {error}", reason=str(error))
