"""ZooKeeper and RabbitMQ stores: reachable or not."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from django.core.checks import Warning  # noqa: A004

from coordination import registry
from coordination.exceptions import CoordinationError
from coordination.kernel.settings import RABBITMQ, ZOOKEEPER
from coordination.probes import Probe

if TYPE_CHECKING:
    from coordination.connections.rabbitmq import Steps, Wire


def probe(backend: str, alias: str) -> Probe:
    """Ask one store; never raises for one that is down, or whose client is not installed."""
    name = f"{backend} {alias}"
    try:
        address = QUESTIONS[backend](alias)
    except CoordinationError as error:
        message = Warning(
            str(error),
            hint="Is it running? Are its LOCATION and permissions right? Is its client installed?",
            id="concord.W131",
        )
        return Probe(name=name, answered=False, detail=str(error), messages=(message,))
    return Probe(name=name, answered=True, detail=address)


def _ask_zookeeper(alias: str) -> str:
    store = registry.zookeeper_store(alias)
    from coordination.probes.zookeeper import check_access

    check_access(store)
    if store.session_ms == store.requested_session_ms:
        return store.address
    return (
        f"{store.address}, session timeout {store.session_ms / 1000:g} s "
        f"(SESSION asks for {store.requested_session_ms / 1000:g} s)"
    )


def _ask_rabbitmq(alias: str) -> str:
    store = registry.rabbitmq_store(alias)
    from coordination.connections.rabbitmq import Role

    def nothing(_wire: "Wire") -> "Steps[None]":
        yield from ()

    store.run(nothing, role=Role.CONSUME, changes=False)
    return store.address


QUESTIONS: dict[str, Callable[[str], str]] = {ZOOKEEPER: _ask_zookeeper, RABBITMQ: _ask_rabbitmq}
"""Of each backend: reaches a store and returns its address."""
