"""One variant of the project, with its own database, queues, caller and worker."""

import os
import secrets
import subprocess
import sys
import time
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
from celery import Celery

from bench.celery_outbox.workloads import BACKLOGS
from bench.harness.agents import Agent, AgentCase
from bench.harness.chunks import CaseFailed, Chunk
from bench.system.readings import cpu_s
from config.servers import Servers

CONCURRENCY = 2
TIMEOUT_S = 120
POLL_S = 0.01
SETTLE_S = 0.5
"""How long CPU time is still counted after a turn, because the outbox defers some writes."""
LAST_FETCH_S = 1.1
"""How long a worker on Redis may still fetch from a queue that it has stopped consuming."""
_PROJECT = "bench.celery_outbox.project"
_WORKER = (
    f"celery --quiet --app {_PROJECT}.tasks worker --concurrency {CONCURRENCY} --loglevel ERROR "
    "--without-gossip --without-mingle --without-heartbeat"
)
_CONNECTIONS = """
SELECT count(*) FROM pg_stat_activity WHERE datname = %s AND backend_type = 'client backend'"""


class CelerySite:
    """Sends and runs the tasks of one variant. Its methods raise CaseFailed."""

    def __init__(self, servers: Servers, broker: str, *, outbox: bool) -> None:
        self._servers = servers
        self._server_pids = list(measured_servers(servers, broker).values())
        self._server_url = servers.environment["DATABASE_URL"]
        self._name = f"celery_{secrets.token_hex(4)}"
        self._log = Path(os.environ["BENCH_FOLDER"], self._name)
        self._log.touch()
        url = f"{self._server_url.rpartition('/')[0]}/{self._name}"
        broker_url = servers.environment[f"{broker.upper()}_URL"]
        self._app: Any = Celery(broker=broker_url, set_as_current=False, fixups=[])
        self._app.conf.control_exchange = self._name
        self._environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": f"{_PROJECT}.settings",
            "DATABASE_URL": url,
            "BENCH_BROKER_URL": broker_url,
            "BENCH_QUEUE": self._name,
            "BENCH_LOG": str(self._log),
            "BENCH_OUTBOX": "1" * outbox,
            "PYTHONWARNINGS": "ignore",
        }
        self._create_database(url)

    @contextmanager
    def caller(self) -> Iterator[Caller]:
        """Keep a process that sends tasks for the duration of the block."""
        with Agent(f"{_PROJECT}.caller", environment=self._environment) as agent:
            yield Caller(agent)

    @contextmanager
    def worker(self) -> Iterator[None]:
        """Keep a worker for the duration of the block. It consumes only during a turn."""
        self._servers.run(self._name, [sys.executable, "-m", *_WORKER.split()], self._environment)
        try:
            _wait_until(lambda: self._app.control.ping(limit=1), "the worker did not start")
            yield
        finally:
            self._servers.halt(self._name)

    def send(self, caller: Caller, case: str) -> Chunk:
        """Run one turn of a caller. The chunk's CPU time includes that of the servers."""
        cpu_before_s = self._cpu_s(caller.pid)
        sent = caller.run(case)
        time.sleep(SETTLE_S)
        spent_s = self._cpu_s(caller.pid) - cpu_before_s
        return Chunk(latencies=sent.latencies, elapsed=sent.elapsed, cpu=spent_s)

    def drain(self, caller: Caller, task: str) -> Chunk:
        """Fill a task's queue, and measure how the worker empties it."""
        count = BACKLOGS[task]
        caller.run(task)
        time.sleep(SETTLE_S)
        worker_pid = self._servers.pid(self._name)
        cpu_before_s = self._cpu_s(worker_pid)
        with self._consuming(task):
            _wait_until(lambda: len(self._run_times()) >= count, "the tasks did not finish")
            time.sleep(SETTLE_S)
            spent_s = self._cpu_s(worker_pid) - cpu_before_s
        times = self._run_times()
        if len(times) != count:
            raise CaseFailed(f"{count} tasks ran {len(times)} times")
        # The span from the first task to the last lacks the duration of one task.
        elapsed = (max(times) - min(times)) * count / (count - 1)
        return Chunk(latencies=(elapsed,), each=count, elapsed=elapsed, cpu=spent_s)

    def count_connections(self) -> int:
        """Return the most database connections that the worker holds while it runs empty tasks.

        The worker must be the site's only process, and must not have run other tasks.
        """
        with self.caller() as caller:
            caller.run("empty")
        time.sleep(SETTLE_S)  # for the caller's connections to close
        samples: list[int] = []
        with psycopg.connect(self._server_url, autocommit=True) as server:

            def sample_until_done() -> bool:
                ((held,),) = server.execute(_CONNECTIONS, [self._name]).fetchall()
                samples.append(held)
                return len(self._run_times()) >= BACKLOGS["empty"]

            with self._consuming("empty"):
                _wait_until(sample_until_done, "the tasks did not finish")
        return max(samples)

    def delete_queues(self) -> None:
        """Delete the messages that the callers left, because the broker may outlive the run."""
        with self._app.connection_for_write() as connection:
            for task in BACKLOGS:
                self._app.amqp.queues[f"{self._name}.{task}"](connection).delete()

    @contextmanager
    def _consuming(self, task: str) -> Iterator[None]:
        self._log.write_bytes(b"")
        self._control(self._app.control.add_consumer, task)
        yield
        self._control(self._app.control.cancel_consumer, task)
        time.sleep(LAST_FETCH_S)

    def _control(self, command: Callable[..., Any], task: str) -> None:
        if not command(f"{self._name}.{task}", reply=True, limit=1, timeout=TIMEOUT_S):
            raise CaseFailed(f"the worker did not reply in {TIMEOUT_S} s")

    def _run_times(self) -> array[float]:
        return array("d", self._log.read_bytes())

    def _cpu_s(self, pid: int) -> float:
        return sum(map(cpu_s, [pid, *self._server_pids]))

    def _create_database(self, url: str) -> None:
        with psycopg.connect(self._server_url, autocommit=True) as server:
            server.execute(f"CREATE DATABASE {self._name}")
        migrate = [sys.executable, "-m", "django", "migrate"]
        done = subprocess.run(
            migrate, env=self._environment, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise CaseFailed(done.stderr.strip().rpartition("\n")[2])
        with psycopg.connect(url, autocommit=True) as database:
            for table in ("orders", "effects"):
                database.execute(f"CREATE TABLE {table} (at timestamptz)")


class Caller:
    """The process that sends a site's tasks."""

    def __init__(self, agent: Agent) -> None:
        self.pid = agent.pid
        self._cases: dict[str, AgentCase] = {case.name: case for case in agent.cases()}

    def run(self, case: str) -> Chunk:
        """Make the calls of one turn."""
        return self._cases[case].run(0)


def measured_servers(servers: Servers, broker: str) -> dict[str, int]:
    """Return the pids of the database and the broker, except those named by the environment."""
    return {name: pid for name, pid in servers.pids().items() if name in ("postgresql", broker)}


def _wait_until(is_done: Callable[[], object], failure: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() > deadline:
            raise CaseFailed(f"{failure} in {TIMEOUT_S} s")
        time.sleep(POLL_S)
