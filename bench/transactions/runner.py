"""Runs the transaction benchmarks: first inline, then with workers and workflows."""

import sys
from collections.abc import Sequence
from contextlib import ExitStack

from bench.harness.agents import Agent
from bench.harness.chunks import Case, CaseFailed, interleave
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report, Table
from bench.harness.server_costs import Cost, cost
from bench.servers import bench_servers, start_workers
from bench.transactions.case_names import CHORDS, RAW

SHORT_CHUNK_S, LONG_CHUNK_S = 0.05, 0.2
AGENTS = ("through_celery", "naive", "dbos_workflow")
COUNTED = 100
SLOW = {CHORDS: 5}
"""Slow cases, and the smaller number of operations over which their cost is counted."""

NOTES = """
One distributed transaction over two databases of one PostgreSQL (fsync on): an UPDATE in each.
"x raw" is the median over the cycles of the raw case's time per operation over this one's; cases
take turns in random order. us/op and op/s count the time until everything is applied, p50 and p99
the caller's wait for the outcome (raw, naive, DBOS: the last response). The coordinator's
tables are in a third database of that PostgreSQL, or, for the last agent, in the second
participant's. Workers: two processes prepare, two finish; 32 are threads of one process. Neither
observer nor sweeper runs. Concord's own statements never go through Django's cursors, only the
participants' do. CPU is the calling process's; commits, fsyncs and messages are per transaction,
servers' own counts (RabbitMQ's messages are not counted). Callers keep their connections. Workers
reconnect for each naive task, as Celery does at CONN_MAX_AGE=0, but not for Concord's tasks.
"""
PACKAGES = ("Django", "psycopg", "celery", "dbos")


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers, workers and agents, and measure each of two tables for `seconds`.

    `broker` is "redis" or "rabbitmq", for the cases that use Celery.
    """
    with bench_servers(broker, optional=["zookeeper"]) as servers, ExitStack() as stack:
        report.begin(NOTES, describe_machine(PACKAGES))
        inline_table = _measure_inline(seconds, broker, report.failures)
        report.add(inline_table)
        start_workers(servers)
        others = _others(stack, report.failures)
        title = f"workers and workflows (broker: {broker})"
        worker_table = _table(title, [*_inline(LONG_CHUNK_S), *others], seconds, report.failures)
        known = [case for case in others if case.name in worker_table.series]
        worker_table.costs |= inline_table.costs | _costs(known, broker)
        report.add(worker_table)


def _measure_inline(seconds: float, broker: str, failures: list[str]) -> Table:
    """Measure the single-process cases, with one caller and with many."""
    # Django must be set up before this import.
    from bench.transactions import inline

    with inline.many_callers() as many:
        cases = [*inline.cases(chunk_s=SHORT_CHUNK_S), *many]
        inline_table = _table("inline", cases, seconds, failures)
        inline_table.costs |= _costs(cases, broker)
        return inline_table


def _inline(chunk_s: float) -> list[Case]:
    # Django must be set up before this import.
    from bench.transactions import inline

    return inline.cases(chunk_s=chunk_s)


def _others(stack: ExitStack, failures: list[str]) -> list[Case]:
    """Return the cases of every agent that starts."""
    cases: list[Case] = []
    for name in AGENTS:
        agent = stack.enter_context(Agent(f"bench.transactions.{name}"))
        try:
            agent_cases = agent.cases()
            for case in agent_cases:
                case.repeat(1)
        except CaseFailed as error:
            failures.append(f"{name}: {error}")
        else:
            cases += agent_cases
    return cases


def _table(title: str, cases: Sequence[Case], seconds: float, failures: list[str]) -> Table:
    _log(f"measuring {title}")
    measured = interleave(cases, seconds=seconds)
    failures += measured.failures
    return Table(title=title, base=RAW, series=measured.series, costs={})


def _costs(cases: Sequence[Case], broker: str) -> dict[str, Cost]:
    """Count each case's server-side cost while nothing else runs."""
    _log("counting commits, fsyncs and messages")
    costs = {}
    for case in cases:
        costs[case.name] = cost(case, operations=SLOW.get(case.name, COUNTED), broker=broker)
    return costs


def _log(message: str) -> None:
    sys.stderr.write(f"{message}\n")
    sys.stderr.flush()
