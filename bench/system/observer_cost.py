"""Measures the observer alone: its cost per lock event, and its cost under the demo's load."""

import statistics
import sys
import time

import psutil

from bench.dashboard.figures import Figures
from bench.dashboard.system import wait_until
from bench.servers import start_workers
from bench.system import readings
from bench.system.client import run_client
from config.servers import Servers

CYCLES, ROUNDS = 6_000, 5
EVENTS_PER_CYCLE = 2
DEMO_WARM_UP_S = 5


def measure_lock_events(servers: Servers, store: str) -> Figures:
    """Alternate a client and the observer, which is suspended while the client makes its events.

    The first round creates the locks' records, and is not counted.
    """
    _run_round(servers, store)
    before = readings.vacuumed_bytes()
    rounds = [_run_round(servers, store) for _ in range(ROUNDS)]
    figures: Figures = {
        name: statistics.median(each[name] for each in rounds) for name in rounds[0]
    }
    return figures | {"bytes": (readings.vacuumed_bytes() - before) / (ROUNDS * CYCLES)}


def _run_round(servers: Servers, store: str) -> dict[str, float]:
    observer, postgresql = servers.pid("observer"), servers.pid("postgresql")
    checked = readings.checked_grants()
    psutil.Process(observer).suspend()
    try:
        client = run_client([store, "lock", f"--limit={CYCLES}"])
        own_s, database_s = readings.cpu_s(observer), readings.cpu_s(postgresql)
    finally:
        psutil.Process(observer).resume()
    # The client acquires one more lock before it starts to count.
    readings.await_checked_grants(checked + client.operations + 1)
    own_s, database_s = readings.cpu_s(observer) - own_s, readings.cpu_s(postgresql) - database_s
    events = EVENTS_PER_CYCLE * client.operations
    return {
        "client": events / client.cpu_s,
        "observer": events / own_s,
        "with_postgresql": events / (own_s + database_s),
        "ratio": client.cpu_s / (own_s + database_s),
    }


def measure_cpu_share(servers: Servers, *, seconds: float) -> Figures:
    """Return the CPU use of the observer and of PostgreSQL, in percent of one core."""
    pids = {name: servers.pid(name) for name in ("observer", "postgresql")}
    before, started = {name: readings.cpu_s(pid) for name, pid in pids.items()}, time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - started
    return {
        name: 100 * (readings.cpu_s(pid) - before[name]) / elapsed for name, pid in pids.items()
    }


def measure_demo(servers: Servers, *, seconds: float) -> Figures:
    """Return the same figures as `measure_cpu_share`, under the load that `make up` runs."""
    start_workers(servers)
    wait_until("the last viewer to expire", lambda: not readings.has_viewer())
    checked = readings.checked_grants()
    demo = ("manage.py", "demo", "--clerks", "6", "--letters", "6")
    servers.run("demo", [sys.executable, *demo])
    try:
        wait_until("the demo's first lock", lambda: readings.checked_grants() > checked)
        time.sleep(DEMO_WARM_UP_S)
        return measure_cpu_share(servers, seconds=seconds)
    finally:
        servers.halt("demo")
