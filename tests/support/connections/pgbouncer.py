"""A PgBouncer in transaction mode, in front of the tests' PostgreSQL."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.db import connections

from config.servers.ports import free_port, listens
from coordination.connections.postgresql import listener
from coordination.connections.postgresql import pool as connection_pool
from tests.support.databases import ALIASES
from tests.support.environment import missing
from tests.support.waiting import until

CONFIGURATION = """
[databases]
* = host={HOST} port={PORT} user={USER} password={PASSWORD}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = {pool_size}
log_connections = 0
log_disconnections = 0
"""


@contextmanager
def pgbouncer(server, folder, *, pool_size=20):
    """Run PgBouncer in front of an entry of DATABASES, and yield its port."""
    path = os.pathsep.join([os.environ["PATH"], "/usr/sbin"])  # only root has it on PATH
    program = shutil.which("pgbouncer", path=path) or missing("pgbouncer")
    port = free_port()
    configuration = folder / "pgbouncer.ini"
    configuration.write_text(
        CONFIGURATION.format_map({**server, "port": port, "pool_size": pool_size})
    )
    as_nobody = ("-u", "nobody") if os.geteuid() == 0 else ()
    with (folder / "pgbouncer.log").open("wb") as log:
        process = subprocess.Popen([program, *as_nobody, configuration], stdout=log, stderr=log)
    try:
        until(lambda: listens(port) or process.poll() is not None)
        assert process.poll() is None, (folder / "pgbouncer.log").read_text()
        yield port
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def pool(
    request, transactional_db: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    """Route every database through PgBouncer, with prepared statements turned off."""
    size = getattr(request, "param", 20)
    with pgbouncer(connections["default"].settings_dict, tmp_path, pool_size=size) as port:
        for alias in ALIASES:
            connections[alias].close()
            monkeypatch.setitem(connections[alias].settings_dict, "PORT", port)
            options = connections[alias].settings_dict["OPTIONS"]
            monkeypatch.setitem(options, "prepare_threshold", None)
        yield
        listener.stop_all()
        connection_pool.drop_all()
        connections.close_all()
        monkeypatch.undo()
