"""One variant of the project, with its own database and queue."""

import os
import secrets
import subprocess
import sys
import time
from typing import Any

import psycopg

from bench.dashboard.figures import Figures
from bench.harness.chunks import CaseFailed

CALLS = 150
CONCURRENCY = 2
TIMEOUT_S = 120
_PROJECT = "bench.celery_outbox.project"
_WORKER = (
    f"celery --quiet --app {_PROJECT}.tasks worker --concurrency {CONCURRENCY} --loglevel ERROR "
    "--without-gossip --without-mingle --without-heartbeat"
)
_PROGRESS = "SELECT count(*), extract(epoch FROM max(at) - min(at))::float8 FROM effects"


class CelerySite:
    """Sends and runs the tasks of one variant. Its methods raise CaseFailed."""

    def __init__(self, server_url: str, broker_url: str, *, outbox: bool, once: bool) -> None:
        name = f"celery_{secrets.token_hex(4)}"
        with psycopg.connect(server_url, autocommit=True) as server:
            server.execute(f"CREATE DATABASE {name}")
        self._url = f"{server_url.rpartition('/')[0]}/{name}"
        self._environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": f"{_PROJECT}.settings",
            "DATABASE_URL": self._url,
            "BENCH_BROKER_URL": broker_url,
            "BENCH_QUEUE": name,
            "BENCH_OUTBOX": "1" * outbox,
            "BENCH_ONCE": "1" * once,
            "PYTHONWARNINGS": "ignore",
        }
        self._run("django migrate")
        with psycopg.connect(self._url, autocommit=True) as database:
            for table in ("orders", "effects"):
                database.execute(f"CREATE TABLE {table} (at timestamptz)")

    def take_turn(self) -> Figures:
        """Send tasks with no worker, and then let a new worker run them."""
        inside_ms, outside_ms = map(float, self._run(f"{_PROJECT}.caller {CALLS}").split())
        with psycopg.connect(self._url, autocommit=True) as database:
            database.execute("TRUNCATE effects")
            with subprocess.Popen(
                self._command(_WORKER), env=self._environment, stdout=subprocess.DEVNULL
            ) as worker:
                try:
                    rate = _drain_rate(database, 2 * CALLS)
                finally:
                    worker.terminate()
        return {"transaction": inside_ms, "call": outside_ms, "drain": rate}

    def _run(self, command: str) -> str:
        arguments = self._command(command)
        done = subprocess.run(
            arguments, env=self._environment, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise CaseFailed(done.stderr.strip().rpartition("\n")[2])
        return done.stdout

    def _command(self, command: str) -> list[str]:
        return [sys.executable, "-m", *command.split()]


def _drain_rate(database: psycopg.Connection[Any], expected: int) -> float:
    until = time.monotonic() + TIMEOUT_S
    while time.monotonic() < until:
        ((count, span_s),) = database.execute(_PROGRESS).fetchall()
        if count > expected:
            raise CaseFailed(f"{expected} tasks ran {count} times")
        if count == expected:
            return (expected - 1) / float(span_s)
        time.sleep(0.2)
    raise CaseFailed(f"the tasks did not finish in {TIMEOUT_S} s")
