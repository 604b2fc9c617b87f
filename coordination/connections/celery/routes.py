"""Reads from a Celery app where its messages go, and what its queues do with them. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakKeyDictionary

from kombu import Queue
from kombu.transport.base import to_rabbitmq_queue_arguments  # type: ignore[attr-defined]

from coordination.connections.celery import bindings as celery_bindings
from coordination.connections.celery.bindings import Binding, Destination, RouteObstacle

_LIMITS: Final = ("expires", "message_ttl", "max_length", "max_length_bytes")
"""The attributes of a queue that kombu turns into arguments."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Topology:
    """An app's queues at one moment. Celery adds a queue when a call first names it."""

    queues: list[Any]
    bindings: frozenset[Binding]


_topologies: Final[WeakKeyDictionary[Any, _Topology]] = WeakKeyDictionary()


def destination(app: Any, exchange: str, key: str, declared: Iterable[Any] = ()) -> Destination:
    """Return the one queue to which the bindings of the app and of the call lead."""
    if not exchange:
        return celery_bindings.by_name(key)
    own = frozenset(_bindings(each for each in declared if isinstance(each, Queue)))
    bindings = _topology(app).bindings
    if not own <= bindings:
        bindings |= own
    found = celery_bindings.resolve(bindings, exchange, key, is_rabbitmq=is_rabbitmq(app))
    if not found.queue or is_rabbitmq(app):
        return found
    # kombu takes an exchange for direct, unless the same connection has declared it.
    is_declared = any(each.exchange == exchange for each in own)
    if is_declared or any((each.exchange, each.key) == (exchange, key) for each in bindings):
        return found
    return Destination(obstacle=RouteObstacle.NO_QUEUE)


def obstacle_of(app: Any, route: Mapping[str, Any]) -> RouteObstacle | None:
    """Return why a message with these options from Celery's router would not be followed."""
    if app.conf.task_protocol == 1:
        return RouteObstacle.PROTOCOL_1
    queue, exchange, key = route.get("queue"), route.get("exchange"), route.get("routing_key")
    if queue is None and exchange is None:
        queue = app.amqp.default_queue
    # These are the defaults of Celery's `send_task_message()`.
    kind = route.get("exchange_type") or getattr(getattr(queue, "exchange", None), "type", "direct")
    if kind == "direct" and not (exchange and key):
        return None
    if exchange is None and queue is not None:
        exchange, key = queue.exchange, key or queue.routing_key
    return destination(app, getattr(exchange, "name", exchange) or "", key or "", [queue]).obstacle


def obstacle_of_delay(app: Any, queue: Any) -> RouteObstacle | None:
    """Return why a countdown would not be followed to a queue, if the broker does the waiting."""
    is_native = any(each.is_for_delays for each in _topology(app).bindings)
    if not is_native or queue.exchange is None or queue.exchange.type == "direct":
        return None
    key = celery_bindings.with_delay(1, queue.routing_key)
    return destination(app, celery_bindings.FIRST_DELAY_EXCHANGE, key).obstacle


def queues_reached(app: Any, exchange: str, key: str) -> set[str]:
    """Return each queue of the app that may get a message to a named exchange."""
    bindings = _topology(app).bindings
    found = celery_bindings.reached(bindings, exchange, key, is_rabbitmq=is_rabbitmq(app))
    return {each.queue for each in found}


def shorten_delay(app: Any, key: str, *, left_s: int, is_followed: bool) -> dict[str, Any]:
    """Return the options that make a natively delayed message wait for at most `left_s`."""
    delay_s, plain_key = celery_bindings.split_delay(key)
    if left_s >= delay_s:
        return {}
    if left_s <= 0 and is_followed:
        # As Celery sends a task whose ETA has passed. Only a worker declares the delay queues.
        name = destination(app, celery_bindings.FIRST_DELAY_EXCHANGE, key).queue
        if queue := find_queue(app, name):
            exchange = getattr(queue.exchange, "name", "")
            if destination(app, exchange, plain_key).queue == name:
                return {"exchange": exchange, "routing_key": plain_key, "declare": (queue,)}
    return {"routing_key": celery_bindings.with_delay(max(left_s, 0), plain_key)}


def find_queue(app: Any, name: str, declared: Iterable[Any] = ()) -> Any | None:
    """Return the call's or the app's declaration of a queue, without creating one."""
    for each in declared:
        if isinstance(each, Queue) and each.name == name:
            return each
    return app.amqp.queues.get(name)


def message_ttl_ms(app: Any, queue_name: str, declared: Iterable[Any] = ()) -> int | None:
    """Return for how long the broker keeps a message in a queue, if the app limits that."""
    queue = find_queue(app, queue_name, declared)
    ttl_ms = None if queue is None else _arguments(queue).get("x-message-ttl")
    return ttl_ms if isinstance(ttl_ms, int) and is_rabbitmq(app) else None


