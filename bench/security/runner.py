"""Runs the same operations with encryption off and on."""

from bench.harness.agents import Agent
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.report import Report
from bench.security.cost_table import CostTable
from bench.servers import bench_servers

NOTES = """
Each operation runs with a value of 1 kB in two processes, one with the feature off and one with it
on. They take turns in random order. "cost %" is the extra time with the feature on, as the median
over the cycles with quartiles q1 and q3. Queue: publish, reserve and ack one message. Cache: a
WriteNotifyCache; "get" reads from Redis, because a local copy is not encrypted. Optimistic: read
and write. Transaction: two inline participants, each with the value as an argument. Redis
fsyncs once a second and PostgreSQL at each commit; both are on this machine.
"""
PACKAGES = ("cryptography", "celery", "Django", "psycopg")


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers, and measure for `seconds`."""
    with bench_servers(broker):
        report.begin(NOTES, describe_machine(PACKAGES))
        report.add(_table("encryption", seconds, report.failures))


def _table(feature: str, seconds: float, failures: list[str]) -> CostTable:
    module = "bench.security.cases"
    with (
        Agent(module, feature, "off", environment={"BENCH_SECURITY": "off"}) as off,
        Agent(module, feature, "on", environment={"BENCH_SECURITY": feature}) as on,
    ):
        result = measure_agents(feature, [off, on], seconds, failures)
    return CostTable(title=feature, series=result.series)
