"""One AMQP channel, with its pending requests, publisher confirms and deliveries.

py-amqp only encodes and decodes here. Its own channel class waits for a reply by reading from the
connection, without a deadline.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any, NamedTuple, Protocol

from amqp import Channel as Codec
from amqp import spec
from amqp.basic_message import Message
from amqp.serialization import dumps, loads

from coordination.connections.rabbitmq.errors import RabbitMQLost, RabbitMQRefused
from coordination.connections.rabbitmq.pending_calls import AmqpReply
from coordination.runtime import clock, isolated_run

PERSISTENT = 2
_FORMATS: Mapping[tuple[int, int], str | None] = {
    method: entry.args
    for method, entry in Codec._METHODS.items()  # type: ignore[attr-defined]
}


class ChannelTransport(Protocol):
    """The part of `RabbitMQConnection` that a channel uses."""

    def write(self, data: int, method: tuple[int, int], args: bytes, content: Any, /) -> None:
        """Buffer an outgoing AMQP method. `data` is the channel number."""

    def remove_channel(self, channel: Channel) -> None:
        """Free the number of a closed channel."""


class AmqpMessage(NamedTuple):
    """A message to publish."""

    key: str
    id: str
    body: str | bytes
    headers: Mapping[str, Any]


class AmqpDelivery(NamedTuple):
    """A message that the server has delivered."""

    tag: int
    id: str
    body: str | bytes
    """The message body: text if it is valid UTF-8, and bytes otherwise."""
    headers: Mapping[str, Any]


class ConfirmStatus(Enum):
    """The server's response to a published message."""

    CONFIRMED = "confirmed"
    REFUSED = "refused"
    """The queue rejected the message because it is full."""
    UNROUTABLE = "unroutable"


class _ConfirmBatch:
    """Published messages whose confirms are awaited together."""

    __slots__ = ("remaining", "reply", "statuses")

    def __init__(self, count: int, statuses: list[ConfirmStatus | None]) -> None:
        self.reply = AmqpReply()
        self.remaining = count
        self.statuses = statuses


