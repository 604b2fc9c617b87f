"""Builds a small and a large site, and compares what the same work costs on each."""

import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from bench.aged.celery_history import add_celery_tasks, is_summed_up
from bench.aged.order_history import add_orders
from bench.aged.pages import visiting
from bench.aged.server import CLIENT, OWNER, Cost, MeteredServer
from bench.aged.site import Site, step
from bench.aged.task_history import add_tasks
from bench.dashboard.system import wait_until
from bench.dashboard.tables import FigureTable
from bench.harness.chunks import CaseFailed
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.servers import bench_servers

NOTES = """
Two sites have a week of data on one PostgreSQL, with 1 GB of shared buffers and no parallel
queries. For every 100 task results, a site has 20 scheduled tasks, 5 dead letters, and 20 orders,
each with a lock name, a counter and a transaction on two databases. Most rows are copies made in
SQL; finished tasks have no message history, and the charts are empty. small and large are the 8 kB
buffers that the statements hit or read, and growth is their ratio. The other columns are those of
the large site. Each page is opened once. Live pages are open in Chromium while an order arrives
each second. The last case adds an empty queue for every 500 results.

Two more sites have a day of Celery tasks with 20 names, and of a rare one. For every 100 successes,
they have 5 retries, 1 failure, 20 countdowns, and 5 tasks that wait in a queue without a worker.
"""
PACKAGES = ("Django", "django-tasks", "channels", "uvicorn", "psycopg")
SMALL = 100_000
LARGE = 1_000_000
COLUMNS = {
    "small": ("small", ",.0f"),
    "buffers": ("large", ",.0f"),
    "growth": ("growth", ".1f"),
    "statements": ("statements", ",.0f"),
    "ms": ("ms", ",.0f"),
    "timeouts": ("timeouts", ".0f"),
}
_LAST_SCHEDULED = """
SELECT message FROM concord_queue_message WHERE stage = 1 ORDER BY seq DESC LIMIT 1"""


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Measure all sites. An idle site is watched for `seconds`."""
    _measure(report, seconds=seconds, broker=broker, only_celery=False)


def measure_celery(report: Report, *, seconds: float, broker: str) -> None:
    """Measure only the sites with Celery tasks."""
    _measure(report, seconds=seconds, broker=broker, only_celery=True)


def _measure(report: Report, *, seconds: float, broker: str, only_celery: bool) -> None:
    with bench_servers(broker) as servers:
        report.begin(NOTES, describe_machine(PACKAGES))
        server = MeteredServer(servers)
        if not only_celery:
            _add_table(report, "task results", partial(_measure_site, server, seconds=seconds))
        url = servers.environment["REDIS_URL"]
        _add_table(report, "Celery tasks", partial(_measure_celery, server, url, seconds=seconds))


def _add_table(
    report: Report, rows: str, measure_site: Callable[[int], Iterator[tuple[str, Cost]]]
) -> None:
    costs: dict[int, dict[str, Cost]] = {SMALL: {}, LARGE: {}}
    for size, measured in costs.items():
        sys.stderr.write(f"measuring a site with {size:,} {rows}\n")
        try:
            measured.update(measure_site(size))
        except CaseFailed as error:
            report.failures.append(f"{size:,} {rows}: {error}")
    report.add(_compare(rows, costs[SMALL], costs[LARGE]))


def _measure_celery(
    server: MeteredServer, broker_url: str, size: int, seconds: float
) -> Iterator[tuple[str, Cost]]:
    site = Site(server, f"celery{size}", broker_url=broker_url)
    add_celery_tasks(site, size)
    with visiting(site) as operator:
        yield "the summary, before a sweeper has run", operator.open_page("celery-summary/")
        with site.concord("sweep"), site.concord("observe"):
            wait_until("the rollups and the history", lambda: is_summed_up(site), seconds=600)
            yield "idle sweeper and observer, a second", server.cost_per_second(OWNER, seconds)
            yield from operator.open_celery_pages()


def _measure_site(server: MeteredServer, size: int, seconds: float) -> Iterator[tuple[str, Cost]]:
    site = Site(server, f"aged{size}")
    add_tasks(site, results=size, scheduled=size // 5, dead=size // 20)
    add_orders(site, size // 5)
    with site.concord("run"):
        time.sleep(seconds)
        yield "idle concord run, a second", server.cost_per_second(OWNER, seconds)
        task_id = site.value(_LAST_SCHEDULED)
        with server.cost(CLIENT) as cost:
            site.run(*step("cancel_task", task_id), role=CLIENT)
        del cost["ms"]  # Most of it is the start of Python.
        yield "cancel() of one task", cost
        yield "concord run after that, a second", server.cost_per_second(OWNER, seconds)
        with visiting(site) as operator:
            yield from operator.open_each_page()
            yield from operator.watch_live_pages(seconds / 3)
        site.run(*step("add_empty_queues", size // 500))
        time.sleep(seconds * 1.5)
        yield "idle concord run with many queues, a second", server.cost_per_second(OWNER, seconds)
    violated = site.sql("SELECT name, reason FROM concord_verdict WHERE state = 'VIOLATED'")
    if violated:
        raise CaseFailed(f"the copied data is inconsistent: {violated}")


def _compare(rows: str, small: dict[str, Cost], large: dict[str, Cost]) -> FigureTable:
    table = FigureTable(title=f"{SMALL:,} and {LARGE:,} {rows}", columns=COLUMNS)
    for case, cost in large.items():
        if case in small:
            before = small[case]["buffers"]
            growth = cost["buffers"] / max(1, before)
            table.cases[case] = {**cost, "small": before, "growth": growth}
    return table
