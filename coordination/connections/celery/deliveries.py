"""Recognises a worker's copy of a message from a queue whose binding the caller did not know."""

from typing import Any, Final

from coordination.connections.celery import routes as celery_routes

QUEUE_HEADER: Final = "concord_queue"
"""The only queue that the caller expected a message to a named exchange to reach."""


def may_be_from_other_queue(consumer: Any, request: Any, expected: str) -> bool:
    """Return whether an exchange may have routed this copy to another queue than `expected`."""
    delivery = request.message.delivery_info or {}
    if not delivery.get("exchange") or _was_dead_lettered(request, expected):
        return False
    tags = dict(consumer.task_consumer._active_tags)
    if own_tag := delivery.get("consumer_tag"):  # which only RabbitMQ gives
        return any(tag == own_tag and queue != expected for queue, tag in tags.items())
    # The first lacks a paused queue, and the second may lack one from `add_consumer`.
    consumed = {*tags, *consumer.app.amqp.queues.consume_from}
    key = delivery.get("routing_key") or ""
    others = celery_routes.queues_reached(consumer.app, delivery["exchange"], key) - {expected}
    return expected not in consumed or not others.isdisjoint(consumed)


def _was_dead_lettered(request: Any, queue: str) -> bool:
    deaths = request.request_dict.get("x-death")
    return isinstance(deaths, list) and any(
        isinstance(each, dict) and each.get("queue") == queue for each in deaths
    )
