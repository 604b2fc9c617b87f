"""Runs the benchmarks of start-up, of an idle `concord run` and of the history's size."""

from pathlib import Path
from tempfile import TemporaryDirectory

from bench.footprint.history import measure_history
from bench.footprint.idle import measure_idle_run, measure_start_up
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers, migrate_sqlite

NOTES = """
Start-up and idle: a project made by `startproject`, on PostgreSQL, that never calls Concord.
Start-up is a process that runs django.setup(), with cached bytecode, as the median of 7 pairs of
runs. `concord run` is measured once it has settled. A proxy counts its statements, and its memory
is the sum of its processes' PSS. History: one client calls a PostgreSQL store beside an observer,
with no page open. The mixed load is that of the part `system`. The size is the growth of the tables
that are kept for the retention period, in all databases and with their indexes, after packing and
VACUUM FULL.
"""
PACKAGES = ("Django", "psycopg", "celery")


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Watch each idle case for a quarter of `seconds`, and run each load for half of it.

    `broker` is not used.
    """
    with bench_servers("redis") as servers, TemporaryDirectory(prefix="bench-") as folder:
        migrate_sqlite()
        report.begin(NOTES, describe_machine(PACKAGES))
        report.add(measure_start_up(Path(folder)))
        report.add(measure_idle_run(servers, Path(folder), seconds / 4))
        report.add(measure_history(servers, seconds / 2))
