"""Measures how many bytes an operation leaves for the retention period."""

import re
import sys
import time
from itertools import islice

from bench.dashboard.system import wait_for_idle_observer, wait_until
from bench.dashboard.tables import FigureTable
from bench.rows import DATABASES
from bench.system import readings
from bench.system.load import MIX, NAMES, operations, schedule
from config.servers import Servers

STORE = "database"
LOADS = {"mixed": (list(MIX), 100), "two-phase commits": (["transaction"], 40)}
"""The kinds of operation in each load, and the operations a second."""
PACKING_S = 5
_HISTORY_TABLES = re.compile(
    r"_(event_row|event_batch|record|lock_grant|transaction|branch|witness|barrier)$"
)
_COLUMNS = {
    "per_second": ("op/s", ",.0f"),
    "operations": ("operations", ",.0f"),
    "bytes": ("B/op", ",.0f"),
}


def measure_history(servers: Servers, seconds: float) -> FigureTable:
    """Run each load for `seconds` beside an observer."""
    table = FigureTable(title="history", columns=_COLUMNS)
    _start_observer(servers)
    # The first use of each name creates records, which do not grow with the traffic.
    _run_load(list(MIX), count=3 * NAMES, rate=1_000)
    before = _packed_bytes(servers)
    for case, (kinds, rate) in LOADS.items():
        count = max(1, round(rate * seconds))
        elapsed_s = _run_load(kinds, count=count, rate=rate)
        after = _packed_bytes(servers)
        table.cases[case] = {
            "per_second": count / elapsed_s,
            "operations": count,
            "bytes": (after - before) / count,
        }
        before = after
    return table


def _start_observer(servers: Servers) -> None:
    servers.run("observer", [sys.executable, "manage.py", "concord", "observe"])
    readings.observer_lag_s(STORE, 0)  # returns once the observer works


def _run_load(kinds: list[str], *, count: int, rate: int) -> float:
    """Run `count` operations, at most `rate` a second, and return the seconds that they took."""
    run = operations(STORE)
    started = time.monotonic()
    for done, (kind, number) in enumerate(islice(schedule(kinds), count), start=1):
        run[kind](number)
        time.sleep(max(0.0, started + done / rate - time.monotonic()))
    return time.monotonic() - started


def _packed_bytes(servers: Servers) -> int:
    wait_for_idle_observer()
    wait_until("the audit of the transactions", readings.are_transactions_audited)
    # A new observer begins with the full pass of packing that otherwise comes after minutes.
    servers.halt("observer")
    _start_observer(servers)
    time.sleep(PACKING_S)
    return sum(
        size
        for using in DATABASES
        for table, size in readings.vacuumed_table_bytes(using).items()
        if _HISTORY_TABLES.search(table)
    )
