"""Runs the counter benchmarks, uncontended and contended."""

from contextlib import ExitStack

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


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers and measure each of two tables for `seconds`. `broker` is not used."""
    with bench_servers(broker, optional=("zookeeper",)):
        migrate_sqlite()
        _create_rows()
        report.begin(NOTES, describe_machine(PACKAGES))
        report.add(_free(seconds, report.failures))
        report.add(_contended(seconds, report.failures))
        report.add(_memory())


def _free(seconds: float, failures: list[str]) -> UncontendedTable:
    with ExitStack() as stack:
        agents = [
            stack.enter_context(Agent("bench.counters.uncontended", group)) for group in groups()
        ]
        result = measure_agents("free counters", agents, seconds, failures)
    return UncontendedTable(title="free, 1 process", base=case_names.INCR, series=result.series)


def _contended(seconds: float, failures: list[str]) -> ContendedTable:
    with Agent("bench.counters.contended", chunk=CounterChunk) as agent:
        result = measure_agents("contended counters", [agent], seconds, failures)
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
