"""Kill a caller at a failpoint, or make a database unreachable."""

import json
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.db import connections

from config.servers.ports import free_port
from coordination import failpoints
from tests.support.runtime.forked_child import fork
from tests.support.transactions import ledger

DieAt = Callable[[str, Callable[[], object]], None]


@pytest.fixture
def die_at(tmp_path: Path) -> DieAt:
    """Return a function that runs work in a child process and kills it at a failpoint."""

    def die_at(step: str, work: Callable[[], object]) -> None:
        (tmp_path / f"{step}.arm").write_text(json.dumps({"action": "kill"}))

        def child() -> bool:
            failpoints._directory = str(tmp_path)
            work()
            return True

        connections.close_all()
        _, status = os.waitpid(fork(child), 0)
        assert os.waitstatus_to_exitcode(status) == -9

    return die_at


@contextmanager
def coordinator_closed() -> Iterator[None]:
    """Block new connections to the coordinator's database, and terminate the existing ones."""
    name = connections["default"].settings_dict["NAME"]
    connections["default"].close()
    allow = f'ALTER DATABASE "{name}" ALLOW_CONNECTIONS'
    ledger.execute("bank_a", f"{allow} false")
    try:
        ledger.execute(
            "bank_a",
            # Server processes such as autovacuum cannot be terminated here; they exit by
            # themselves.
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = %s AND backend_type = 'client backend'",
            name,
        )
        yield
    finally:
        ledger.execute("bank_a", f"{allow} true")
        connections["default"].close()


def prepared() -> list[str]:
    """Return the prepared transactions of both banks."""
    return ledger.prepared("bank_a") + ledger.prepared("bank_b")


@contextmanager
def out_of_reach(using: str) -> Iterator[list[str]]:
    """Make the database unreachable, and yield the list of connection attempts."""
    settings, tried = connections[using].settings_dict, list[str]()
    port, connect = settings["PORT"], connections[using].get_new_connection

    def counted(params: dict[str, object]) -> object:
        tried.append(using)
        return connect(params)

    connections[using].close()
    settings["PORT"] = str(free_port())
    connections[using].get_new_connection = counted
    try:
        yield tried
    finally:
        del connections[using].get_new_connection
        connections[using].close()
        settings["PORT"] = port
