"""A private PostgreSQL as the databases `default` and `bank_a`, for tests that need a superuser."""

from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from django.core.management import call_command
from django.db import connections

from tests.support.connections.postgresql_pair import Pair, pair
from tests.support.databases import switch_database

NAMES = {"default": "concord", "bank_a": "bank_a"}


@contextmanager
def migrated_pair(setup: str) -> Iterator[Pair]:
    """Yield servers whose databases have Concord's tables, and what the SQL `setup` creates."""
    with pair() as servers:
        with connected_to(servers):
            call_command("migrate", verbosity=0)
        servers.primary.ask(setup, database="concord")
        servers.primary.ask("DROP DATABASE bank_a")
        servers.primary.ask("CREATE DATABASE bank_a TEMPLATE concord OWNER concord")
        yield servers


@contextmanager
def connected_to(servers: Pair) -> Iterator[None]:
    """Point both aliases at the pair's primary."""
    url = urlsplit(servers.url)
    shared = {using: dict(connections[using].settings_dict) for using in NAMES}
    for using in NAMES:
        connections[using].settings_dict.update(
            HOST=url.hostname, PORT=servers.primary.port, USER=url.username, PASSWORD=url.password
        )
    reconnect()
    try:
        yield
    finally:
        for using, entry in shared.items():
            connections[using].settings_dict.update(entry)
            switch_database(using, entry["NAME"])


def reconnect() -> None:
    """Close every connection to the two databases."""
    for using, name in NAMES.items():
        switch_database(using, name)
