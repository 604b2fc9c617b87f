"""A PostgreSQL at its default settings, whose superuser a test may use."""

import subprocess
from contextlib import closing
from urllib.parse import urlsplit

import psycopg
import pytest

from config.servers import Servers
from config.servers.superuser import PostgreSQLAdmin
from tests.support.environment import missing


class UnconfiguredServer:
    def __init__(self, servers):
        self._admin = PostgreSQLAdmin(servers)
        self.url = servers.environment["DATABASE_URL"]
        address = urlsplit(self.url)
        #: The entry of DATABASES for an ordinary role.
        self.database = {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": address.path[1:],
            "HOST": address.hostname,
            "PORT": address.port,
            "USER": address.username,
            "PASSWORD": address.password,
        }
        settings = f"port = {address.port}\nlisten_addresses = '127.0.0.1'\n"
        self._admin.configuration.write_text(f"{settings}unix_socket_directories = ''\n")
        self._admin.create_superuser()

    def restart_with(self, settings):
        self._admin.restart_with(settings)

    def connect(self, **overrides):
        return closing(psycopg.connect(self.url, autocommit=True, **overrides))

    def start_dump(self):
        """Start a `pg_dump`, which keeps its snapshot until its output has been read."""
        pg_dump = self._admin.binaries / "pg_dump"
        if not pg_dump.exists():
            missing("postgresql-client")
        return subprocess.Popen([pg_dump, self.url], stdout=subprocess.PIPE)

    @property
    def log(self):
        return self._admin.log.read_text()


@pytest.fixture
def unconfigured(monkeypatch):
    for variable in ("DATABASE_URL", "BANK_A_URL", "BANK_B_URL"):
        monkeypatch.delenv(variable, raising=False)
    with Servers("postgresql") as servers:
        yield UnconfiguredServer(servers)
