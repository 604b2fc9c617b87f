"""A message that nobody consumes, whose absence shows that a Celery broker has lost data.

On RabbitMQ, a policy can also remove that message or its queue. So the marker has two companions:

- A persistent *control* message in a second queue. A restart spares it, and a policy does not.
- An exchange, which no policy deletes, and which an emptied broker lacks.
"""

import time
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from amqp.exceptions import MessageNacked
from kombu import Producer
from redis import ResponseError

from coordination.connections.celery import queues as celery_queues
from coordination.connections.celery.queues import declare

RECHECK_S: Final = 0.5
"""Two queues do not apply a policy in the same instant, so a difference must last this long."""
_TRANSIENT: Final = 1
_PERSISTENT: Final = 2


class MarkerState(Enum):
    """What has become of the marker."""

    PRESENT = auto()
    LOST = auto()
    """The broker has lost its data or restarted, or has never had a marker."""
    DROPPED = auto()
    """A policy may have removed it, so its absence shows nothing."""
    INCOMPLETE = auto()
    """It is there, but lacks a companion."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerMarker:
    """What a broker shows of its marker."""

    state: MarkerState
    server_id: str
    """Differs after Redis has restarted from a snapshot, which may hold the marker."""
    evictions: int | None
    """How many keys it has evicted under a policy that can take a queue. None if it hides that."""

    @property
    def is_present(self) -> bool:
        """Whether a loss would show, without another `plant`."""
        return self.state is MarkerState.PRESENT


def name_for(node: str) -> str:
    """Return the name of the queue that holds a service's marker."""
    return f"concord.{node}.marker"


def inspect(connection: Any, *, name: str) -> BrokerMarker | None:
    """Look for the marker on a kombu connection. Return None if this broker cannot have one."""
    if connection.transport.driver_type == "amqp":
        state = _inspect_rabbitmq(connection, name)
        return state and BrokerMarker(state=state, server_id="", evictions=0)
    if (count := declare(connection, name)) is None:
        return None
    with connection.default_channel.conn_or_acquire() as client:
        return BrokerMarker(
            state=MarkerState.PRESENT if count else MarkerState.LOST,
            server_id=str(_info(client, "server").get("run_id", "")),
            evictions=_evictions(client),
        )


def plant(connection: Any, *, name: str) -> bool:
    """Publish the marker. Return False if RabbitMQ's user may not do that."""
    return bool(celery_queues.unless_forbidden(connection, partial(_plant, connection, name)))


def _plant(connection: Any, name: str) -> bool:
    declare(connection, name)
    _publish(connection, name, _TRANSIENT)  # so that RabbitMQ's restart removes it
    if connection.transport.driver_type != "amqp":
        return True
    channel, control = connection.default_channel, _control_of(name)
    channel.exchange_declare(name, "direct", durable=True, auto_delete=False)
    if declare(connection, control):
        channel.queue_purge(control)  # it may precede the policy, and would then never expire
    # The control must never be alone, so one marker precedes it and another expires after it.
    _publish(connection, control, _PERSISTENT)
    _publish(connection, name, _TRANSIENT)
    return True


def _control_of(name: str) -> str:
    return f"{name}.control"


def _publish(connection: Any, queue: str, delivery_mode: int) -> None:
    with suppress(MessageNacked):  # a length limit, which the next inspection accounts for
        Producer(connection.default_channel).publish(
            "Concord's marker", routing_key=queue, delivery_mode=delivery_mode
        )


def _inspect_rabbitmq(connection: Any, name: str) -> MarkerState | None:
    state = _read_rabbitmq(connection, name)
    if state is MarkerState.LOST:
        time.sleep(RECHECK_S)
        return _read_rabbitmq(connection, name)
    return state


def _read_rabbitmq(connection: Any, name: str) -> MarkerState | None:
    # Declaring a queue postpones its expiry. The control comes first, so that it also goes first.
    if (controls := declare(connection, _control_of(name))) is None:
        return None
    # Creating the queue here would erase the sign of a loss before it is recorded.
    has_queue = celery_queues.count(connection, name) is not None
    if (markers := declare(connection, name) if has_queue else 0) is None:
        return None
    has_exchange = celery_queues.has_exchange(connection, name)

    if markers:
        return MarkerState.PRESENT if controls and has_exchange else MarkerState.INCOMPLETE
    is_emptied = not (has_queue or has_exchange)
    return MarkerState.LOST if controls or is_emptied else MarkerState.DROPPED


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
