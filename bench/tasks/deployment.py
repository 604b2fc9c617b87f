"""One product's database and processes, and the workloads that they run."""

import json
import os
import statistics
import subprocess
import sys
import time
from array import array
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

import psycopg

from bench.dashboard.figures import Figures
from bench.harness.chunks import CaseFailed
from bench.system.readings import cpu_s
from bench.tasks.products import PRODUCTS, VARIANTS

BACKLOG = 1_000
BATCH = 2_000
SAMPLES = 20
PAUSE_S = 0.05
SLOW_JOBS = 300
SLOW_JOB_S = 0.03
REQUESTS = 100
TIMEOUT_S = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class JobShape:
    """How the jobs of a backlog differ from empty ones."""

    backlog: int = BATCH
    result_rows: int = 0
    """The number of small dicts that each job returns."""
    is_async: bool = False
    has_receiver: bool = False
    """Whether the project listens to `task_finished`."""
    queues: int = 1
    threads: int = 4
    wait_s: float = 0


class Deployment:
    """One product's database and processes."""

    def __init__(self, name: str, server_url: str, log: Path) -> None:
        self._product, self._log, self._enqueued = (PRODUCTS | VARIANTS)[name], log, 0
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
            database.execute("CREATE TABLE results (id int8 PRIMARY KEY, value jsonb)")

    def run_empty_jobs(self, backlog: int = BACKLOG) -> Figures:
        """Fill the queue, drain it, and then send single jobs. Raises CaseFailed."""
        self._log.write_bytes(b"")
        enqueue = self._enqueue(backlog, 0)
        with psycopg.connect(self._url, autocommit=True) as database:
            database.execute("ANALYZE")
            with self._worker():
                drain_s = self._await_jobs(database, backlog) - self._read()[1]
                self._enqueue(SAMPLES, PAUSE_S)
                self._await_jobs(database, backlog + SAMPLES)
        delays = self._read()[::2]
        if len(delays) != backlog + SAMPLES:
            raise CaseFailed(f"{backlog + SAMPLES} jobs started {len(delays)} times")
        latency_ms = 1000 * statistics.median(delays[backlog:])
        return {"enqueue": enqueue, "drain": backlog / drain_s, "latency": latency_ms}

    def run_batch(self, shape: JobShape | None = None) -> Figures:
        """Enqueue many jobs with one call, and drain the queue. Raises CaseFailed."""
        self._log.write_bytes(b"")
        shape = shape or JobShape()
        self._environment["BENCH_SHAPE"] = json.dumps(asdict(shape))
        self._enqueued += shape.backlog + 1
        enqueue = float(self._run(f"bench.tasks.project.batch_producer {shape.backlog}"))
        with psycopg.connect(self._url, autocommit=True) as database:
            database.execute("ANALYZE")
            with self._worker(shape.wait_s, f"--concurrency={shape.threads}"):
                drain_s = self._await_jobs(database, shape.backlog + 1) - self._read()[1]
        return {"enqueue": enqueue, "drain": shape.backlog / drain_s}

    def run_slow_jobs(self, server_pid: int) -> Figures:
        """Fill the queue with jobs that sleep, and drain it. Raises CaseFailed."""
        self._log.write_bytes(b"")
        self._enqueue(SLOW_JOBS, 0)
        with psycopg.connect(self._url, autocommit=True) as database:
            database.execute("ANALYZE")
            cpu_before_s = cpu_s(server_pid)
            with self._worker(SLOW_JOB_S):
                drain_s = self._await_jobs(database, SLOW_JOBS) - self._read()[1]
                server_s = cpu_s(server_pid) - cpu_before_s
        return {"drain": SLOW_JOBS / drain_s, "server": 1000 * server_s / SLOW_JOBS}

    def serve_requests(self, server_pid: int) -> Figures:
        """Serve requests that each enqueue a job, with no worker. Raises CaseFailed."""
        cpu_before_s = cpu_s(server_pid)
        request_ms = float(self._run(f"bench.tasks.project.requests {REQUESTS}"))
        server_s = cpu_s(server_pid) - cpu_before_s
        return {"request": request_ms, "server": 1000 * server_s / REQUESTS}

    def _enqueue(self, count: int, pause_s: float) -> float:
        self._enqueued += count
        return float(self._run(f"bench.tasks.project.producer {count} {pause_s}"))

    def _read(self) -> array[float]:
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
    def _worker(self, job_s: float = 0, *options: str) -> Iterator[None]:
        arguments = [sys.executable, "-m", *self._product.worker.split(), *options]
        environment = self._environment | {"BENCH_JOB_S": str(job_s)}
        with subprocess.Popen(arguments, env=environment, stdout=subprocess.DEVNULL) as worker:
            try:
                yield
            finally:
                worker.kill()
