"""A PostgreSQL lock store, its events, and helpers that disrupt its server."""

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from config.servers import Servers
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.postgresql.store import PostgresLocks
from tests.support.connections.postgresql_proxy import PostgresProxy, proxied
from tests.support.deadlines import SHORT_S
from tests.support.process_trees import frozen_process
from tests.support.transactions.ledger import execute

STORE = "locks"
OURS = """
SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND pid <> pg_backend_pid() AND query LIKE %s"""


@pytest.fixture
def store(settings: Settings) -> PostgresLocks:
    """Return a store in the test database, with its own connections."""
    return configured(settings, using="default")


@pytest.fixture
def hasty(store: PostgresLocks, settings: Settings) -> PostgresLocks:
    """Return a store with a short deadline, for tests with an unresponsive server."""
    return configured(settings, using="default", deadline_s=SHORT_S)


def configured(settings: Settings, *, using: str, deadline_s: float = 10) -> PostgresLocks:
    settings.COORDINATION = django_settings.COORDINATION | {
        "STORES": {
            STORE: {"BACKEND": "database", "USING": using, "OPTIONS": {"DEADLINE": deadline_s}}
        },
        "DEFAULT": STORE,
    }
    made = lock_store(STORE)
    assert isinstance(made, PostgresLocks)
    return made


@pytest.fixture
def proxy(settings: Settings) -> Iterator[PostgresProxy]:
    """Route the store's connections through a proxy."""
    with proxied() as proxy:
        configured(settings, using="proxied")
        yield proxy


def frozen(servers: Servers) -> AbstractContextManager[None]:
    """Suspend every server process, leaving the sockets open."""
    return frozen_process(servers.pid("postgresql"))


def events(name: str = "a") -> list[tuple[int, str, dict[str, object]]]:
    rows = execute(
        "default",
        "SELECT version, kind, data FROM concord_event WHERE object = 'lock' AND name = %s "
        "ORDER BY version",
        f"{STORE} lock {name}",
    )
    return [
        (version, kind, json.loads(data) if isinstance(data, str) else data)
        for version, kind, data in rows
    ]
