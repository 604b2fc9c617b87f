"""Runs the cache benchmarks."""

from collections.abc import Sequence
from contextlib import ExitStack

from bench.caches import case_names
from bench.caches.groups import groups
from bench.caches.tables import CostTable, StampedeTable
from bench.harness.agents import Agent
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.report import Report
from bench.servers import bench_servers

NOTES = """
One process repeatedly reads or writes a small dict; cases take turns in random order. "x base" is
the case's time divided by the baseline's, as the median over the cycles. The baseline is
LocMemCache for reads, and one SET of the pickled value by redis-py for writes. Concord reads local
copies and checks the staleness bound each time; its writes version the change and notify every
process. LocMemCache is not shared between processes. A flush writes 1,024 changed rows from Redis
to PostgreSQL; its baseline is one upsert and transaction per row. CPU is that of this process,
with its threads. In a stampede, 4 processes of 8 threads request a missing key whose value takes
20 ms to compute. "computed" counts the computations per key; times run until all have the value.
A request sends Django's request_started and reads 1 or 20 keys; its baseline is django-redis.
"""
REQUESTS = {"requests with 1 read": "request 1", "requests with 20 reads": "request 20"}
PACKAGES = ("redis", "hiredis", "Django", "django-redis", "django-cacheops", "cashews")


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers and measure each table for `seconds`. `broker` is not used."""
    with bench_servers(broker):
        report.begin(NOTES, describe_machine(PACKAGES))
        failures = report.failures
        report.add(_table("reads", case_names.LOCMEM, _groups_for("read"), seconds, failures))
        for title, group in REQUESTS.items():
            report.add(_table(title, case_names.DJANGO_REDIS, [group], seconds / 4, failures))
        report.add(_table("writes", case_names.REDIS_PY, _groups_for("write"), seconds, failures))
        report.add(
            _table("invalidation", case_names.INVALIDATION, ["invalidation"], seconds / 4, failures)
        )
        report.add(_table("flushed", case_names.UPSERT, ["flush"], seconds / 2, failures))
        with Agent("bench.caches.cases", "stampede") as agent:
            result = measure_agents("stampedes", [agent], seconds / 4, failures)
        report.add(
            StampedeTable(title="stampedes", base=case_names.CORE_REDIS, series=result.series)
        )


def _groups_for(prefix: str) -> list[str]:
    return [group for group in groups() if group.startswith(prefix)]


def _table(
    title: str, base: str, kinds: Sequence[str], seconds: float, failures: list[str]
) -> CostTable:
    with ExitStack() as stack:
        agents = [stack.enter_context(Agent("bench.caches.cases", kind)) for kind in kinds]
        result = measure_agents(title, agents, seconds, failures)
    return CostTable(title=title, base=base, series=result.series)
