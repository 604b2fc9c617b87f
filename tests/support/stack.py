"""Runs Concord's own processes (workers, sweeper, observer) under the test servers' supervisor."""

import sys
from collections.abc import Mapping
from dataclasses import dataclass, field

from config.servers import Servers

#: The checks import most of Concord, which takes up to half of the time of a start.
WITHOUT_CHECKS = {"CELERY_SKIP_CHECKS": "1"}
WORKER = (
    "-m",
    "celery",
    "--quiet",
    "--app",
    "config",
    "worker",
    "--without-gossip",
    "--without-mingle",
    "--without-heartbeat",
    "--loglevel",
    "ERROR",
)
COMMANDS: dict[str, tuple[str, ...]] = {
    "prepare": (*WORKER, "--queues", "bank.prepare", "--concurrency", "2", "-n", "prepare@%h"),
    "finish": (
        *WORKER,
        "--queues",
        "bank.finish,bank.decide",
        "--concurrency",
        "2",
        "-n",
        "finish@%h",
    ),
    "call": (*WORKER, "--queues", "bank.call,celery", "--concurrency", "1", "-n", "call@%h"),
    "sweep": ("manage.py", "concord", "--skip-checks", "sweep"),
    "observe": ("manage.py", "concord", "--skip-checks", "observe"),
}


@dataclass
class Stack:
    """The processes of one test. One that is killed is restarted, as by a supervisor."""

    servers: Servers
    environment: Mapping[str, str]
    names: list[str] = field(default_factory=list)

    def start(self, *names: str) -> None:
        for name in names:
            self.run(name, COMMANDS[name])

    def run(
        self, name: str, command: tuple[str, ...], environment: Mapping[str, str] | None = None
    ) -> None:
        """Run another program of the project under `name`."""
        self.names.append(name)
        variables = {**WITHOUT_CHECKS, **self.environment, **(environment or {})}
        self.servers.run(name, [sys.executable, *command], variables)

    def pid(self, name: str) -> int:
        return self.servers.pid(name)

    def halt(self, *names: str) -> None:
        for name in names:
            self.names.remove(name)
            self.servers.halt(name)

    def stop(self) -> None:
        self.halt(*reversed(self.names.copy()))
