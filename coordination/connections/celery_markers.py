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
    evictions: int | None
    """How many keys it has evicted under a policy that can take a queue. None if it hides that."""


def name_for(node: str) -> str:
    """Return the name of the queue that holds a service's marker."""
    return f"concord.{node}.marker"


def inspect(connection: Any, *, name: str) -> BrokerMarker | None:
    """Look for the marker on a kombu connection. Return None if this broker cannot have one."""
    if (count := declare(connection, name)) is None:
        return None
    if connection.transport.driver_type != "redis":
        return BrokerMarker(is_present=count > 0, server_id="", evictions=0)
    with connection.default_channel.conn_or_acquire() as client:
        server_id = str(_info(client, "server").get("run_id", ""))
        return BrokerMarker(is_present=count > 0, server_id=server_id, evictions=_evictions(client))


def plant(connection: Any, *, name: str) -> None:
    """Publish the marker. It is transient, so that RabbitMQ's restart removes it."""
    declare(connection, name)
    Producer(connection.default_channel).publish(
        "Concord's marker", routing_key=name, delivery_mode=1
    )


def _evictions(client: Any) -> int | None:
    policy = _info(client, "memory").get("maxmemory_policy")
    if not policy:  # a proxy, which may also hide a failover, names none
        return None
    if not policy.startswith("allkeys"):  # the other policies spare keys without an expiry
        return 0
    return _info(client, "stats").get("evicted_keys")


def _info(client: Any, section: str) -> dict[str, Any]:
    """Return one section of INFO, because Redis 6 takes no more in a call."""
    try:
        return dict(client.info(section))
    except ResponseError:  # some services rename or forbid INFO
        return {}
