"""Runs the lock benchmarks: uncontended, contended, asyncio waiters and idle waiters."""

import sys
from contextlib import ExitStack

from bench.harness.agents import Agent
from bench.harness.chunks import CaseFailed, Series
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents
from bench.harness.report import Report
from bench.locks import case_names
from bench.locks.contention_stats import Contest
from bench.locks.groups import groups
from bench.locks.tables import ContendedTable, IdleTable, UncontendedTable, WaitersTable
from bench.servers import bench_servers
from config.servers import Servers

NOTES = """
Redis fsyncs once a second, PostgreSQL and ZooKeeper at each commit; all are single servers on this
machine. Free: one process acquires and releases its own lock. Every implementation has a 30 s lease
and checks the owner, except the session locks of django-pglock, kazoo and tooz on ZooKeeper.
Concord also records both events. "x base" is the time of two EVALSHA calls through redis-py (SET NX
PX, compare and delete) divided by the case's, as the median over the cycles; cases take turns in
random order. Contended: 8 processes acquire one lock, hold it for 1 ms and request it again at
once. Figures are medians over the cycles, and waits include those unfinished at the end. The pair
retries every millisecond. hand-off: from just before a release to the next acquisition. same: the
share of grants that went to the previous holder. violated: how often two held the lock at once.
Peers that poll use their default interval, and redis-py also 1 ms. Waiters: 100 tasks of one event
loop each hold one lock once, for 1 ms. CPU is that of the calling processes, per grant. Idle: 1,000
threads of one process wait for held locks; cores is the CPU of that process and the server.
The two cases named "lease" are floors: they have tokens, events and waiters in order.
"""
PACKAGES = ("redis", "hiredis", "kazoo", "django-pglock", "Django", "psycopg")


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers and measure two tables for `seconds` each and a third for half as long.

    Each case of idle waiters then waits for a quarter as long. `broker` is not used.
    """
    with bench_servers(broker, optional=("zookeeper",)) as servers:
        report.begin(NOTES, describe_machine(PACKAGES))
        report.add(_free(seconds, report.failures))
        report.add(_contended(seconds, report.failures))
        report.add(_waiters(seconds / 2, report.failures))
        report.add(_idle(seconds / 4, servers, report.failures))


def _free(seconds: float, failures: list[str]) -> UncontendedTable:
    with ExitStack() as stack:
        agents = [
            stack.enter_context(Agent("bench.locks.uncontended", group)) for group in groups()
        ]
        result = measure_agents("free locks", agents, seconds, failures)
    return UncontendedTable(title="free, 1 process", base=case_names.PAIR, series=result.series)


def _contended(seconds: float, failures: list[str]) -> ContendedTable:
    with Agent("bench.locks.contended", chunk=Contest) as agent:
        result = measure_agents("contended locks", [agent], seconds, failures)
    title = "contended, 8 processes, held for 1 ms"
    return ContendedTable(title=title, base=case_names.PAIR, series=result.series)


def _waiters(seconds: float, failures: list[str]) -> WaitersTable:
    with Agent("bench.locks.async_waiters") as agent:
        result = measure_agents("waiters of an event loop", [agent], seconds, failures)
    title = "waiters, 100 tasks of one event loop, held for 1 ms"
    return WaitersTable(title=title, base=case_names.ASYNC_REDIS_PY, series=result.series)


def _idle(seconds: float, servers: Servers, failures: list[str]) -> IdleTable:
    sys.stderr.write("measuring idle waiters\n")
    series = {}
    pids = (str(servers.pid(name)) for name in ("redis", "postgresql"))
    with Agent("bench.locks.idle_waiters", *pids) as agent:
        for case in agent.cases():
            try:
                series[case.name] = Series(case.name, [case.run(seconds)])
            except CaseFailed as error:
                failures.append(f"idle waiters, {case.name}: {error}")
    return IdleTable(title="idle, 1,000 threads of one process", base="", series=series)
