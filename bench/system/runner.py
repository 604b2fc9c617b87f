"""Runs the benchmarks of the whole system and builds their report."""

import os
import sys
from collections.abc import Mapping

from bench.dashboard.system import create_sessions, running_web
from bench.dashboard.tables import FigureTable
from bench.harness.chunks import CaseFailed
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers, migrate_sqlite
from bench.system import readings
from bench.system.mixed import PROCESSES, MixedResult, measure_mixed
from bench.system.observer_cost import measure_cpu_share, measure_demo, measure_lock_events
from config.servers import Servers

NOTES = """
Mixed load: one client process runs rounds of 10 lock cycles, 10 counter additions, 4 messages
(publish, reserve and ack) and 1 inline 2PC transaction at full speed, on 200 names and 8 queues.
An observer, a sweeper, a web process with one open Overview and the servers share this machine.
Lag is the time from a lock's grant until its record shows it. Stored bytes are the growth of all
of Concord's tables with their indexes, after VACUUM FULL, and of Redis's memory, whose event
streams stop growing at their limit. Lock events: the client and the observer take turns, with
6,000 cycles on 200 names, until every grant is audited; the figures are medians of 5 rounds.
"""
PACKAGES = ("Django", "psycopg", "redis", "hiredis")
STORES = {"Redis": "redis", "PostgreSQL": "database"}
IDLE, DEMO = "idle", "the demo's load"

_LATENCY = {"p50_ms": ("p50 ms", ",.2f"), "p99_ms": ("p99 ms", ",.2f")}
_LOCK_EVENTS = {
    "client": ("client", ",.0f"),
    "observer": ("observer", ",.0f"),
    "with_postgresql": ("with DB", ",.0f"),
    "ratio": ("x client", ",.2f"),
    "bytes": ("B/cycle", ",.0f"),
}


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start everything, and measure each of the four timed cases for a quarter of `seconds`."""
    with bench_servers(broker) as servers:
        migrate_sqlite()  # or the observer would keep retrying that store
        report.begin(NOTES, describe_machine(PACKAGES))
        servers.run("observer", [sys.executable, "manage.py", "concord", "observe"])
        report.add(_lock_events(servers))
        share = _table("CPU in percent of one core", ("observer", "postgresql"), ",.1f")
        share.cases[IDLE] = measure_cpu_share(servers, seconds=seconds / 4)
        servers.run("sweeper", [sys.executable, "manage.py", "concord", "sweep"])
        for table in _mixed_tables(_mixed(servers, seconds / 4)):
            report.add(table)
        share.cases[DEMO] = measure_demo(servers, seconds=seconds / 4)
        report.add(share)


def _lock_events(servers: Servers) -> FigureTable:
    table = FigureTable(title="lock events per CPU-second, and history", columns=_LOCK_EVENTS)
    for number, (case, store) in enumerate(STORES.items()):
        sys.stderr.write(f"measuring lock events on {case}\n")
        checked = readings.checked_grants()
        readings.observer_lag_s(store, number)
        readings.await_checked_grants(checked + 1)
        table.cases[case] = measure_lock_events(servers, store)
    return table


def _mixed(servers: Servers, seconds: float) -> dict[str, MixedResult]:
    results = {}
    with running_web(servers, {}) as origin:
        login = {"VIEWER_ORIGIN": origin, "VIEWER_SESSION": create_sessions(1)[0]}
        servers.run("viewer", [sys.executable, "-m", "bench.system.viewer"], os.environ | login)
        pids = servers.pids()
        for case, store in STORES.items():
            sys.stderr.write(f"measuring the mixed load on {case}\n")
            results[case] = measure_mixed(servers, store, seconds=seconds)
        if restarted := [name for name, pid in pids.items() if servers.pids().get(name) != pid]:
            raise CaseFailed(f"these processes exited during the load: {', '.join(restarted)}")
        servers.halt("viewer")
    return results


def _table(title: str, names: tuple[str, ...], style: str) -> FigureTable:
    return FigureTable(title=title, columns={name: (name, style) for name in names})


def _mixed_tables(results: Mapping[str, MixedResult]) -> list[FigureTable]:
    speed = FigureTable(title="mixed load", columns={"per_second": ("op/s", ",.0f"), **_LATENCY})
    lag = FigureTable(title="observer lag", columns={**_LATENCY, "probes": ("probes", ",.0f")})
    cpu = _table("CPU us per operation", ("client", *PROCESSES), ",.0f")
    stored = _table("bytes stored per operation", ("postgresql", "redis"), ",.0f")
    for case, result in results.items():
        speed.cases |= {f"{case}, {kind}": each for kind, each in result.by_kind().items()}
        lag.cases[case], cpu.cases[case] = result.lag(), result.cpu_us()
        stored.cases[case] = result.bytes()
    return [speed, lag, cpu, stored]
