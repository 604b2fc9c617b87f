"""Measures enqueueing, draining and latency of each product, in a database of its own."""

import random
import secrets
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.dashboard.figures import Figures
from bench.dashboard.tables import FigureTable
from bench.harness.chunks import CaseFailed
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers
from bench.tasks.deployment import Deployment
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
    "request": ("request ms", ",.1f"),
    "server": ("server ms", ",.2f"),
    "cycles": ("cycles", ".0f"),
}
CYCLES_MIN = 3


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Measure all products for `seconds`. `broker` is not used."""
    with bench_servers(broker) as servers:
        report.begin(NOTES, describe_machine(PACKAGES))
        title = "jobs on PostgreSQL"
        cycles = take_turns(
            title,
            Deployment.run_empty_jobs,
            servers.environment["DATABASE_URL"],
            products=PRODUCTS,
            seconds=seconds,
            failures=report.failures,
        )
        report.add(median_table(title, cycles))


def take_turns(
    title: str,
    workload: Callable[[Deployment], Figures],
    server_url: str,
    *,
    products: Iterable[str],
    seconds: float,
    failures: list[str],
) -> dict[str, list[Figures]]:
    """Return each product's figures in the cycles of `seconds`, or in at least `CYCLES_MIN`."""
    sys.stderr.write(f"measuring {title}\n")
    cycles: dict[str, list[Figures]] = {name: [] for name in products}
    deployments: dict[str, Deployment] = {}
    until = time.monotonic() + seconds
    with TemporaryDirectory(prefix="bench-") as folder:
        while cycles and (time.monotonic() < until or min(map(len, cycles.values())) < CYCLES_MIN):
            for name in random.sample(list(cycles), len(cycles)):
                try:
                    if name not in deployments:
                        log = Path(folder) / f"tasks_{secrets.token_hex(4)}"
                        deployments[name] = Deployment(name, server_url, log)
                    cycles[name].append(workload(deployments[name]))
                except CaseFailed as error:
                    failures.append(f"{title}, {name}: {error}")
                    del cycles[name]
    return cycles


def median_table(title: str, cycles: Mapping[str, list[Figures]]) -> FigureTable:
    """Return the median of each product's figures."""
    cases = {name: _medians(results) | {"cycles": len(results)} for name, results in cycles.items()}
    columns = {key: COLUMNS[key] for figures in cases.values() for key in figures}
    return FigureTable(title=title, columns=columns, cases=cases)


def _medians(cycles: list[Figures]) -> Figures:
    return {key: statistics.median(figures[key] for figures in cycles) for key in cycles[0]}
