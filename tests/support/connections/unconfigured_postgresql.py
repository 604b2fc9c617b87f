"""A PostgreSQL at its default settings, whose superuser a test may use."""

import subprocess
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import psycopg
import pytest

from config.servers import Servers
from tests.support.environment import missing


class UnconfiguredServer:
    def __init__(self, servers):
        self._servers = servers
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
        command = psutil.Process(servers.pid("postgresql")).cmdline()
        self._programs = Path(command[0]).parent
        self._folder = Path(command[command.index("-D") + 1])
        settings = f"port = {address.port}\nlisten_addresses = '127.0.0.1'\n"
        (self._folder / "postgresql.conf").write_text(f"{settings}unix_socket_directories = ''\n")
        # The superuser `admin` has the ordinary role's password.
        servers.stop("postgresql")
        subprocess.run(
            [command[0], "--single", "-D", self._folder, "postgres"],
            input=f"CREATE ROLE admin LOGIN SUPERUSER PASSWORD '{address.password}'\n".encode(),
            user=self._folder.stat().st_uid,
            cwd=self._folder,
            capture_output=True,
            check=True,
        )
        servers.restart("postgresql")

    def restart_with(self, settings):
        with (self._folder / "postgresql.conf").open("a") as configuration:
            configuration.write(f"{settings}\n")
        self._servers.restart("postgresql")

    def connect(self, **overrides):
        return closing(psycopg.connect(self.url, autocommit=True, **overrides))

    def start_dump(self):
        """Start a `pg_dump`, which keeps its snapshot until its output has been read."""
        if not (self._programs / "pg_dump").exists():
            missing("postgresql-client")
        return subprocess.Popen([self._programs / "pg_dump", self.url], stdout=subprocess.PIPE)

    @property
    def log(self):
        return (self._folder.parent / "log").read_text()


@pytest.fixture
def unconfigured(monkeypatch):
    for variable in ("DATABASE_URL", "BANK_A_URL", "BANK_B_URL"):
        monkeypatch.delenv(variable, raising=False)
    with Servers("postgresql") as servers:
        yield UnconfiguredServer(servers)
