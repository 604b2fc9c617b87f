"""Check that ZooKeeper and RabbitMQ stores are reachable."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from coordination import registry
from coordination.exceptions import CoordinationError
from coordination.health.causes import Cause
from coordination.health.doctor import Probe, failed_probe
from coordination.kernel.settings.values import RABBITMQ, ZOOKEEPER

if TYPE_CHECKING:
    from coordination.connections.rabbitmq.store import RabbitMQConnection, Steps


def probe(backend: str, alias: str) -> Probe:
    """Check one store. An unreachable store or a missing client library is reported, not raised."""
    name = f"{backend} {alias}"
    try:
        address = CHECKS_BY_BACKEND[backend](alias)
    except CoordinationError as error:
        return failed_probe(
            name, Cause.STORE_UNREACHABLE, alias=alias, error=str(error), check_id="concord.W131"
        )
    return Probe(name=name, answered=True, detail=address)


def _check_zookeeper(alias: str) -> str:
    store = registry.zookeeper_store(alias)
    from coordination.health.doctor.zookeeper_permissions import check_access

    check_access(store)
    if store.session_ms == store.requested_session_ms:
        return store.address
    return (
        f"{store.address}, session timeout {store.session_ms / 1000:g} s (SESSION requests "
        f"{store.requested_session_ms / 1000:g} s)"
    )


def _check_rabbitmq(alias: str) -> str:
    store = registry.rabbitmq_store(alias)
    from coordination.connections.rabbitmq.store import ConnectionRole

    def no_steps(_wire: RabbitMQConnection) -> Steps[None]:
        yield from ()

    store.run(no_steps, role=ConnectionRole.CONSUME, mutates=False)
    return store.address


CHECKS_BY_BACKEND: dict[str, Callable[[str], str]] = {
    ZOOKEEPER: _check_zookeeper,
    RABBITMQ: _check_rabbitmq,
}
"""For each backend, a function that contacts a store and returns its address."""
