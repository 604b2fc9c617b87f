"""Runs the scaling benchmark: groups of 1, 2 and 4 workers on each broker take turns."""

from contextlib import ExitStack

from bench.harness.agents import Agent
from bench.harness.failures import NOT_AVAILABLE
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.report import Report
from bench.scaling.tables import WORKER_COUNTS, case_name, table_of
from bench.servers import bench_servers, start_worker
from config.servers import Servers

PACKAGES = ("celery", "kombu")
BROKERS = ("redis", "rabbitmq")

NOTES = """
Two-phase commit over two databases of one PostgreSQL (fsync on), with default settings. Each of the
two participants waits 20 ms and runs an UPDATE, so one worker can reach at most 25 transactions a
second. A worker is a Celery worker with one process, which prepares and finishes. 16 threads of one
process start transactions and wait for their outcomes. Every case has its own workers and queues,
and the cases of both brokers take turns in random order. "x 1 worker" is the median over the cycles
of the throughput divided by that of one worker, with its quartiles. tx/s counts the time until
everything is applied, p50 and p99 the caller's wait. Neither observer nor sweeper runs.
"""


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers and workers, and measure all cases for `seconds` in total.

    `broker` is not used: both brokers are measured.
    """
    with bench_servers("redis", optional=["rabbitmq"]) as servers, ExitStack() as stack:
        report.begin(NOTES, describe_machine(PACKAGES))
        brokers = [name for name in BROKERS if f"{name.upper()}_URL" in servers.environment]
        report.failures += [f"{name} {NOT_AVAILABLE}" for name in BROKERS if name not in brokers]
        agents = [
            stack.enter_context(_start_group(servers, name, workers))
            for name in brokers
            for workers in WORKER_COUNTS
        ]
        series = measure_agents("workers", agents, seconds, report.failures, warm_up=1).series
        for name in brokers:
            report.add(table_of(name, series))


def _start_group(servers: Servers, broker: str, workers: int) -> Agent:
    """Start the workers of one case, and return the agent that calls them."""
    node = f"{broker}{workers}"
    environment = {
        "BENCH_NODE": node,
        "BROKER": broker,
        "DJANGO_SETTINGS_MODULE": "bench.scaling.settings",
    }
    queues = f"{node}.prepare,{node}.finish,{node}.decide"
    for number in range(workers):
        start_worker(servers, f"{node}-{number}", queues, processes=1, **environment)
    name = case_name(broker, workers)
    return Agent("bench.scaling.callers", name, str(workers), environment=environment)
