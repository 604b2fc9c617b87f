"""A message that nobody consumes, whose absence shows that a Celery broker has lost data."""

from dataclasses import dataclass
from typing import Any

from kombu import Producer
from redis import ResponseError


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerMarker:
    """What a broker shows of its marker."""

    is_present: bool
    server_id: str
    """Differs after Redis has restarted from a snapshot, which may hold the marker."""


def inspect(connection: Any, *, name: str) -> BrokerMarker | None:
    """Look for the marker on a kombu connection. Return None if this broker cannot have one."""
    kind = connection.transport.driver_type
    if kind not in ("amqp", "redis"):
        return None
    channel = connection.default_channel
    try:
        count = _declare(channel, name).message_count
    except connection.channel_errors:
        if kind == "amqp":  # the user may not create this queue
            return None
        raise
    return BrokerMarker(is_present=count > 0, server_id=_run_id(channel) if kind == "redis" else "")


def plant(connection: Any, *, name: str) -> None:
    """Publish the marker. It is transient, so that RabbitMQ's restart removes it."""
    channel = connection.default_channel
    _declare(channel, name)
    Producer(channel).publish("Concord's marker", routing_key=name, delivery_mode=1)


def _declare(channel: Any, name: str) -> Any:
    return channel.queue_declare(queue=name, durable=True, auto_delete=False)


def _run_id(channel: Any) -> str:
    try:
        with channel.conn_or_acquire() as client:
            return str(client.info("server").get("run_id", ""))
    except ResponseError:  # some services forbid INFO
        return ""
