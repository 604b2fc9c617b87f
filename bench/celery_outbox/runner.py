"""Lets a Celery project take turns with and without the outbox."""

import random
import sys
import time
from collections.abc import Mapping

from bench.celery_outbox.site import CALLS, CONCURRENCY, CelerySite
from bench.dashboard.figures import Figures
from bench.harness.machine_info import describe_machine
from bench.harness.ratio_table import Pairing, RatioTable, duration_s
from bench.harness.report import Report
from bench.servers import bench_servers

NOTES = f"""
Each variant has its own database and queue, default settings and no result backend. Plain Celery
runs without Concord. In each turn, one caller commits {CALLS} transactions that insert a row and
send a task, with delay_on_commit() in plain Celery, and sends {CALLS} tasks outside a transaction.
A prefork worker with {CONCURRENCY} processes then runs them. Each task inserts one row, on a new
connection as Celery does by default. The variants take turns in random order.
"""
PACKAGES = ("Django", "celery", "kombu", "psycopg")
CYCLES_MIN = 3
PLAIN, OUTBOX, ONCE = "plain Celery", "outbox", "outbox and @once"
ROWS = [
    ("transaction", Pairing(label="a transaction with a row and a task", case=OUTBOX, peer=PLAIN)),
    ("call", Pairing(label="`delay()` outside a transaction", case=OUTBOX, peer=PLAIN)),
    ("drain", Pairing(label="running tasks of one INSERT", case=OUTBOX, peer=PLAIN, is_rate=True)),
    ("drain", Pairing(label="the same with `@once`", case=ONCE, peer=PLAIN, is_rate=True)),
]


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Measure the variants on one broker for `seconds`."""
    with bench_servers(broker) as servers:
        report.begin(NOTES, describe_machine(PACKAGES))
        environment = servers.environment
        urls = environment["DATABASE_URL"], environment[f"{broker.upper()}_URL"]
        sites = {
            name: CelerySite(*urls, outbox=name != PLAIN, once=name == ONCE)
            for name in (PLAIN, OUTBOX, ONCE)
        }
        table = RatioTable(f"Celery's tasks on {broker}")
        sys.stderr.write(f"measuring {table.title}\n")
        cycles = _take_turns(sites, seconds)
        for figure, row in ROWS:
            durations = {
                name: [duration_s(turn[figure], is_rate=row.is_rate) for turn in turns]
                for name, turns in cycles.items()
            }
            table.add(row, durations)
        report.add(table)


def _take_turns(sites: Mapping[str, CelerySite], seconds: float) -> dict[str, list[Figures]]:
    cycles: dict[str, list[Figures]] = {name: [] for name in sites}
    until = time.monotonic() + seconds
    while time.monotonic() < until or len(cycles[PLAIN]) < CYCLES_MIN:
        for name in random.sample(list(sites), len(sites)):
            cycles[name].append(sites[name].take_turn())
    return cycles
