"""A PostgreSQL server with the default `max_prepared_transactions = 0`, as the default database."""

from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
from django.core.management import call_command
from django.db import connections

from config.servers import Servers
from tests.support.databases import empty, switch_database


class PlainServer:
    def __init__(self, servers):
        self._servers = servers
        self.url = servers.environment["DATABASE_URL"]
        self.max_prepared = None
        self.is_migrated = False

    @contextmanager
    def stopped(self):
        self._servers.stop("postgresql")
        try:
            yield
        finally:
            self._servers.restart("postgresql")

    def set_max_prepared(self, number):
        """Restart the server if `max_prepared_transactions` has another value."""
        if number == self.max_prepared:
            return
        program = psutil.Process(self._servers.pid("postgresql")).cmdline()
        folder = Path(program[program.index("-D") + 1])
        with (folder / "postgresql.conf").open("a") as settings:
            settings.write(f"max_prepared_transactions = {number}\n")
        self._servers.restart("postgresql")
        self.max_prepared = number


@pytest.fixture(scope="session")
def plain_server():
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            for variable in ("DATABASE_URL", "BANK_A_URL", "BANK_B_URL"):
                patch.delenv(variable)
            servers = stack.enter_context(Servers("postgresql"))
        yield PlainServer(servers)


@pytest.fixture
def plain_queues(plain_server, _django_db_helper):
    """Move the default database to the server that cannot prepare, and yield its store's alias."""
    plain_server.set_max_prepared(0)
    url = urlsplit(plain_server.url)
    address = {
        "HOST": url.hostname,
        "PORT": url.port,
        "USER": url.username,
        "PASSWORD": url.password,
    }
    entry = connections["default"].settings_dict
    shared = dict(entry)
    entry.update(address)
    switch_database("default", url.path[1:])
    try:
        if not plain_server.is_migrated:
            call_command("migrate", verbosity=0)
            plain_server.is_migrated = True
        yield "database"
        empty("default")
    finally:
        entry.update(shared)
        switch_database("default", shared["NAME"])
