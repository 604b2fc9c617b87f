"""One installation of the project: its databases and its processes."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from bench.aged.server import OWNER, MeteredServer
from bench.harness.chunks import CaseFailed

ALIASES = ("default", "bank")


def step(name: str, *arguments: object) -> tuple[str, str]:
    """Return the arguments with which Python calls a function of `project.steps`."""
    setup = "import django; django.setup(); from bench.aged.project import steps"
    return "-c", f"{setup}; steps.{name}(*{arguments!r})"


class Site:
    def __init__(self, server: MeteredServer, name: str, *, broker_url: str = "") -> None:
        """With a broker, the site has CELERY_OUTBOX."""
        self._broker_url = broker_url
        self.server = server
        self._name = name
        for alias in ALIASES:
            server.sql(f"CREATE DATABASE {name}_{alias} OWNER {OWNER}")
            self.sql(f"SET ROLE {OWNER}; CREATE TABLE orders (name text)", alias)
        for alias in ALIASES:
            self.run("-m", "django", "migrate", "--database", alias)

    def sql(self, text: str, alias: str = "default") -> list[Any]:
        return self.server.sql(text, f"{self._name}_{alias}")

    def value(self, query: str) -> Any:
        return self.sql(query)[0][0]

    def run(self, *arguments: str, role: str = OWNER) -> str:
        """Run Python, and return its output. Raises CaseFailed."""
        command = [sys.executable, *arguments]
        environment = self._environment(role)
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise CaseFailed(done.stderr.strip().rpartition("\n")[2])
        return done.stdout.strip()

    @contextmanager
    def running(self, *arguments: str, role: str = OWNER) -> Iterator[None]:
        """Run Python during the block. Raises CaseFailed if it exits sooner."""
        command = [sys.executable, *arguments]
        environment = self._environment(role)
        with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as process:
            try:
                yield
                if process.poll() is not None:
                    raise CaseFailed(f"{' '.join(arguments)} exited with {process.returncode}")
            finally:
                process.terminate()

    def concord(self, subcommand: str) -> AbstractContextManager[None]:
        return self.running("-m", "django", "concord", subcommand)

    def _environment(self, role: str) -> dict[str, str]:
        return os.environ | {
            "DJANGO_SETTINGS_MODULE": "bench.aged.project.settings",
            "BENCH_SITE": self._name,
            "BENCH_ROLE": role,
            "BENCH_BROKER_URL": self._broker_url,
        }
