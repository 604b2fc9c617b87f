"""Measures enqueueing, draining and latency of each product, in a database of its own."""

import os
import random
import statistics
import subprocess
import sys
import time
from array import array
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg

from bench.dashboard.figures import Figures
from bench.dashboard.tables import FigureTable
from bench.harness.chunks import CaseFailed
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers
from bench.tasks.products import PRODUCTS

NOTES = """
Each product has its own database, one producer process and one worker process, with Django's
default settings. The job only notes its start; that of the two consumers also inserts a row.
Workers run four jobs at once, except that of django-tasks-db, which runs one. enqueue/s: one
thread, with a commit for each job and no worker. jobs/s: from the first job's start until the
database shows all as finished. Latency: from before the enqueue call to the job's start, for jobs
50 ms apart. The products take turns in random order, and each figure is the median of the cycles.
"""
PACKAGES = ("Django", "django-tasks", "procrastinate", "django-tasks-db", "pgqueuer", "psycopg")
COLUMNS = {
    "enqueue": ("enqueue/s", ",.0f"),
    "drain": ("jobs/s", ",.0f"),
    "latency": ("latency ms", ",.1f"),
}
BACKLOG, SAMPLES, PAUSE_S = 1_000, 20, 0.05
TIMEOUT_S = 120


class Deployment:
    """One product's database and processes."""

    def __init__(self, name: str, server_url: str, log: Path) -> None:
        self._product, self._log, self._enqueued = PRODUCTS[name], log, 0
        with psycopg.connect(server_url, autocommit=True) as server:
            server.execute(f"CREATE DATABASE {log.name}")
        self._url = f"{server_url.rpartition('/')[0]}/{log.name}"
        self._environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "bench.tasks.project.settings",
            "BENCH_JOB": f"bench.tasks.project.{self._product.job}",
            "BENCH_APPS": self._product.apps,
            "BENCH_BACKEND": self._product.backend,
            "BENCH_LOG": str(log),
            **dict.fromkeys(("DATABASE_URL", "PGDSN"), self._url),
        }
        self._run(self._product.install)
        with psycopg.connect(self._url, autocommit=True) as database:
            database.execute("CREATE TABLE effects (sent_at float8)")

    def cycle(self) -> Figures:
        """Fill the queue, drain it, and then send single jobs. Raises CaseFailed."""
        self._log.write_bytes(b"")
        enqueue = self._enqueue(BACKLOG, 0)
        with psycopg.connect(self._url, autocommit=True) as database:
            database.execute("ANALYZE")
            with self._worker():
                drain_s = self._await_jobs(database, BACKLOG) - self._read()[1]
                self._enqueue(SAMPLES, PAUSE_S)
                self._await_jobs(database, BACKLOG + SAMPLES)
        delays = self._read()[::2]
        if len(delays) != BACKLOG + SAMPLES:
            raise CaseFailed(f"{BACKLOG + SAMPLES} jobs started {len(delays)} times")
        latency_ms = 1000 * statistics.median(delays[BACKLOG:])
        return {"enqueue": enqueue, "drain": BACKLOG / drain_s, "latency": latency_ms}

    def _enqueue(self, count: int, pause_s: float) -> float:
        self._enqueued += count
        return float(self._run(f"bench.tasks.project.producer {count} {pause_s}"))

    def _read(self) -> "array[float]":
        return array("d", self._log.read_bytes())

    def _await_jobs(self, database: psycopg.Connection[tuple[object, ...]], count: int) -> float:
        """Return the time at which all jobs had finished. Poll the database only near the end."""
        until = time.monotonic() + TIMEOUT_S
        while len(self._read()) < 2 * count or (
            database.execute(self._product.finished).fetchone() != (self._enqueued,)
        ):
            if time.monotonic() > until:
                raise CaseFailed(f"the jobs did not finish in {TIMEOUT_S} s")
            time.sleep(0.005)
        return time.monotonic()

    def _run(self, command: str) -> str:
        arguments = [sys.executable, "-m", *command.split()]
        done = subprocess.run(
            arguments, env=self._environment, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise CaseFailed(done.stderr.strip().rpartition("\n")[2])
        return done.stdout

    @contextmanager
    def _worker(self) -> Iterator[None]:
        arguments = [sys.executable, "-m", *self._product.worker.split()]
        with subprocess.Popen(
            arguments, env=self._environment, stdout=subprocess.DEVNULL
        ) as worker:
            try:
                yield
            finally:
                worker.kill()


def measure(*, seconds: float, broker: str) -> Report:
    """Run cycles for `seconds`, and at least three. `broker` is not used."""
    cycles: dict[str, list[Figures]] = {name: [] for name in PRODUCTS}
    deployments: dict[str, Deployment] = {}
    failures: list[str] = []
    with bench_servers(broker) as servers, TemporaryDirectory(prefix="bench-") as folder:
        url, load = servers.environment["DATABASE_URL"], os.getloadavg()[0]
        until = time.monotonic() + seconds
        while cycles and (time.monotonic() < until or min(map(len, cycles.values())) < 3):
            for name in random.sample(list(cycles), len(cycles)):
                sys.stderr.write(f"measuring {name}\n")
                try:
                    log = Path(folder) / f"tasks_{list(PRODUCTS).index(name)}"
                    deployments[name] = deployments.get(name) or Deployment(name, url, log)
                    cycles[name].append(deployments[name].cycle())
                except CaseFailed as error:
                    failures.append(f"{name}: {error}")
                    del cycles[name]
        table = FigureTable(title="jobs on PostgreSQL", columns=COLUMNS)
        for name, results in cycles.items():
            table.cases[name] = {key: statistics.median(r[key] for r in results) for key in COLUMNS}
        return Report(
            notes=" ".join(NOTES.split()),
            surroundings=describe_machine(PACKAGES),
            tables=(table,),
            failures=failures,
            load=(load, os.getloadavg()[0]),
        )
