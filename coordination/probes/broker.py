"""The Celery broker: reachable or not, and a Redis that Celery can use."""

from collections.abc import Sequence
from typing import Any

from celery.exceptions import OperationalError
from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination.connections.redis import RedisStore
from coordination.connections.redis_address import is_redis
from coordination.connections.redis_facts import facts_of_each
from coordination.exceptions import CoordinationError
from coordination.kernel.urls import MALFORMED, is_well_formed
from coordination.probes import Probe

CONNECT_S = 4
_SERVER_SCHEMES = ("amqp", "pyamqp", "redis", "sentinel")


def celery_app() -> Any | None:
    """Return the project's Celery app; None when it has made none."""
    from celery import current_app

    return None if current_app.main in {None, "default"} else current_app


def probe(app: Any) -> Probe:
    """Open one connection to the broker of a Celery app; never raises for one that is down."""
    if _is_malformed(app.conf.broker_write_url):
        return Probe(name="broker", answered=False, detail=f"CELERY_BROKER_URL: {MALFORMED}")
    with app.connection_for_write(connect_timeout=CONNECT_S) as connection:
        address = connection.as_uri()
        try:
            connection.ensure_connection(max_retries=0, timeout=CONNECT_S)
        except (OperationalError, OSError) as error:
            reason = str(error) or type(error).__name__
            message = Warning(
                f"The broker {address} does not answer: {reason}",
                hint="Is it running? Is CELERY_BROKER_URL right?",
                id="concord.W129",
            )
            return Probe(name="broker", answered=False, detail=reason, messages=(message,))
        messages = (_no_cluster(address),) if _is_cluster(connection.as_uri(True)) else ()
    return Probe(name="broker", answered=True, detail=address, messages=messages)


def _is_malformed(urls: str | Sequence[str] | None) -> bool:
    """Return whether Celery would take part of a password for an address, and show it."""
    each = urls.split(";") if isinstance(urls, str) else urls or ()
    return not all(is_well_formed(url) for url in each if url.startswith(_SERVER_SCHEMES))


def _is_cluster(location: str) -> bool:
    if not is_redis(location):
        return False
    try:
        store = RedisStore("broker", location)
        told = facts_of_each(store)
    except CoordinationError:
        return False  # Celery has reached it, so whatever this was is not ours to judge
    store.close()
    return any(facts.get("cluster_enabled") == "1" for facts in told.values())


def _no_cluster(address: str) -> CheckMessage:
    return Error(
        f"The broker {address} is a Redis in cluster mode, which Celery cannot use.",
        hint="Give Celery a Redis with cluster mode disabled, or a RabbitMQ.",
        id="concord.E134",
    )
