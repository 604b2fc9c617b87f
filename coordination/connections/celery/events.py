"""Sends Celery's events, from which monitors such as Flower learn the states of tasks."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

_REVOKED: Final = {"terminated": False, "signum": None, "expired": False}


def send_revoked(connection: Any, *, app: Any, task_ids: Sequence[str]) -> None:
    """Report tasks as revoked through a kombu connection, if this broker and its user allow it."""
    if (kind := connection.transport.driver_type) not in ("amqp", "redis"):
        return
    refusals = connection.channel_errors if kind == "amqp" else ()
    # RabbitMQ reports a refused publish later, by closing its channel, which is thus not shared.
    with suppress(*refusals), connection.channel() as channel:
        dispatcher = app.events.Dispatcher(connection, channel=channel, buffer_while_offline=False)
        for task_id in task_ids:
            dispatcher.send("task-revoked", uuid=task_id, **_REVOKED)


def send_revoked_by_worker(request: Any) -> None:
    """Report a received task as revoked, if the worker sends events."""
    request.send_event("task-revoked", **_REVOKED)
