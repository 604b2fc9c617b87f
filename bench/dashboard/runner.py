"""Runs the dashboard benchmarks against a real observer, web server and browser."""

import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

from bench.dashboard.figures import Figures, ratios
from bench.dashboard.latency import DETAIL_PAGE, LIST_PAGE, PROBE, measure_latency
from bench.dashboard.system import (
    create_sessions,
    running_load,
    running_web,
    sequenced_events,
    wait_for_idle_observer,
    wait_until,
)
from bench.dashboard.tables import COST_COLUMNS, LATENCY_COLUMNS, FigureTable
from bench.dashboard.viewer_cost import MeteredWeb, measure_cost, measure_polling_cost, metered_web
from bench.harness.chunks import CaseFailed
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers, migrate_sqlite
from config.servers import Servers

NOTES = """
One observer, one uvicorn process, headless Chromium, the servers and the load share this machine.
The load adds to 500 Redis counters in turn, 1,000 times a second. events/s is what the observer
sequenced; lag is the age in ms of its newest event. Change to pixel: from the return of add() on
another counter until Chromium has painted the first frame with that value or a later one, without
the compositor and the display. Idle: changes are over a second apart, so the observer has
been waiting. unpainted: changes still missing 10 s after the last; such a row has no percentiles.
Cost: each viewer is a different user, not a superuser, with one socket and the
Overview's subscriptions, charts included; opening the page is not counted. Proxies count what the
web process alone sends: queries to the coordinator's database (also BEGIN and COMMIT; a query and
its SET LOCAL timeout are one message and count once), queries to the demo bank's databases (its
panel and their health checks), new database connections and Redis commands. CPU is the web
process's, in percent of one core; frames/s is per viewer. A web process that is short of CPU polls
less often, so compare the idle table too.
"""
PACKAGES = ("Django", "channels", "uvicorn", "websockets", "playwright")
VIEWERS = 100
IDLE, LOADED_DETAIL, LOADED_LIST = "counter page, idle", "counter page, load", "counter list, load"
ONE, MANY, RATIO = "1 viewer", f"{VIEWERS} viewers", f"{VIEWERS} / 1"
POLLING = "1 viewer, polling"
SETTLE_S = 11
"""The time after the load in which counters still change from "counting" to "still"."""


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start everything, and measure each latency and each table of costs for `seconds`."""
    with bench_servers(broker) as servers:
        migrate_sqlite()  # or the observer would keep retrying that store
        report.begin(NOTES, describe_machine(PACKAGES))
        servers.run("observer", [sys.executable, "manage.py", "concord", "observe"])
        sessions = create_sessions(VIEWERS)
        _create_probe()
        report.add(_latency(servers, sessions[0], seconds, report.failures))
        with metered_web(servers) as web:
            wait_for_idle_observer()
            time.sleep(SETTLE_S)
            idle = _cost("idle", web, sessions, seconds, report.failures)
            polling = partial(measure_polling_cost, web, sessions[0], seconds=seconds / 2)
            _add_case(idle, POLLING, polling, report.failures)
            report.add(idle)
            with running_load(servers):
                report.add(_cost("under load", web, sessions, seconds, report.failures))


def _create_probe() -> None:
    from coordination import counter

    before = sequenced_events()
    counter(PROBE).add(1)
    wait_until("the observer to start", lambda: sequenced_events() > before)


def _latency(servers: Servers, session: str, seconds: float, failures: list[str]) -> FigureTable:
    table = FigureTable(title="state change to pixel", columns=LATENCY_COLUMNS)
    with running_web(servers, {}) as origin:
        on_page = partial(measure_latency, origin, session, seconds=seconds)
        _add_case(table, IDLE, partial(on_page, DETAIL_PAGE, is_idle=True), failures)
        with running_load(servers):
            for case, page in ((LOADED_DETAIL, DETAIL_PAGE), (LOADED_LIST, LIST_PAGE)):
                _add_case(table, case, partial(on_page, page, is_idle=False), failures)
    return table


def _cost(
    condition: str, web: MeteredWeb, sessions: Sequence[str], seconds: float, failures: list[str]
) -> FigureTable:
    table = FigureTable(title=f"cost of the web process, {condition}", columns=COST_COLUMNS)
    for case, viewers in ((ONE, sessions[:1]), (MANY, sessions)):
        _add_case(table, case, partial(measure_cost, web, viewers, seconds=seconds / 2), failures)
    if ONE in table.cases and MANY in table.cases:
        table.cases[RATIO] = ratios(table.cases[MANY], table.cases[ONE])
    return table


def _add_case(
    table: FigureTable, case: str, run: Callable[[], Figures], failures: list[str]
) -> None:
    sys.stderr.write(f"measuring {table.title}: {case}\n")
    try:
        table.cases[case] = run()
    except CaseFailed as error:
        failures.append(f"{table.title}, {case}: {error}")
