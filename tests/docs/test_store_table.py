"""The table of stores in the choosing guide says what each store really supports."""

import socket

import pytest
from django.db import connections

from coordination import (
    NotSupportedByStore,
    barrier,
    counter,
    election,
    fenced_value,
    lock,
    optimistic,
    queue,
    semaphore,
)
from coordination.consensus.api import register
from coordination.consensus.stores.backends import acceptor_of
from coordination.membership import Membership
from coordination.queues import Capability
from tests.support.docs.launching import ROOT

STORES = ["PostgreSQL", "SQLite", "Redis", "ZooKeeper", "RabbitMQ"]
#: For each row of the table, calls that do no I/O and raise NotSupportedByStore on a wrong store.
FEATURES = {
    "Locks, semaphores, elections, barriers": [
        lambda store: lock("a", using=store),
        lambda store: semaphore("a", permits=2, using=store),
        lambda store: election("a", using=store),
        lambda store: barrier("a", parties=2, using=store),
    ],
    "Counters": [lambda store: counter("a", using=store)],
    "Rate limits and windows": [
        lambda store: counter.rate_limit("a", limit=1, per=1, using=store),
        lambda store: counter.window("a", per=1, using=store),
    ],
    "Queues": [lambda store: queue("a", using=store)],
    "Message priorities, delays and groups": [
        lambda store, capability=capability: queue("a", using=store).require(capability)
        for capability in (Capability.PRIORITY, Capability.DELAY, Capability.GROUPS)
    ],
    "`optimistic()`": [lambda store: optimistic("a", using=store)],
    "`fenced_value()`": [lambda store: fenced_value("a", using=store)],
    "Membership": [lambda store: Membership("a", using=store)],
    "Registers": [lambda store: register("a", using=store)],
    "Acceptor in a quorum": [acceptor_of],
}


@pytest.fixture
def _every_store(settings, tmp_path):
    """Configure one store of each kind. The servers' address is a port that accepts nothing."""
    entry = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "file.sqlite3")}
    connections.settings["file"] = connections.configure_settings({"default": entry})["default"]
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        stores = {
            "postgresql": {"BACKEND": "database", "USING": "default"},
            "sqlite": {"BACKEND": "database", "USING": "file"},
            "redis": {"BACKEND": "redis", "LOCATION": f"redis://{address}/1"},
            "zookeeper": {"BACKEND": "zookeeper", "LOCATION": address},
            "rabbitmq": {"BACKEND": "rabbitmq", "LOCATION": f"amqp://{address}/"},
        }
        settings.COORDINATION = {"NODE": "orders", "STORES": stores, "DEFAULT": "redis"}
        yield
    connections["file"].close()
    del connections["file"], connections.settings["file"]


def documented_rows():
    page = (ROOT / "docs/guides/choosing.md").read_text()
    table = page.partition(f"| | {' | '.join(STORES)} |\n")[2].partition("\n\n")[0]
    rows = [line.strip("| ").split(" | ") for line in table.splitlines()[1:]]
    return {feature: [{cell} for cell in cells] for feature, *cells in rows}


def support(call, store):
    try:
        call(store.lower())
    except NotSupportedByStore:
        return "no"
    return "yes"


@pytest.mark.usefixtures("_every_store")
def test_table_matches_the_code():
    assert documented_rows() == {
        feature: [{support(call, store) for call in calls} for store in STORES]
        for feature, calls in FEATURES.items()
    }
