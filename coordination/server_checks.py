"""System checks of how the project reaches RabbitMQ, ZooKeeper and Celery's queues."""

from collections.abc import Iterator
from typing import Any

from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004
from django.core.exceptions import ImproperlyConfigured

from coordination import conf, registry
from coordination.checks import TAG
from coordination.connections.rabbitmq_address import address_of
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel.settings import RABBITMQ, ZOOKEEPER, Settings, StoreSettings
from coordination.probes import broker


@register(TAG)
def check_server_settings(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Check the stores' locations (E150, W151) and Celery's queues (W152) without connecting."""
    try:
        settings = conf.current()
    except ImproperlyConfigured:
        return []  # E001 reports it
    messages = [message for store in settings.stores.values() for message in _check_location(store)]
    return [*messages, *_check_celery_queues(settings)]


def _check_location(store: StoreSettings) -> Iterator[CheckMessage]:
    if store.backend == ZOOKEEPER:
        try:
            registry.zookeeper_store(store.alias)
        except InvalidArgument as error:
            yield Error(str(error), id="concord.E150")
        except NotSupportedByStore:
            return  # kazoo is not installed: the first call and doctor report it
    elif store.backend == RABBITMQ:
        try:
            ignored = address_of(store.location).ignored
        except ValueError as error:
            yield Error(f"RabbitMQ store {store.alias!r}: {error}", id="concord.E150")
            return
        if ignored:
            yield Warning(
                f"The URL of RabbitMQ store {store.alias!r} has parameters without effect: "
                f"{', '.join(ignored)}.",
                hint="Correct or remove them. Concord reads cacertfile, certfile, keyfile, verify, "
                "server_name_indication, auth_mechanism, heartbeat, connection_timeout and "
                "channel_max, and Celery's names for these.",
                id="concord.W151",
            )


def _check_celery_queues(settings: Settings) -> Iterator[CheckMessage]:
    app = broker.celery_app()
    if app is None or app.conf.task_create_missing_queues or app.conf.task_always_eager:
        return
    from coordination.celery_routing import is_known

    nodes = {node for _, node in settings.participants}
    names = {f"{node}.{queue}" for node in nodes for queue in ("prepare", "finish")}
    if settings.peers:
        names |= {f"{node}.decide" for node in (settings.node, *settings.peers)}
    if missing := sorted(name for name in names if not is_known(name)):
        yield Warning(
            f"Celery's task_create_missing_queues is off, and task_queues lacks "
            f"{', '.join(missing)}. Concord sends to these queues, but this project's workers "
            "cannot consume them.",
            hint="Add them to CELERY_TASK_QUEUES; another node's as that node declares them.",
            id="concord.W152",
        )
