"""Forked child processes that run one step of a test and can be killed in the middle of it."""

import json
import os
import signal
import sqlite3
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from django.db import connections

from coordination.runtime import clock
from coordination.runtime.forks import fork

TIMEOUT_S = 60
POLL_S = 0.01

_inherited: list[Any] = []
"""In a child, holds the parent's database connections, which it must neither use nor close."""


@dataclass(slots=True)
class ChildProcess:
    """A forked process that runs a function and sends back its result as JSON."""

    pid: int
    pipe: int

    def result(self) -> Any:
        """Return the function's result. Raises AssertionError if the child failed or timed out."""
        status, text = self._wait()
        if status != 0 or not text:
            raise AssertionError(
                f"the child process exited with status {status}: {text or 'no output'}"
            )
        return json.loads(text)

    def wait_until_killed(self) -> None:
        """Wait for a child that kills itself.

        Raises AssertionError if it exits in any other way.
        """
        status, text = self._wait()
        if status != -signal.SIGKILL:
            raise AssertionError(
                "the child process should have killed itself to simulate a crash, but it exited "
                f"with status {status}: {text or 'no output'}"
            )

    def _wait(self) -> tuple[int, str]:
        until = clock.monotonic() + TIMEOUT_S
        while True:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid != 0:
                break
            if clock.monotonic() > until:
                os.kill(self.pid, signal.SIGKILL)
                until = float("inf")
            time.sleep(POLL_S)
        with os.fdopen(self.pipe) as pipe:
            return os.waitstatus_to_exitcode(status), pipe.read()


def start(work: Callable[[], Any]) -> ChildProcess:
    """Run `work` in a forked child that opens its own database connections."""
    read_fd, write_fd = os.pipe()
    # Forking with threads is safe here: the child runs only this module and the participant.
    pid = fork()
    if pid != 0:
        os.close(write_fd)
        return ChildProcess(pid, read_fd)
    code = 1
    try:
        os.close(read_fd)
        _detach_connections()
        os.write(write_fd, json.dumps(work()).encode())
        code = 0
    except BaseException as error:  # noqa: BLE001 - the parent reports it
        os.write(write_fd, f"{type(error).__name__}: {error}".encode()[:4_000])
    finally:
        os._exit(code)


def start_concurrently(work: Callable[[], Any], *, number: int) -> list[ChildProcess]:
    """Run `work` in `number` children, which all start once the last one is ready."""
    (ready_read, ready_write), (gate_read, gate_write) = os.pipe(), os.pipe()

    def wait_and_work() -> Any:
        os.close(gate_write)
        os.write(ready_write, b".")
        os.read(gate_read, 1)  # blocks until the parent closes its end
        return work()

    started = [start(wait_and_work) for _ in range(number)]
    os.close(ready_write)
    for _ in range(number):
        os.read(ready_read, 1)
    for end in (ready_read, gate_read, gate_write):
        os.close(end)
    return started


def die(*_args: object, **_kwargs: object) -> None:
    """Kill this process with SIGKILL to simulate a crash."""
    os.kill(os.getpid(), signal.SIGKILL)


def is_shared_database(using: str) -> bool:
    """Return whether another process can open this database. An in-memory database is private."""
    if not using or connections[using].vendor != "sqlite":
        return True
    name = str(connections[using].settings_dict["NAME"])
    return not (name == ":memory:" or "mode=memory" in name)


def _detach_connections() -> None:
    for connection in connections.all(initialized_only=True):
        if isinstance(connection.connection, sqlite3.Connection):
            # SQLite forbids using or even closing a connection after a fork. This reference keeps
            # the connection open until exit.
            _inherited.append(connection.connection)
        _inherited.append(connection.connection)
        connection.connection = None
        connection.in_atomic_block = False
