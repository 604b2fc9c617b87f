"""The `Servers` class, through which a command starts and controls its private servers."""

import os
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from config.servers.errors import ServerError
from config.servers.server_types import VARIABLES
from config.servers.supervisor_process import SupervisorProcess

_PROJECT = Path(__file__).resolve().parents[2]


class Servers:
    """Private servers that run until the ``with`` block exits or this process is killed.

    ``names`` are keys of ``VARIABLES``. A server whose variable is set in the environment is used
    instead of being started. The class is thread-safe.

    Raises:
        ServerError: a server is not installed or does not start; the message names the fix.
    """

    def __init__(self, *names: str) -> None:
        self._names = names
        self._supervisor: SupervisorProcess | None = None
        self._lock = threading.Lock()
        self._owner = os.getpid()
        #: The URL of every requested server, by environment variable.
        self.environment: dict[str, str] = {}

    def __enter__(self) -> Self:
        try:
            self.start(*self._names)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def start(self, *names: str) -> dict[str, str]:
        """Start the servers that the environment does not name, and return all URLs so far."""
        for name in names:
            if VARIABLES[name] in os.environ:
                self.environment |= _from_environment(VARIABLES[name])
        private = [name for name in names if VARIABLES[name] not in os.environ]
        if private:
            self.environment |= self._request("start", names=private)["environment"]
        return self.environment

    def restart(self, name: str) -> None:
        """Stop a server cleanly and start it again with the same port and data."""
        self.stop(name)
        self._request("start", names=[name])

    def stop(self, name: str) -> None:
        """Stop a server cleanly. It stays down until :meth:`start` is called."""
        self._request("stop", name=name)

    def await_ready(self, name: str) -> None:
        """Wait until a server responds. A killed server is restarted automatically."""
        self._request("await", name=name)

    def run(
        self, name: str, arguments: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> None:
        """Start another program and keep it running. Its output is prefixed with its name."""
        self._request(
            "run",
            name=name,
            arguments=list(arguments),
            environment=dict(os.environ if environment is None else environment),
            folder=str(_PROJECT),
        )

    def halt(self, name: str) -> None:
        """Stop a program started by :meth:`run`."""
        self._request("halt", name=name)

    def pids(self) -> dict[str, int]:
        """Return the current pid of each server and program by name."""
        pids: dict[str, int] = self._request("pids")["pids"] if self._supervisor else {}
        return pids

    def pid(self, name: str) -> int:
        """Return the pid of a server, such as PostgreSQL's postmaster or RabbitMQ's node.

        Raises:
            ServerError: the server is not private, or is down.
        """
        try:
            return self.pids()[name]
        except KeyError:
            raise ServerError(f"{name} is not running as a private server") from None

    def close(self) -> None:
        """Stop everything and wait for the last process to exit."""
        supervisor, self._supervisor = self._supervisor, None
        if supervisor is None or self._owner != os.getpid():
            return
        supervisor.shut_down()

    def _request(self, action: str, **arguments: Any) -> dict[str, Any]:
        with self._lock:
            if self._supervisor is None:
                self._supervisor = SupervisorProcess(os.getpid())
            return self._supervisor.request(action, **arguments)


def _from_environment(variable: str) -> dict[str, str]:
    """Return the environment variables that name an existing server."""
    names = (variable, "BANK_A_URL", "BANK_B_URL") if variable == "DATABASE_URL" else (variable,)
    return {name: os.environ[name] for name in names if name in os.environ}
