"""Runs ordinary `atomic()` blocks with and without ATOMIC_DATABASES, and `distributed_atomic()`."""

from dataclasses import replace
from typing import ClassVar

from bench.harness.agents import Agent
from bench.harness.column_table import ColumnTable
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.ratio_table import Pairing, RatioTable
from bench.harness.report import Report
from bench.servers import bench_servers, start_workers
from bench.transactions.case_names import (
    BLOCK,
    BLOCK_CELERY,
    PLAIN_TASK,
    TWO_PHASE,
    TWO_PHASE_TASK,
    WITH_SETTING,
    WITHOUT_SETTING,
)

NOTES = """
One caller updates a row with the ORM in one or both of two databases of one PostgreSQL (fsync on).
The first is the coordinator's, and there is no other store. The baseline nests one atomic() for
each database that it writes to, so a crash can commit only one. "x base" is the case's rate divided
by the baseline's, as the median over the cycles with quartiles q1 and q3; cases take turns in
random order. The Celery participant writes to the second database in a worker, and without a Redis
store the caller polls for its vote. New connections: Django's connections are closed before each
block, as between requests at CONN_MAX_AGE=0. CPU is the caller's. No observer or sweeper runs.
Both two-phase commits record their decision in the first database. The plain Celery task records
none, and its worker reconnects for each task, as Celery does at CONN_MAX_AGE=0.
"""
PACKAGES = ("Django", "psycopg", "celery")
WRITTEN = {"one database": ("default",), "two databases": ("default", "bank_a")}
_LISTED = Pairing(label="`atomic()`", case=WITH_SETTING, peer=WITHOUT_SETTING)
_EXPLICIT = Pairing(label="`distributed_atomic()`", case=BLOCK, peer=WITHOUT_SETTING)
PAIRINGS = {
    "one database": (_LISTED, _EXPLICIT),
    "two databases": (
        replace(_LISTED, floor=TWO_PHASE),
        replace(_EXPLICIT, floor=TWO_PHASE),
        Pairing(
            label="Celery participant", case=BLOCK_CELERY, peer=PLAIN_TASK, floor=TWO_PHASE_TASK
        ),
    ),
}
_WITHOUT_SETTING = {"DJANGO_SETTINGS_MODULE": "bench.transactions.block_settings"}
_WITH_SETTING = _WITHOUT_SETTING | {"BENCH_ATOMIC_DATABASES": "default,bank_a"}


class BlockTable(ColumnTable):
    """Results per block."""

    columns: ClassVar = {
        "speed": ("x base", ".3f"),
        "low": ("q1", ".3f"),
        "high": ("q3", ".3f"),
        "per_second": ("blocks/s", ",.0f"),
        "p50_ms": ("p50 ms", ",.2f"),
        "p99_ms": ("p99 ms", ",.2f"),
        "cpu_us": ("CPU us", ",.0f"),
        "cycles": ("cycles", "d"),
    }


def measure_blocks(report: Report, *, seconds: float, broker: str) -> None:
    """Measure each of four tables for a quarter of `seconds`."""
    with bench_servers(broker) as servers:
        report.begin(NOTES, describe_machine(PACKAGES))
        start_workers(servers, **_WITHOUT_SETTING)
        ratios = RatioTable("blocks")
        for connection_use, suffix in (("open", ""), ("new", ", reconnecting")):
            for databases, pairings in PAIRINGS.items():
                table = _table(databases, connection_use, seconds / 4, report.failures)
                report.add(table)
                rows = [replace(row, label=f"{row.label}, {databases}{suffix}") for row in pairings]
                ratios.add_series(rows, table.series)
        report.add(ratios)


def _table(databases: str, connection_use: str, seconds: float, failures: list[str]) -> BlockTable:
    title = f"{databases} written, {connection_use} connections"
    arguments = ("bench.transactions.blocks", connection_use, *WRITTEN[databases])
    with (
        Agent(*arguments, environment=_WITHOUT_SETTING) as without_setting,
        Agent(*arguments, environment=_WITH_SETTING) as with_setting,
    ):
        result = measure_agents(title, [without_setting, with_setting], seconds, failures)
    return BlockTable(title=title, base=WITHOUT_SETTING, series=result.series)