class Channel:
    """An AMQP channel. Only the I/O thread of its `RabbitMQStore` may use it."""

    def __init__(self, connection: ChannelTransport, number: int, prefix: str) -> None:
        """Create a channel that puts `prefix` before each queue and exchange that it names."""
        self.number = number
        self._prefix = prefix
        self.open = True
        self.on_delivery: Callable[[AmqpDelivery], None] = lambda _: None
        self.on_closed: Callable[[], None] = lambda: None
        """Called once when deliveries end, because the channel or connection has closed."""
        self.refused_at: float | None = None
        """When a queue first rejected a message published on this channel, in monotonic seconds."""
        self._connection = connection
        self.retired = False
        """Whether the channel must not be used for further publishing."""
        self._closing = False
        """Whether Channel.Close was sent. Nothing may be sent after it."""
        self._consuming = False
        self._requests: list[tuple[tuple[int, int], AmqpReply]] = []
        """The pending requests in order, each with the method that will reply to it."""
        self._tags = itertools.count(1)
        self._unconfirmed: dict[int, tuple[_ConfirmBatch, int, str]] = {}
        self._returned: set[str] = set()

    @property
    def awaited(self) -> bool:
        """Whether a request is waiting for its reply."""
        return bool(self._requests)

    @property
    def busy(self) -> bool:
        """Whether replies, confirms or deliveries are expected."""
        return bool(self._requests or self._unconfirmed or self._consuming)

    def request(self, method: tuple[int, int], format_string: str, *args: Any) -> AmqpReply:
        """Send an AMQP request, and return a future for the arguments of the server's reply."""
        reply = AmqpReply()
        if not self.open or self._closing:
            reply.resolve(error=RabbitMQLost("the channel is closed"))
            return reply
        # In AMQP, the id of a reply is the id of its request plus one.
        self._requests.append(((method[0], method[1] + 1), reply))
        self.send(method, format_string, *args)
        return reply

    def send(self, method: tuple[int, int], format_string: str, *args: Any) -> None:
        """Send an AMQP method to which the server does not reply."""
        if self.open and not self._closing:
            self._connection.write(self.number, method, dumps(format_string, args), None)

    def send_open(self) -> AmqpReply:
        return self.request(spec.Channel.Open, "s", "")

    def confirm(self) -> AmqpReply:
        """Turn on publisher confirms."""
        return self.request(spec.Confirm.Select, "b", False)

    def send_close(self) -> AmqpReply:
        """Close the channel. The server requeues its unacked messages."""
        reply = self.request(spec.Channel.Close, "BsBB", 0, "", 0, 0)
        self._closing = True
        return reply

    def retire(self) -> None:
        """Close the channel once its last published message is confirmed."""
        self.retired = True
        self._close_if_retired()

    def declare_exchange(self, name: str, kind: str, *, passive: bool = False) -> AmqpReply:
        if isolated_run.current is not None:
            isolated_run.current.note_declaration("exchange", self._prefix + name)
        durable = (passive, True, False, False, False)
        return self.request(
            spec.Exchange.Declare, "BssbbbbbF", 0, self._prefix + name, kind, *durable, {}
        )

    def delete_exchange(self, name: str) -> AmqpReply:
        return self.request(spec.Exchange.Delete, "Bsbb", 0, self._prefix + name, False, False)

    def declare(self, queue: str, arguments: Mapping[str, Any]) -> AmqpReply:
        """Declare a durable queue.

        The reply holds the queue's name, its number of ready messages and its number of consumers.
        """
        if isolated_run.current is not None:
            isolated_run.current.note_declaration("queue", self._prefix + queue)
        if exchange := arguments.get("x-dead-letter-exchange"):
            arguments = {**arguments, "x-dead-letter-exchange": self._prefix + exchange}
        durable = (False, True, False, False, False)
        return self.request(
            spec.Queue.Declare, "BsbbbbbF", 0, self._prefix + queue, *durable, arguments
        )

    def declare_passive(self, queue: str) -> AmqpReply:
        """Query an existing queue without creating or changing it.

        The reply holds the queue's name, its number of ready messages and its number of consumers.
        """
        passive = (True, False, False, False, False)
        return self.request(spec.Queue.Declare, "BsbbbbbF", 0, self._prefix + queue, *passive, {})

    def delete(self, queue: str) -> AmqpReply:
        flags = (False, False, False)
        return self.request(spec.Queue.Delete, "Bsbbb", 0, self._prefix + queue, *flags)

    def bind(self, queue: str, exchange: str, key: str) -> AmqpReply:
        return self.request(
            spec.Queue.Bind,
            "BsssbF",
            0,
            self._prefix + queue,
            self._prefix + exchange,
            key,
            False,
            {},
        )

    def unbind(self, queue: str, exchange: str, key: str) -> AmqpReply:
        return self.request(
            spec.Queue.Unbind, "BsssF", 0, self._prefix + queue, self._prefix + exchange, key, {}
        )

    def set_prefetch(self, count: int) -> AmqpReply:
        """Limit the unacked messages of the next consumer that is started on this channel."""
        return self.request(spec.Basic.Qos, "lBb", 0, count, False)

    def consume(self, queue: str, tag: str) -> AmqpReply:
        self._consuming = True
        flags = (False, False, False, False)
        return self.request(
            spec.Basic.Consume, "BssbbbbF", 0, self._prefix + queue, tag, *flags, {}
        )

    def cancel(self, tag: str) -> AmqpReply:
        return self.request(spec.Basic.Cancel, "sb", tag, False)

    def get(self, queue: str) -> AmqpReply:
        """Request one message. Return a future for its `AmqpDelivery`, or None if there is none."""
        return self.request(spec.Basic.Get, "Bsb", 0, self._prefix + queue, False)

    def ack(self, tag: int, *, multiple: bool = False) -> None:
        self.send(spec.Basic.Ack, "Lb", tag, multiple)

    def requeue(self, tag: int) -> None:
        self.send(spec.Basic.Reject, "Lb", tag, True)

    def publish(
        self, exchange: str, messages: Sequence[AmqpMessage], statuses: list[ConfirmStatus | None]
    ) -> AmqpReply:
        """Publish the messages, and return a future that resolves once each is acked or rejected.

        `statuses` has one entry for each message and is filled in as confirms arrive, so it holds
        the partial result if the connection is lost.
        """
        batch = _ConfirmBatch(len(messages), statuses)
        if not messages or not self.open:
            batch.reply.resolve(error=None if self.open else RabbitMQLost("the channel is closed"))
            return batch.reply
        args_by_key: dict[str, bytes] = {}
        for index, each in enumerate(messages):
            if (args := args_by_key.get(each.key)) is None:
                args = dumps("Bssbb", (0, self._prefix + exchange, each.key, True, False))
                args_by_key[each.key] = args
            body = each.body.encode() if isinstance(each.body, str) else each.body
            content = Message(
                body,
                content_type="application/json",
                application_headers=each.headers,
                delivery_mode=PERSISTENT,
                message_id=each.id,
            )
            self._unconfirmed[next(self._tags)] = (batch, index, each.id)
            self._connection.write(self.number, spec.Basic.Publish, args, content)
        return batch.reply

    # py-amqp's connection calls `dispatch_method` and `collect`.

    def dispatch_method(self, method: tuple[int, int], payload: bytes, content: Any) -> None:
        """Handle one complete AMQP method that the server sent on this channel."""
        format_string = _FORMATS[method]
        values = loads(format_string, payload, 4)[0] if format_string else []
        if (handler := _HANDLERS.get(method)) is not None:
            handler(self, values, content)
        else:
            self._resolve_request(method, values)

    def collect(self) -> None:
        """Do nothing. py-amqp calls this cleanup hook when the server closes the connection.

        py-amqp then raises an error with the server's reason, and `RabbitMQConnection.close` fails
        the channel's pending requests with that reason.
        """

    def fail(self, error: Exception) -> None:
        """Mark the channel as closed, and fail its pending requests and confirms with `error`."""
        if not self.open:
            return
        self.open = False
        self._connection.remove_channel(self)
        requests, self._requests = self._requests, []
        unconfirmed, self._unconfirmed = self._unconfirmed, {}
        self.on_closed()
        for _, reply in requests:
            reply.resolve(error=error)
        for batch, _, _ in unconfirmed.values():
            batch.reply.resolve(error=error)

    def _pop_request(self, method: tuple[int, int]) -> AmqpReply | None:
        """Remove and return the oldest pending request that `method` replies to.

        Replies can be out of order: for a quorum queue, the server confirms a consume or cancel
        only after it has replied to the next request.
        """
        for index, (awaited, reply) in enumerate(self._requests):
            if awaited == method:
                del self._requests[index]
                return reply
        return None

    def _resolve_request(self, method: tuple[int, int], value: Any) -> None:
        if (reply := self._pop_request(method)) is not None:
            reply.resolve(value)

    def _on_deliver(self, values: list[Any], content: Any) -> None:
        if not self._closing:  # or else the server requeues the message
            self.on_delivery(_to_delivery(values[1], content))

    def _on_get_ok(self, values: list[Any], content: Any) -> None:
        self._resolve_request(spec.Basic.GetOk, _to_delivery(values[0], content))

    def _on_get_empty(self, _values: list[Any], _content: Any) -> None:
        self._resolve_request(spec.Basic.GetOk, None)

    def _on_close(self, values: list[Any], _content: Any) -> None:
        code, text = values[:2]
        self._connection.write(self.number, spec.Channel.CloseOk, b"", None)
        self.fail(RabbitMQRefused(code, text))

    def _on_close_ok(self, _values: list[Any], _content: Any) -> None:
        reply = self._pop_request(spec.Channel.CloseOk)
        if reply is not None:  # else it is for an earlier channel with the same number
            self.fail(RabbitMQLost("the channel was closed"))
            reply.resolve()

    def _on_cancel(self, _values: list[Any], _content: Any) -> None:
        # The queue or its node is gone. The server sends this for each consumer. Close the channel;
        # the next reserve opens a new one.
        if not self._closing:
            self.send_close()
            self.on_closed()

    def _on_return(self, _values: list[Any], content: Any) -> None:
        self._returned.add(content.properties.get("message_id", ""))

    def _on_ack(self, values: list[Any], _content: Any) -> None:
        self._on_confirm(values[0], values[1], ConfirmStatus.CONFIRMED)

    def _on_nack(self, values: list[Any], _content: Any) -> None:
        self._on_confirm(values[0], values[1], ConfirmStatus.REFUSED)

    def _close_if_retired(self) -> None:
        if self.retired and not (self._unconfirmed or self._closing) and self.open:
            self.send_close()

    def _on_confirm(self, tag: int, multiple: bool, status: ConfirmStatus) -> None:
        if not multiple:
            self._confirm_one(tag, status)
            return
        for each in list(itertools.takewhile(lambda number: number <= tag, self._unconfirmed)):
            self._confirm_one(each, status)

    def _confirm_one(self, tag: int, status: ConfirmStatus) -> None:
        entry = self._unconfirmed.pop(tag, None)
        if entry is None:
            return
        batch, index, id_ = entry
        # The server returns an unroutable message first, and then confirms it.
        if id_ in self._returned:
            self._returned.discard(id_)
            status = ConfirmStatus.UNROUTABLE
        batch.statuses[index] = status
        batch.remaining -= 1
        if status is ConfirmStatus.REFUSED and self.refused_at is None:
            self.refused_at = clock.monotonic()
        if batch.remaining == 0:
            batch.reply.resolve(batch.statuses)
        self._close_if_retired()


_HANDLERS: dict[tuple[int, int], Callable[[Channel, list[Any], Any], None]] = {
    spec.Basic.Deliver: Channel._on_deliver,
    spec.Basic.GetOk: Channel._on_get_ok,
    spec.Basic.GetEmpty: Channel._on_get_empty,
    spec.Basic.Return: Channel._on_return,
    spec.Basic.Ack: Channel._on_ack,
    spec.Basic.Nack: Channel._on_nack,
    spec.Basic.Cancel: Channel._on_cancel,
    spec.Channel.Close: Channel._on_close,
    spec.Channel.CloseOk: Channel._on_close_ok,
}


def _to_delivery(tag: int, content: Any) -> AmqpDelivery:
    properties = content.properties
    return AmqpDelivery(
        tag,
        properties.get("message_id", ""),
        _text(content.body),
        properties.get("application_headers") or {},
    )


def _text(body: str | bytes) -> str | bytes:
    if isinstance(body, str):  # py-amqp gives an empty body as str
        return body
    try:
        return body.decode()
    except UnicodeDecodeError:
        return body
