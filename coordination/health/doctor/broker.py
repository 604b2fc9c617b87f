"""Check that the Celery broker is reachable, and that Celery can work with it."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination.base.celery_api.usage import is_celery_in_use
from coordination.exceptions import CoordinationError
from coordination.health.doctor import Probe, failed_probe
from coordination.kernel.urls import MALFORMED

if TYPE_CHECKING:
    from coordination.connections.celery.broker import Broker

CONNECT_S = 4


def celery_app() -> Any | None:
    """Return the current Celery app whose broker should be checked, or None if there is none.

    Celery's built-in fallback app (unnamed, or named "default") is ignored. Any other app is
    returned if it is the project's own app or has a broker configured.
    """
    if not is_celery_in_use():
        return None
    from celery import current_app

    from coordination.base.celery_api import application

    if current_app.main in {None, "default"}:
        return None
    return current_app if application.has_broker() or application.project_has_app() else None


def app_to_probe() -> Any | None:
    """Return `celery_app()`, unless it has no broker because it runs its tasks in the caller."""
    if (app := celery_app()) is None:
        return None
    from coordination.base.celery_api import application

    return None if app.conf.task_always_eager and not application.has_broker() else app


def probe(app: Any) -> Probe:
    """Open one connection to the app's broker. An unreachable broker is reported, not raised."""
    from coordination.base.celery_api import application
    from coordination.connections.celery.broker import Broker
    from coordination.health.causes import Cause

    if application.has_malformed_broker_url(app):
        return Probe(name="broker", answered=False, detail=f"CELERY_BROKER_URL: {MALFORMED}")
    template = app.connection_for_write()
    address = template.as_uri()
    try:
        with closing(Broker(template)) as broker:
            is_cluster = broker.read(_is_cluster, timeout_s=CONNECT_S)
            is_rabbitmq = template.transport.driver_type == "amqp"
            rejects_control = is_rabbitmq and _rejects_control_queues(app, broker)
    except CoordinationError as error:
        reason = f"{address}: {error.reason or error}"
        return failed_probe(
            "broker", Cause.BROKER_UNREACHABLE, alias="", error=reason, check_id="concord.W129"
        )
    messages = [_cluster_error(address)] if is_cluster else []
    if rejects_control:
        messages.append(_control_queue_warning(address))
    return Probe(name="broker", answered=True, detail=address, messages=tuple(messages))


def _is_cluster(connection: Any) -> bool:
    """Query over Celery's own connection, because the URL alone lacks `broker_use_ssl`."""
    if connection.transport.driver_type != "redis":
        return False
    try:
        return bool(connection.default_channel.client.info("cluster").get("cluster_enabled"))
    except connection.channel_errors:
        return False  # the account may not run INFO


def _rejects_control_queues(app: Any, broker: Broker) -> bool:
    """Declare a queue like a worker's, because RabbitMQ's configuration can permit or deny it."""
    if not app.conf.worker_enable_remote_control:
        return False
    queue = app.control.mailbox.get_queue(f"concord-doctor-{uuid4().hex}")
    if queue.durable or queue.exclusive:
        return False

    def declare(connection: Any) -> None:
        bound = queue(connection.default_channel)
        bound.queue_declare()
        bound.delete()

    try:
        broker.read(declare, timeout_s=CONNECT_S)
    except CoordinationError as error:
        return "transient_nonexcl_queues" in str(error)
    return False


def _control_queue_warning(address: str) -> CheckMessage:
    return Warning(
        f"The broker {address} rejects Celery's remote control queues, which are neither durable "
        "nor exclusive, so workers cannot start.",
        hint="Upgrade to Celery 5.7 and leave control_queue_exclusive on, or set "
        "worker_enable_remote_control to False.",
        id="concord.W139",
    )


def _cluster_error(address: str) -> CheckMessage:
    return Error(
        f"The broker {address} is a Redis Cluster, which Celery does not support.",
        hint="Use a Redis with cluster mode disabled, or RabbitMQ, as Celery's broker.",
        id="concord.E134",
    )
