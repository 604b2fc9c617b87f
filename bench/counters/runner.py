"""Runs the counter benchmarks, uncontended and contended."""

from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from django.db import connections

from bench.counters import case_names
from bench.counters.contended import CounterChunk
from bench.counters.groups import groups
from bench.counters.op_id_memory import bytes_per_op_id
from bench.counters.tables import ContendedTable, UncontendedTable
from bench.dashboard.tables import FigureTable
from bench.harness.agents import Agent
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.ratio_table import Pairing, RatioTable
from bench.harness.report import Report
from bench.servers import bench_servers, migrate_sqlite

NOTES = """
Redis fsyncs once a second, PostgreSQL and ZooKeeper at each commit; SQLite uses Django's defaults.
All are single servers on this machine. Each call adds 1 to one counter; "64" batches 64 additions
in a round trip, and figures are per addition. "x INCR" is the time of a redis-py INCR divided by
the case's, as the median over the cycles with quartiles q1 and q3; cases take turns in random
order. Unlike the peers', Concord's calls are idempotent, check bounds, and record a version and an
event. CAS: read, then compare-and-set, retried until it succeeds. Contended: 8 processes add to one
counter at full speed. violated: the difference between the counter and the number of calls after
each turn. CPU is that of the calling processes, per addition.
"""
PACKAGES = ("redis", "hiredis", "kazoo", "Django", "psycopg")
_rate = partial(Pairing, is_rate=True)
PAIRINGS = (
    _rate(
        label="PostgreSQL, `add`",
        case=case_names.ADD_POSTGRESQL,
        peer=case_names.ORM_POSTGRESQL,
        floor=case_names.UPSERT_RESULT,
    ),
    _rate(
        label="PostgreSQL, `add` with shards",
        case=case_names.ADD_SHARDS,
        peer=case_names.ORM_POSTGRESQL,
    ),
    _rate(
        label="Redis, `add`", case=case_names.ADD, peer=case_names.INCR, floor=case_names.INCR_EVENT
    ),
    _rate(
        label="Redis, `add` with an op id",
        case=case_names.ADD_OP_ID,
        peer=case_names.INCR,
        floor=case_names.INCR_RESULT,
    ),
    _rate(
        label="Redis, `add_many` of 64", case=case_names.ADD_MANY, peer=case_names.INCR_PIPELINED
    ),
    _rate(label="Redis, `compare_and_set`", case=case_names.CAS, peer=case_names.WATCH),
    _rate(label="ZooKeeper, `add`", case=case_names.ADD_ZOOKEEPER, peer=case_names.KAZOO),
)


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers and measure each of two tables for `seconds`. `broker` is not used."""
    with bench_servers(broker, optional=("zookeeper",)):
        migrate_sqlite()
        _create_rows()
        report.begin(NOTES, describe_machine(PACKAGES))
        free = _free(seconds, report.failures)
        report.add(free)
        contended = _contended(seconds, report.failures)
        report.add(contended)
        report.add(_memory())
        ratios = RatioTable("counters")
        ratios.add_series(PAIRINGS, free.series)
        ratios.add_series(
            [replace(row, label=f"{row.label}, 8 processes") for row in PAIRINGS], contended.series
        )
        report.add(ratios)


def _free(seconds: float, failures: list[str]) -> UncontendedTable:
    with ExitStack() as stack:
        agents = [
            stack.enter_context(Agent("bench.counters.uncontended", group)) for group in groups()
        ]
        result = measure_agents("free counters", agents, seconds, failures)
    return UncontendedTable(title="free, 1 process", base=case_names.INCR, series=result.series)


def _contended(seconds: float, failures: list[str]) -> ContendedTable:
    with Agent("bench.counters.contended", chunk=CounterChunk) as agent:
        # Every chunk forks new processes, so only the servers need to warm up.
        result = measure_agents("contended counters", [agent], seconds, failures, warm_up=1)
    return ContendedTable(
        title="contended, 8 processes", base=case_names.INCR, series=result.series
    )


def _memory() -> FigureTable:
    table = FigureTable(title="Redis memory", columns={"bytes": ("bytes", ",.0f")})
    table.cases["one op id"] = {"bytes": bytes_per_op_id()}
    return table


def _create_rows() -> None:
    from bench.counters.peers import Row

    for using in ("default", "bench_sqlite"):
        with connections[using].schema_editor() as editor:
            editor.create_model(Row)
