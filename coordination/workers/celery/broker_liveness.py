"""Makes a Celery worker notice within about 15 seconds that its broker connection has gone silent.

Only the worker's consuming connection changes, and only in settings that the project has not set.
"""

from typing import Any, Final

from celery.signals import celeryd_after_setup, worker_ready

from coordination import conf
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import patches as celery_patches

HEARTBEAT_S: Final = 5
"""RabbitMQ's heartbeat. Each side closes the connection after two such intervals of silence."""
REDIS_OPTIONS: Final = {
    # A connection is replaced if its poll has had no reply for one to two such intervals.
    "health_check_interval": 4,
    "socket_connect_timeout": 5,
    "socket_timeout": 5,
}


def shorten_timeouts(worker: Any) -> None:
    """Set the timeouts of the broker connections that a Celery worker will open to consume."""
    app, consumer = worker.app, worker.consumer
    # Only the prefork pool sends heartbeats whatever its tasks do.
    is_prefork = worker.pool_cls.__module__ == "celery.concurrency.prefork"
    if is_prefork and not celery_compat.is_set(app, "broker_heartbeat") and consumer.amqheartbeat:
        celery_patches.set_heartbeat(consumer, HEARTBEAT_S)
    if app.connection_for_read().get_transport_cls().driver_type != "redis":
        return
    options = REDIS_OPTIONS | dict(app.conf.broker_transport_options or {})

    def connection_for_read(heartbeat: float | None = None) -> Any:
        connection = app.connection_for_read(heartbeat=heartbeat, transport_options=options)
        return consumer.ensure_connected(connection)

    celery_patches.replace_connection_for_read(consumer, connection_for_read)
    worker_ready.connect(
        celery_compat.RedisPollWatchdog.start, sender=consumer, weak=False, dispatch_uid=__name__
    )


@celeryd_after_setup.connect(dispatch_uid=__name__)
def _on_setup(instance: Any, **_: Any) -> None:
    """Apply the timeouts to any worker that consumes one of Concord's queues."""
    prefix = f"{conf.current().node}."
    if any(name.startswith(prefix) for name in instance.app.amqp.queues.consume_from):
        shorten_timeouts(instance)
