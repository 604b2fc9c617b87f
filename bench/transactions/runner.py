"""Runs the transaction benchmarks: first inline, then with workers and workflows."""

import sys
from collections.abc import Sequence
from contextlib import ExitStack

from bench.harness.agents import Agent
from bench.harness.chunks import Case, CaseFailed, interleave
from bench.harness.machine_info import describe_machine
from bench.harness.ratio_table import Pairing, RatioTable
from bench.harness.report import Report, Table
from bench.harness.server_costs import Cost, cost
from bench.servers import bench_servers, start_workers
from bench.transactions.case_names import (
    CELERY_1,
    CHORDS,
    DBOS_1,
    PAXOS,
    RAW,
    REGISTER,
    SAGA,
    THREE_PHASE,
    UNAWAITED,
)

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
RATIO_NOTES = "The cases are those of the part `transactions`, with one caller."
PACKAGES = ("Django", "psycopg", "celery", "dbos")
PAIRINGS = (
    Pairing(label="2PC inline", case=REGISTER, peer=RAW),
    Pairing(label="Paxos commit inline", case=PAXOS, peer=RAW),
    Pairing(label="3PC inline", case=THREE_PHASE, peer=RAW),
    Pairing(label="saga inline", case=SAGA, peer=DBOS_1),
    Pairing(label="2PC through Celery", case=CELERY_1, peer=UNAWAITED),
)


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


def measure_ratios(report: Report, *, seconds: float, broker: str) -> None:
    """Measure each protocol beside only its peer, with one caller, for `seconds`."""
    with bench_servers(broker) as servers, ExitStack() as stack:
        report.begin(RATIO_NOTES, describe_machine(PACKAGES))
        start_workers(servers)
        names = {name for pairing in PAIRINGS for name in pairing.names}
        cases = [*_inline(LONG_CHUNK_S), *_others(stack, report.failures)]
        paired = [case for case in cases if case.name in names]
        ratios = RatioTable("transactions")
        ratios.add_series(PAIRINGS, _table(ratios.title, paired, seconds, report.failures).series)
        report.add(ratios)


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
