"""Measures what Concord costs a new project that never calls it."""

import os
import sys
import time
from pathlib import Path
from statistics import median

from django.db import connection

from bench.dashboard.counting_proxy import CountingProxy, counting_proxy, postgresql_messages
from bench.dashboard.figures import Figures, Totals
from bench.dashboard.system import wait_until
from bench.dashboard.tables import FigureTable
from bench.harness.addresses import redis_url
from bench.harness.chunks import CaseFailed
from bench.project_tests.project import (
    CONCORD_SETTINGS,
    create_project,
    postgresql_settings,
    project_environment,
    run_python,
)
from bench.system import readings
from config.servers import Servers

PAIRS = 7
SETTLE_S = 30
"""How long the loops take to slow down, and to close their spare connections."""
DATABASE = "bench_idle"
_START_UP = """
import os, time, django
os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
django.setup()
cpu_s = time.process_time()
import psutil
print(cpu_s, psutil.Process().memory_info().rss / 2**20)
"""
_START_UP_COLUMNS = {"cpu_s": ("CPU s", ".2f"), "mb": ("MB", ".0f")}
_IDLE_COLUMNS = {
    "mb": ("MB", ".0f"),
    "cpu_percent": ("CPU %", ".1f"),
    "statements": ("SQL/s", ".1f"),
    "sessions": ("sessions", ".0f"),
    "connections": ("connect/s", ".2f"),
}


def measure_start_up(folder: Path) -> FigureTable:
    """Let projects with and without Concord take turns at `django.setup()`."""
    cases = {"without Concord": "", "with Concord": CONCORD_SETTINGS}
    for case, settings in cases.items():
        create_project(folder / case, postgresql_settings() + settings)
        _start_up(folder / case)  # writes the bytecode
    pairs = [{case: _start_up(folder / case) for case in cases} for _ in range(PAIRS)]
    table = FigureTable(title="start-up", columns=_START_UP_COLUMNS)
    for case in cases:
        runs = [pair[case] for pair in pairs]
        table.cases[case] = {name: median(run[name] for run in runs) for name in table.columns}
    return table


def _start_up(project: Path) -> dict[str, float]:
    cpu_s, megabytes = run_python(project, "-c", _START_UP).split()
    return {"cpu_s": float(cpu_s), "mb": float(megabytes)}


def measure_idle_run(servers: Servers, folder: Path, seconds: float) -> FigureTable:
    """Watch `concord run` for `seconds`, without and with a broker. Raises CaseFailed."""
    cases = {"without a broker": "", "with a broker": f"CELERY_BROKER_URL = {redis_url(0)!r}\n"}
    table = FigureTable(title="idle concord run", columns=_IDLE_COLUMNS)
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE DATABASE {DATABASE}")
    with counting_proxy(os.environ["DATABASE_URL"], postgresql_messages, 5432) as proxy:
        database = postgresql_settings(
            NAME=DATABASE,
            HOST="127.0.0.1",
            PORT=proxy.server_address[1],
            OPTIONS={"sslmode": "disable", "gssencmode": "disable"},
        )
        for case, settings in cases.items():
            project = folder / case
            create_project(project, database + CONCORD_SETTINGS + settings)
            run_python(project, "manage.py", "migrate")
            command = [sys.executable, str(project / "manage.py"), "concord", "run"]
            servers.run("run", command, project_environment())
            table.cases[case] = _watch_run(servers, proxy, seconds)
            servers.halt("run")
    return table


def _watch_run(servers: Servers, proxy: CountingProxy, seconds: float) -> Figures:
    pid = servers.pid("run")
    wait_until("concord run to connect", lambda: _sessions() > 1)
    time.sleep(SETTLE_S)
    if servers.pids().get("run") != pid:
        raise CaseFailed("concord run exited")
    before = _totals(pid, proxy)
    time.sleep(seconds)
    rates = _totals(pid, proxy).rates_since(before)
    memory = sum(process.memory_full_info().pss for process in readings.family(pid))
    return rates | {"mb": memory / 2**20, "sessions": _sessions()}


def _totals(pid: int, proxy: CountingProxy) -> Totals:
    counts = {
        "cpu_percent": 100 * readings.cpu_s(pid),
        "statements": proxy.requests,
        "connections": proxy.connections,
    }
    return Totals(at=time.monotonic(), counts=counts)


def _sessions() -> int:
    query = "SELECT count(*) FROM pg_stat_activity WHERE datname = %s AND usename = current_user"
    with connection.cursor() as cursor:
        cursor.execute(query, [DATABASE])
        return int(cursor.fetchone()[0])
