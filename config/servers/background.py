"""Servers that outlive `make services`. Their state is kept in ``var/`` until they are stopped."""

import fcntl
import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from config.private_files import private_folder, write_private
from config.servers import binaries
from config.servers.errors import ServerError
from config.servers.process_table import arguments_of
from config.servers.processes import send
from config.servers.server_types import VARIABLES
from config.servers.supervisor_process import SupervisorProcess

_STOP_TIMEOUT_S = 40.0
_NAMES = ("postgresql", "redis", "rabbitmq", "zookeeper")
_OPTIONAL = {"rabbitmq": binaries.rabbitmq, "zookeeper": binaries.zookeeper}


def start() -> dict[str, str]:
    """Start the servers that are not running or named by the environment; return URLs by variable.

    RabbitMQ and ZooKeeper are skipped if they are not installed.
    """
    given = {v: os.environ[v] for v in VARIABLES.values() if v in os.environ}
    with _state_file() as path:
        state = _running(path)
        if state is None:
            names = [
                name for name in _NAMES if VARIABLES[name] not in given and _is_installed(name)
            ]
            state = _launch(names) if names else {"environment": {}}
            if names:
                write_private(path, json.dumps(state))
    environment: dict[str, str] = state["environment"]
    return environment | given


def stop() -> bool:
    """Stop the servers and wait for their processes to exit. Return False if none was running."""
    with _state_file() as path:
        state = _running(path)
        path.unlink(missing_ok=True)
        if state is None:
            return False
        send(state["pid"], signal.SIGTERM)
        deadline = time.monotonic() + _STOP_TIMEOUT_S
        while _is_supervisor(state["pid"]):
            if time.monotonic() > deadline:
                raise ServerError(
                    f"the supervisor (process {state['pid']}) did not exit after SIGTERM"
                )
            time.sleep(0.05)
        return True


def _launch(names: list[str]) -> dict[str, Any]:
    with (private_folder() / "services.log").open("wb") as log:
        supervisor = SupervisorProcess(0, log=log)
    try:
        response = supervisor.request("start", names=names)
    except BaseException:
        send(supervisor.pid, signal.SIGTERM)
        raise
    supervisor.detach()
    return {"pid": supervisor.pid, "environment": response["environment"]}


def _is_installed(name: str) -> bool:
    if name not in _OPTIONAL:
        return True
    with suppress(ServerError):
        return bool(_OPTIONAL[name]())
    return False


@contextmanager
def _state_file() -> Iterator[Path]:
    """Yield the path of the state file while holding a lock against concurrent starts and stops."""
    folder = private_folder()
    with (folder / "services.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder / "services.json"


def _running(path: Path) -> dict[str, Any] | None:
    try:
        state: dict[str, Any] = json.loads(path.read_text())
    except OSError, ValueError:
        return None
    return state if _is_supervisor(state["pid"]) else None


def _is_supervisor(pid: int) -> bool:
    """Return whether the pid still belongs to our supervisor and has not been reused."""
    return "config.servers.supervisor" in arguments_of(pid)
