"""A message that nobody consumes, whose absence shows that a Celery broker has lost data."""

from dataclasses import dataclass
from typing import Any

from kombu import Producer
from redis import ResponseError

from coordination.connections.celery_mailboxes import declare


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerMarker:
    """What a broker shows of its marker."""

    is_present: bool
    server_id: str
    """Differs after Redis has restarted from a snapshot, which may hold the marker."""


def inspect(connection: Any, *, name: str) -> BrokerMarker | None:
    """Look for the marker on a kombu connection. Return None if this broker cannot have one."""
    if (count := declare(connection, name)) is None:
        return None
    is_redis = connection.transport.driver_type == "redis"
    server_id = _run_id(connection.default_channel) if is_redis else ""
    return BrokerMarker(is_present=count > 0, server_id=server_id)


def plant(connection: Any, *, name: str) -> None:
    """Publish the marker. It is transient, so that RabbitMQ's restart removes it."""
    declare(connection, name)
    Producer(connection.default_channel).publish(
        "Concord's marker", routing_key=name, delivery_mode=1
    )


def _run_id(channel: Any) -> str:
    try:
        with channel.conn_or_acquire() as client:
            return str(client.info("server").get("run_id", ""))
    except ResponseError:  # some services forbid INFO
        return ""
