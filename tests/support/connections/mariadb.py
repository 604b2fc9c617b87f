"""A private MariaDB server on a loopback port, for projects whose default database is MySQL."""

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pymysql
import pytest

from config.servers.ports import free_port
from tests.support.environment import missing
from tests.support.waiting import until

UNPACKED = f"{sys.prefix}/mariadb/usr/sbin"
"""Where `.ci/mariadb` puts the server."""
DRIVER = """
import pymysql
pymysql.version_info = (2, 2, 1, "final", 0)
pymysql.install_as_MySQLdb()
"""
"""Lines for the top of a project's settings: Django then accepts PyMySQL as mysqlclient."""


@dataclass(frozen=True)
class MariaDB:
    """A running server."""

    port: int

    def connect(self):
        return pymysql.connect(host="127.0.0.1", port=self.port, user="root", autocommit=True)

    def create_database(self):
        """Create an empty database and return its entry for DATABASES."""
        name = f"project_{secrets.token_hex(4)}"
        with self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(f"CREATE DATABASE {name} CHARACTER SET utf8mb4")
        return {
            "ENGINE": "django.db.backends.mysql",
            "NAME": name,
            "USER": "root",
            "HOST": "127.0.0.1",
            "PORT": self.port,
        }


@contextmanager
def running_mariadb() -> Iterator[MariaDB]:
    """Start a server on an empty data directory, and kill it at the end of the block."""
    path = os.pathsep.join([os.environ["PATH"], "/usr/sbin", UNPACKED])
    program = shutil.which("mariadbd", path=path) or missing("mariadb-server-core")
    server = MariaDB(free_port())
    with tempfile.TemporaryDirectory(prefix="mariadb-") as folder:
        data, log = Path(folder, "data"), Path(folder, "log")
        data.mkdir()
        command = [
            program,
            "--no-defaults",
            f"--datadir={data}",
            f"--socket={folder}/socket",
            f"--basedir={Path(program).resolve().parents[1]}",
            f"--port={server.port}",
            "--bind-address=127.0.0.1",
            # Without accounts the server needs no system tables, which take seconds to install.
            "--skip-grant-tables",
            "--innodb-buffer-pool-size=32M",
            "--innodb-log-file-size=8M",
            "--innodb-flush-log-at-trx-commit=0",
            "--character-set-server=utf8mb4",
            *(["--user=root"] if os.geteuid() == 0 else []),
        ]
        with log.open("wb") as output:
            process = subprocess.Popen(command, stdout=output, stderr=output)
        try:
            until(lambda: _accepts_connections(server) or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            yield server
        finally:
            process.kill()
            process.wait()


def _accepts_connections(server):
    try:
        server.connect().close()
    except pymysql.OperationalError:
        return False
    return True


@pytest.fixture(scope="module")
def mariadb() -> Iterator[MariaDB]:
    """One server for the tests of a module."""
    with running_mariadb() as server:
        yield server
