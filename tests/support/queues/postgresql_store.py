"""Fixtures for PostgreSQL queue stores: their events, and a proxy that drops replies."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import queue
from coordination.queues.api import Queue
from tests.support.connections.postgresql_proxy import PostgresProxy, proxied
from tests.support.queues.consumption import one
from tests.support.transactions.ledger import execute

STORE = "queues"


def configured(settings: Settings, *, using: str, deadline_s: float = 10) -> None:
    """Configure a single store in the database `using`."""
    options = {"DEADLINE": deadline_s}
    store = {"BACKEND": "database", "USING": using, "OPTIONS": options}
    settings.COORDINATION = django_settings.COORDINATION | {
        "STORES": {STORE: store},
        "DEFAULT": STORE,
    }


@pytest.fixture
def store(settings: Settings) -> None:
    """Configure a store in the test database."""
    configured(settings, using="default")


@pytest.fixture
def proxy(settings: Settings) -> Iterator[PostgresProxy]:
    """Put the store behind a proxy, with queue "a" already declared."""
    with proxied() as proxy:
        configured(settings, using="proxied")
        warm("a")
        yield proxy


def warm(name: str, **given: Any) -> Queue:
    """Return a queue on which every operation has run once on this connection."""
    q = queue(name, **given)
    q.publish("warm")
    message = one(q)
    message.extend()
    message.ack()
    return q


def events(name: str) -> list[tuple[str, dict[str, Any]]]:
    """Return the type and data of each event of a queue, in causal order."""
    rows = execute(
        "default",
        "SELECT kind, data::text FROM concord_event WHERE object = 'queue' "
        "AND split_part(name, ' ', 2) = %s ORDER BY id",
        name,
    )
    return [(kind, json.loads(data)) for kind, data in rows]
