"""Lets a Celery project take turns with and without the outbox."""

import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from bench.celery_outbox.site import CONCURRENCY, SETTLE_S, CelerySite, measured_servers
from bench.celery_outbox.tables import LABELS, OUTBOX, PLAIN, ratio_tables
from bench.celery_outbox.workloads import BACKLOGS, CALLS
from bench.dashboard.tables import FigureTable
from bench.harness.chunks import Chunk, Series, interleave
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers

NOTES = """
Each variant has its own database and queues, default settings and no result backend. Plain Celery
runs without Concord, uses delay_on_commit() in transactions, and has no @once. In each turn, a
prefork worker with {processes} processes finds {backlogs[empty]:,} empty tasks in a queue, or
{backlogs[insert]} that insert one row, on a new connection as Celery does by default. Then the
workers stop. In each turn, a caller commits {calls[transaction]} transactions with one task, or one
with many, or sends {calls[call]} tasks outside a transaction. The variants take turns in random
order. CPU time is for one call or task, and is counted until {settle_s} s after the turn. It covers
{measured}. A ratio is plain Celery's cost ÷ Concord's.
"""
PACKAGES = ("Django", "celery", "kombu", "psycopg")


@dataclass(slots=True)
class Turn:
    """One site's share of a workload. A turn is a fixed amount of work."""

    name: str
    take: Callable[[], Chunk]
    chunk_s: float = 0.0

    def run(self, seconds: float) -> Chunk:
        return self.take()

    def repeat(self, operations: int) -> int:
        done = 0
        while done < operations:
            done += self.take().operations
        return done


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Measure the variants on one broker. The workloads share `seconds`."""
    with bench_servers(broker) as servers, ExitStack() as cleanup:
        measured = ["the caller or the worker's processes", *measured_servers(servers, broker)]
        notes = NOTES.format(
            processes=CONCURRENCY,
            backlogs=BACKLOGS,
            calls=CALLS,
            settle_s=SETTLE_S,
            measured=", ".join(measured),
        )
        report.begin(notes, describe_machine(PACKAGES))
        sites = {
            name: CelerySite(servers, broker, outbox=name == OUTBOX) for name in (PLAIN, OUTBOX)
        }
        for site in sites.values():
            cleanup.callback(site.delete_queues)
        workers = cleanup.enter_context(ExitStack())
        for site in sites.values():
            workers.enter_context(site.worker())
        connections = _connection_table(sites)

        callers = {name: cleanup.enter_context(site.caller()) for name, site in sites.items()}
        share_s = seconds / len(LABELS)
        results = {}
        for task in BACKLOGS:
            turns = [Turn(name, partial(sites[name].drain, callers[name], task)) for name in sites]
            results[task] = _take_turns(report, task, turns, share_s)
        # The callers come last, because no worker runs the tasks that they send.
        workers.close()
        for case in CALLS:
            turns = [Turn(name, partial(sites[name].send, callers[name], case)) for name in sites]
            results[case] = _take_turns(report, case, turns, share_s)

        for table in ratio_tables(results, broker=broker):
            report.add(table)
        report.add(connections)


def _take_turns(
    report: Report, workload: str, turns: list[Turn], seconds: float
) -> dict[str, Series]:
    sys.stderr.write(f"measuring {LABELS[workload]}\n")
    measurement = interleave(turns, seconds=seconds, warm_up=1)
    report.failures += [f"{LABELS[workload]}, {failure}" for failure in measurement.failures]
    return measurement.series


def _connection_table(sites: Mapping[str, CelerySite]) -> FigureTable:
    return FigureTable(
        title="Database connections of a worker that runs empty tasks",
        columns={"connections": ("most", ".0f")},
        cases={name: {"connections": site.count_connections()} for name, site in sites.items()},
    )
