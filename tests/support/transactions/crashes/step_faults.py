"""Inject faults into a running step: kill the process, restart PostgreSQL or lose a reply."""

import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from django.db import connections

from config.servers import ServerError, Servers
from coordination import failpoints
from tests.support.connections.postgresql_proxy import PostgresProxy
from tests.support.runtime.forked_child import fork
from tests.support.transactions.saga_steps import hooks


def arm(folder: Path, point: str) -> None:
    (folder / f"{point}.arm").write_text(json.dumps({"action": "kill", "signal": 9}))


def killed(work: Callable[[], object], folder: Path, at: str, point: str) -> None:
    """Run the work in a child that is killed at `point` after it has reached the step `at`."""
    connections.close_all()

    def child() -> bool:
        failpoints._directory = str(folder)
        if point == "at once":
            hooks[at] = partial(os.kill, os.getpid(), signal.SIGKILL)
        else:
            hooks[at] = partial(arm, folder, point)
        work()
        return True

    _, status = os.waitpid(fork(child), 0)
    assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL, f"{point} was not reached"


class Restart:
    """A hook that restarts PostgreSQL once. It stores its own error, which the step would
    swallow.
    """

    def __init__(self, servers: Servers, at: str) -> None:
        self._servers, self._at = servers, at
        self.error: ServerError | None = None

    def __call__(self) -> None:
        del hooks[self._at]
        try:
            self._servers.restart("postgresql")
        except ServerError as error:
            self.error = error
            raise


@contextmanager
def behind_a_proxy(using: str) -> Iterator[PostgresProxy]:
    """Connect this thread to a database through a proxy that can lose a reply."""
    connection = connections[using]
    with PostgresProxy(int(connection.settings_dict["PORT"])) as proxy:
        connection.close()
        was = dict(connection.settings_dict)
        connection.settings_dict |= {"HOST": "127.0.0.1", "PORT": proxy.port}
        try:
            yield proxy
        finally:
            connection.close()
            connection.settings_dict |= {"HOST": was["HOST"], "PORT": was["PORT"]}
