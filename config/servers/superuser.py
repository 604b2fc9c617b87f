"""Gives tests and benchmarks the files of a private PostgreSQL, and a superuser in it."""

import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import psutil  # type: ignore[import-untyped]

from config.servers.client import Servers

SUPERUSER = "admin"


class PostgreSQLAdmin:
    """Changes the private PostgreSQL in ways that its ordinary role cannot.

    Raises:
        ServerError: the environment names the server, so it must not be changed.
    """

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        command = psutil.Process(servers.pid("postgresql")).cmdline()
        self._data = Path(command[command.index("-D") + 1])
        self.binaries = Path(command[0]).parent
        self.configuration = self._data / "postgresql.conf"
        self.log = self._data.parent / "log"

    def create_superuser(self) -> None:
        """Create `SUPERUSER` with the ordinary role's password. This restarts the server."""
        password = urlsplit(self._servers.environment["DATABASE_URL"]).password
        self._servers.stop("postgresql")
        subprocess.run(  # noqa: S603 - our own arguments, no shell
            [self.binaries / "postgres", "--single", "-D", self._data, "postgres"],
            input=f"CREATE ROLE {SUPERUSER} LOGIN SUPERUSER PASSWORD '{password}'\n".encode(),
            user=self._data.stat().st_uid,
            cwd=self._data,
            capture_output=True,
            check=True,
        )
        self._servers.restart("postgresql")

    def restart_with(self, settings: str) -> None:
        """Append lines to postgresql.conf, and restart the server."""
        with self.configuration.open("a") as configuration:
            configuration.write(f"{settings}\n")
        self._servers.restart("postgresql")
