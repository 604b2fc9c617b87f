"""The supervisor process, which owns a run's servers and programs and stops them with its owner.

``python -m config.servers.supervisor OWNER`` runs as a single-threaded child of the process OWNER,
in its own session. It reads requests as JSON lines from standard input and writes one response line
for each. It stops everything and removes all data when its input closes, on SIGTERM, or when OWNER
exits for any reason. With OWNER 0 (`make services`) only SIGTERM stops it. If the supervisor itself
is killed, its children are killed too.
"""

import json
import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any

from config.servers.children import Children
from config.servers.errors import ServerError
from config.servers.processes import Program, adopt_orphans
from config.servers.run_folder import RunFolder
from config.servers.server_types import SERVER_TYPES, Server

_POLL_S = 0.25
#: RabbitMQ needs ten seconds of processor time to start, which can take minutes on a busy machine.
_START_TIMEOUT_S = 240.0
_INPUT = 0


class Supervisor:
    """Handles requests, restarts children that exit, and monitors its owner."""

    def __init__(self, owner: int) -> None:
        self._owner = owner
        self._stop_requested = False
        self._input = b""
        self._run = RunFolder()
        self._children = Children()
        self._servers: dict[str, tuple[Server, tuple[Program, ...]]] = {}
        self._uninitialized: set[str] = set()

    def stop_soon(self, number: int, frame: FrameType | None) -> None:
        """Ask the main loop to stop. This is a signal handler."""
        self._stop_requested = True

    def serve(self) -> None:
        """Handle requests until a stop is requested or the owner exits."""
        self._children.watch(_INPUT)
        try:
            while not self._should_stop():
                if self._children.poll(_POLL_S):
                    for request in self._requests():
                        self._respond(request)
        finally:
            # A signal must not interrupt the cleanup.
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
                signal.signal(number, signal.SIG_IGN)
            self._children.stop_all(graceful=self._owner_is_alive())
            self._run.remove()

    def _should_stop(self) -> bool:
        return self._stop_requested or not self._owner_is_alive()

    def _owner_is_alive(self) -> bool:
        return self._owner in (0, os.getppid())

    def _requests(self) -> list[dict[str, Any]]:
        data = os.read(_INPUT, 65_536)
        if not data:
            self._children.unwatch(_INPUT)
            self._stop_requested = self._stop_requested or self._owner != 0
        *lines, self._input = (self._input + data).split(b"\n")
        return [json.loads(line) for line in lines]

    def _respond(self, request: dict[str, Any]) -> None:
        try:
            response = {"ok": True} | self._handle(**request)
        except ServerError as error:
            response = {"ok": False, "error": str(error)}
        with suppress(BrokenPipeError):  # Ctrl-C has interrupted the owner's request.
            os.write(1, json.dumps(response).encode() + b"\n")

    def _handle(self, action: str, **arguments: Any) -> dict[str, Any]:
        match action:
            case "start":
                for name in arguments["names"]:
                    self._launch(name)
                for name in arguments["names"]:
                    self._await(name)
                return {"environment": self._environment()}
            case "halt":
                self._children.stop(arguments["name"])
            case "stop":
                self._stop(arguments["name"])
            case "await":
                self._await(arguments["name"])
            case "run":
                self._children.start(_program(arguments))
            case "pids":
                return {"pids": self._children.pids()}
        return {}

    def _launch(self, name: str) -> None:
        if name not in self._servers:
            server = SERVER_TYPES[name](self._run)
            self._servers[name] = server, server.install()
            self._uninitialized.add(name)
        for program in self._servers[name][1]:
            self._children.start(program)

    def _await(self, name: str) -> None:
        """Wait until a server that is starting or restarting responds."""
        server, programs = self._servers[name]
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not server.ready():
            self._children.poll(0.05)
            if self._should_stop():
                raise ServerError("stopped while starting")
            if time.monotonic() > deadline or any(
                self._children.failed(program.name) for program in programs
            ):
                raise ServerError(f"{name} does not start:\n{_tail(programs[-1].log)}")
        if name in self._uninitialized:
            server.initialize()
            self._uninitialized.discard(name)

    def _stop(self, name: str) -> None:
        for program in reversed(self._servers[name][1]):
            self._children.stop(program.name)

    def _environment(self) -> dict[str, str]:
        return {
            variable: url
            for server, _ in self._servers.values()
            for variable, url in server.environment().items()
        }


def _program(fields: dict[str, Any]) -> Program:
    return Program(
        name=fields["name"],
        arguments=tuple(fields["arguments"]),
        environment=fields["environment"],
        folder=Path(fields["folder"]),
    )


def _tail(log: Path | None) -> str:
    try:
        return "" if log is None else log.read_text(errors="replace")[-2_000:]
    except OSError:
        return ""


def main() -> None:
    """Run the supervisor."""
    adopt_orphans()
    supervisor = Supervisor(owner=int(sys.argv[1]))
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, supervisor.stop_soon)
    supervisor.serve()


if __name__ == "__main__":
    main()