def drops_messages(app: Any, queue_name: str) -> bool:
    """Return whether the app tells RabbitMQ to drop or dead-letter some of a queue's messages."""
    if (queue := find_queue(app, queue_name)) is None or not is_rabbitmq(app):
        return False
    arguments = _arguments(queue)
    return (
        _drops_unconsumed(arguments)
        or "x-dead-letter-exchange" in arguments
        or arguments.get("x-delivery-limit", -1) != -1  # which turns the limit off
    )


def outlasts_pause(app: Any, queue: Any) -> bool:
    """Return whether a queue keeps its messages if a worker returns them and stops consuming."""
    if not is_rabbitmq(app):
        return True
    arguments = _arguments(queue)
    # A quorum queue has a delivery limit by default, and a stream takes nothing back.
    is_classic = arguments.get("x-queue-type", "classic") == "classic"
    is_transient = queue.auto_delete or queue.exclusive
    return is_classic and not is_transient and not _drops_unconsumed(arguments)


def needs_draining(queue: Any) -> bool:
    """Return whether a RabbitMQ queue drops waiting messages, and a new consumer can take them."""
    arguments = _arguments(queue)
    # A stream would repeat its messages, and a single active consumer would lose its turn.
    if arguments.get("x-queue-type") == "stream" or arguments.get("x-single-active-consumer"):
        return False
    return _drops_unconsumed(arguments)


def _drops_unconsumed(arguments: Mapping[str, Any]) -> bool:
    has_length = not arguments.keys().isdisjoint(("x-max-length", "x-max-length-bytes"))
    has_lifetime = not arguments.keys().isdisjoint(("x-message-ttl", "x-expires"))
    return has_lifetime or (has_length and arguments.get("x-overflow") != "reject-publish")


def nack_leaves_no_copy(options: Mapping[str, Any]) -> bool:
    """Return whether no queue has a message with these options after RabbitMQ's nack.

    RabbitMQ nacks if any queue refuses, and the others keep their copies. Only the default exchange
    can have no unknown binding. Only a queue's own arguments show that no policy has set
    `reject-publish-dlx`, which dead-letters a copy of each try, and which quorum queues lack.
    """
    exchange, headers = options.get("exchange"), options.get("headers") or {}
    if getattr(exchange, "name", exchange) or "CC" in headers or "BCC" in headers:
        return False
    for each in options.get("declare") or ():
        if isinstance(each, Queue) and each.name == options.get("routing_key"):
            arguments = _arguments(each)
            is_quorum = arguments.get("x-queue-type") == "quorum"
            return bool(is_quorum or arguments.get("x-overflow") == "reject-publish")
    return False


def is_rabbitmq(app: Any) -> bool:
    """Return whether the broker does the routing. For other brokers, kombu emulates it."""
    return driver_type(app) == "amqp"


def marks_redeliveries(app: Any) -> bool:
    """Return whether a worker can tell a message that the broker repeats from a second publish."""
    return driver_type(app) in ("amqp", "redis")


def driver_type(app: Any) -> str:
    """Return kombu's name for the kind of the app's broker, such as "amqp" or "redis"."""
    return str(app.producer_pool.connections.connection.get_transport_cls().driver_type)


def _arguments(queue: Any) -> Mapping[str, Any]:
    arguments = queue.queue_arguments or {}
    limits = {name: value for name in _LIMITS if (value := getattr(queue, name)) is not None}
    return to_rabbitmq_queue_arguments(arguments, **limits) if limits else arguments


def _topology(app: Any) -> _Topology:
    queues = list(app.amqp.queues.values())
    known = _topologies.get(app.amqp)
    if known is not None and [*map(id, known.queues)] == [*map(id, queues)]:
        return known
    bindings = _bindings(queues)
    has_quorum_queue = any(_arguments(each).get("x-queue-type") == "quorum" for each in queues)
    if has_quorum_queue and is_rabbitmq(app):
        bindings |= celery_bindings.for_delays(
            _binding(queue, each)
            for queue in queues
            for each in ([queue] if queue.exchange else queue.bindings)
        )
    _topologies[app.amqp] = known = _Topology(queues=queues, bindings=frozenset(bindings))
    return known


def _bindings(queues: Iterable[Any]) -> set[Binding]:
    return {
        _binding(queue, each)
        for queue in queues
        for each in (queue, *queue.bindings)
        if each.exchange and each.exchange.name
    }


def _binding(queue: Any, entry: Any) -> Binding:
    return Binding(
        queue=queue.name,
        exchange=entry.exchange.name,
        exchange_type=entry.exchange.type,
        key=entry.routing_key or "",
    )
