"""Measures tasks beside Procrastinate and locks beside django-pglock, near and across a network."""

import statistics
import timeit
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import psycopg

from bench.harness.agents import Agent
from bench.harness.delaying_proxy import delaying_proxy
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.report import Report, Rows
from bench.locks.case_names import PGLOCK
from bench.locks.contention_stats import Contest
from bench.locks.tables import ContendedTable, UncontendedTable
from bench.servers import bench_servers
from bench.tasks.deployment import Deployment
from bench.tasks.products import CONCORD, PROCRASTINATE
from bench.tasks.runner import compare

NOTES = """
Empty jobs and locks are measured as in the parts `tasks` and `locks`, but the baseline of locks is
django-pglock. "1 ms away": a proxy delays all that PostgreSQL sends by 1 ms, so that SELECT 1 takes
{round_trip_ms:.2f} ms. Jobs of 30 ms sleep, four at a time. A request goes through Django's WSGI
handler at CONN_MAX_AGE=0: it connects, inserts a row and enqueues a job in atomic(), and
disconnects. "server ms" is the CPU time of all PostgreSQL processes for one job or request.
"""
PACKAGES = ("Django", "django-tasks", "procrastinate", "django-pglock", "psycopg")
LOCK_GROUPS = ("postgresql", "pglock")
DELAY_S = 0.001


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Measure each table for a quarter of `seconds`. `broker` is not used."""
    with bench_servers(broker) as servers:
        near = servers.environment["DATABASE_URL"]
        slow_jobs = partial(Deployment.run_slow_jobs, server_pid=servers.pid("postgresql"))
        requests = partial(Deployment.serve_requests, server_pid=servers.pid("postgresql"))
        jobs = partial(
            compare,
            products=(CONCORD, PROCRASTINATE),
            seconds=seconds / 4,
            failures=report.failures,
        )
        with delaying_proxy(near, DELAY_S) as far:
            notes = NOTES.format(round_trip_ms=_round_trip_ms(far))
            report.begin(notes, describe_machine(PACKAGES))
            report.add(jobs("empty jobs, loopback", Deployment.run_empty_jobs, near))
            report.add(jobs("empty jobs, 1 ms away", Deployment.run_empty_jobs, far))
            report.add(jobs("jobs of 30 ms, loopback", slow_jobs, near))
            report.add(jobs("requests, loopback", requests, near))
            for distance, url in (("loopback", near), ("1 ms away", far)):
                for table in _locks(distance, url, seconds / 4, report.failures):
                    report.add(table)


def _locks(distance: str, url: str, seconds: float, failures: list[str]) -> Iterator[Rows]:
    agent = partial(Agent, environment={"DATABASE_URL": url})
    title = f"free lock, {distance}"
    with ExitStack() as stack:
        agents = [
            stack.enter_context(agent("bench.locks.uncontended", group)) for group in LOCK_GROUPS
        ]
        free = measure_agents(title, agents, seconds, failures)
    yield UncontendedTable(title=title, base=PGLOCK, series=free.series)
    title = f"contended lock, {distance}"
    with agent("bench.locks.contended", *LOCK_GROUPS, chunk=Contest) as contenders:
        contended = measure_agents(title, [contenders], seconds, failures)
    yield ContendedTable(title=title, base=PGLOCK, series=contended.series)


def _round_trip_ms(url: str) -> float:
    with psycopg.connect(url, autocommit=True) as database:
        durations = timeit.repeat(lambda: database.execute("SELECT 1"), number=1, repeat=100)
    return 1000 * statistics.median(durations)
