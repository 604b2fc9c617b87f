"""Tells a broker's refusal of one message from an outage, and whether another try could help."""

import struct
from collections.abc import Mapping
from typing import Any, Final

from amqp import exceptions as amqp
from kombu.exceptions import EncodeError

from coordination.connections.celery import encoding as celery_encoding
from coordination.connections.celery import routes as celery_routes
from coordination.exceptions import CoordinationError, Unroutable

_NO_ROUTE: Final = 312
_FINAL_IN_AMQP: Final = (
    amqp.AccessRefused,
    amqp.PreconditionFailed,
    amqp.ContentTooLarge,
    # These end the connection, although they answer one command.
    amqp.FrameError,
    amqp.FrameSyntaxError,
    amqp.InvalidCommand,
    amqp.AMQPNotImplementedError,
    struct.error,  # py-amqp cannot encode a declaration
)


class FinalRefusal(Unroutable):
    """The message must not be published again, unless an operator asks for that."""

    error_name = ""
    """The class of the client library's error."""


class MessageRefused(FinalRefusal):
    """No queue has the message, and a later publish would fare no better."""


class PartlyRefused(FinalRefusal):
    """A queue has refused the message, while other queues or a dead-letter exchange may have it.

    This is no OutcomeUnknown, after which beat and other senders of Concord's would try again.
    """

    applied = None


def is_outage(error: CoordinationError) -> bool:
    """Return whether other messages would have failed too."""
    # RabbitMQ reports an internal error if one command has crashed its channel.
    about_message = (Unroutable, amqp.InternalError)
    return not isinstance(error, about_message) and not isinstance(error.__cause__, about_message)


def no_route(options: Mapping[str, Any]) -> Unroutable:
    """Return the error for a message with these options that no queue receives."""
    exchange, key = options.get("exchange"), options.get("routing_key")
    name = getattr(exchange, "name", exchange)
    return Unroutable(f"the exchange {name!r} has no queue for the routing key {key!r}")


def of_encoding(
    options: Mapping[str, Any], driver_type: str, *, frame_bytes: int
) -> MessageRefused | None:
    """Return the refusal of a message that its transport cannot encode, if it is one."""
    try:
        celery_encoding.check(options, driver_type, frame_bytes=frame_bytes)
    except EncodeError as error:
        return _final(MessageRefused, str(error), error)
    except Exception as error:  # noqa: BLE001 - each encoder has its own errors
        # Unlike the error, its note quotes no header.
        notes = getattr(error, "__notes__", ["its options cannot be encoded"])
        return _final(MessageRefused, notes[-1], EncodeError())
    return None


def of_nack(error: Exception, options: Mapping[str, Any]) -> Unroutable:
    """Return what RabbitMQ's nack means for a message with these options."""
    key = options.get("routing_key")
    if celery_routes.nack_leaves_no_copy(options):
        return Unroutable(f"the queue {key!r} rejected the message; it may be full")
    text = f"a queue for the routing key {key!r} rejected the message, and others may have it"
    return _final(PartlyRefused, text, error)


def of_amqp_error(error: Exception, options: Mapping[str, Any]) -> Unroutable | None:
    """Return the refusal that an error of py-amqp stands for, if no queue has the message."""
    if isinstance(error, _FINAL_IN_AMQP):
        return _final(MessageRefused, str(error), error)
    if not isinstance(error, amqp.ChannelError):
        return None
    # A missing exchange or binding may still be declared, and a queue's node may come back.
    return no_route(options) if error.reply_code == _NO_ROUTE else Unroutable(str(error))


def of_redis_error(error: Exception) -> Exception:
    """Return the refusal that an error of Redis stands for, or else that error."""
    text = str(error)
    if "WRONGTYPE" in text:
        return Unroutable(text)
    if "permissions to access" in text:  # a key or a channel, unlike "to run" a command
        return _final(MessageRefused, text, error)
    return error


def of_some_queues(error: Exception) -> PartlyRefused:
    """Return the refusal of a message that some of its queues on Redis have taken."""
    return _final(PartlyRefused, f"only some queues have the message: {error}", error)


def _final[T: FinalRefusal](kind: type[T], text: str, error: Exception) -> T:
    refusal = kind(text)
    refusal.error_name = type(error).__name__
    return refusal
