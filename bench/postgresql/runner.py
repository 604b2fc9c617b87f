"""Measures tasks beside Procrastinate and a hand-written queue, near and across a network."""

import statistics
import timeit
from collections.abc import Callable, Mapping
from functools import partial

import psycopg

from bench.dashboard.figures import Figures
from bench.harness.delaying_proxy import delaying_proxy
from bench.harness.machine_info import describe_machine
from bench.harness.ratio_table import Pairing, RatioTable, duration_s
from bench.harness.report import Report
from bench.locks.ratios import POSTGRESQL, add_lock_rows
from bench.servers import bench_servers
from bench.tasks.deployment import Deployment, JobShape
from bench.tasks.products import CONCORD, FLOOR, GROUP, PGQUEUER, PROCRASTINATE
from bench.tasks.runner import median_table, take_turns

JOB_NOTES = """
Empty jobs are measured as in the part `tasks`. The hand-written queue reserves 64 jobs with a
lease, saves their results and records each change.
"""
REQUEST_NOTES = """
A request goes through Django's WSGI handler at CONN_MAX_AGE=0: it connects, inserts a row and
enqueues a job in atomic(), and disconnects. Jobs of 30 ms sleep, four at a time. "server ms" is the
CPU time of all PostgreSQL processes for one job or request.
"""
FAN_OUT_NOTES = """
One call in atomic() enqueues 2,000 empty jobs: enqueue_many(), or Procrastinate's batch_defer().
A worker then runs four at a time. A group has drained once its final step is enqueued.
"""
SHAPE_NOTES = """
One worker drains a backlog. pgqueuer runs the same function. It stores no return values, so its job
inserts a result by hand, and it has no signals. Its async jobs share one event loop.
"""
NETWORK_NOTES = """
A proxy delays all that PostgreSQL sends by 1 ms, so that SELECT 1 takes {round_trip_ms:.2f} ms.
Jobs and locks are measured as in the parts `postgresql` and `lock-ratios`, with {backlog} jobs.
"""
PACKAGES = ("Django", "django-tasks", "procrastinate", "pgqueuer", "django-pglock", "psycopg")
DELAY_S = 0.001
DISTANT_BACKLOG = 300

_task = partial(Pairing, case=CONCORD, peer=PROCRASTINATE, floor=FLOOR)
# The rows of each workload, by the name of their figure.
EMPTY_JOBS = {
    "enqueue": _task(label="`enqueue()`", is_rate=True),
    "drain": _task(label="running empty jobs", is_rate=True),
    "latency": _task(label="latency of a job"),
}
REQUESTS = {
    "request": _task(label="a request"),
    "server": _task(label="PostgreSQL's CPU for a request"),
}
SLOW_JOBS = {
    "drain": _task(label="running jobs of 30 ms", floor=None, is_rate=True),
    "server": _task(label="PostgreSQL's CPU for each of those", floor=None),
}
BATCHES = {
    "enqueue": _task(label="`enqueue_many()`", floor=None, is_rate=True),
    "drain": Pairing(label="running parts with `then`", case=GROUP, peer=CONCORD, is_rate=True),
}
SHAPES = {
    "empty jobs": JobShape(backlog=5_000),
    "results of 10 kB, in rows": JobShape(backlog=800, result_rows=140),
    "async jobs": JobShape(is_async=True),
    "a receiver of `task_finished`": JobShape(has_receiver=True),
    "50 queues": JobShape(backlog=5_000, queues=50),
    "64 threads, waits of 20 ms": JobShape(threads=64, wait_s=0.02),
}


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Measure empty jobs for `seconds`. `broker` is not used."""
    with bench_servers(broker) as servers:
        report.begin(JOB_NOTES, describe_machine(PACKAGES))
        jobs = JobComparison(report, servers.environment["DATABASE_URL"], seconds, "loopback")
        jobs.run("empty jobs", Deployment.run_empty_jobs, EMPTY_JOBS)
        report.add(jobs.ratios)


def measure_requests(report: Report, *, seconds: float, broker: str) -> None:
    """Measure requests and slow jobs, each for half of `seconds`. `broker` is not used."""
    with bench_servers(broker) as servers:
        report.begin(REQUEST_NOTES, describe_machine(PACKAGES))
        pid = servers.pid("postgresql")
        jobs = JobComparison(report, servers.environment["DATABASE_URL"], seconds / 2, "loopback")
        jobs.run("requests", partial(Deployment.serve_requests, server_pid=pid), REQUESTS)
        jobs.run("jobs of 30 ms", partial(Deployment.run_slow_jobs, server_pid=pid), SLOW_JOBS)
        report.add(jobs.ratios)


def measure_fan_out(report: Report, *, seconds: float, broker: str) -> None:
    """Measure many jobs from one call for `seconds`. `broker` is not used."""
    with bench_servers(broker) as servers:
        report.begin(FAN_OUT_NOTES, describe_machine(PACKAGES))
        jobs = JobComparison(report, servers.environment["DATABASE_URL"], seconds, "loopback")
        jobs.run("many jobs at once", Deployment.run_batch, BATCHES)
        report.add(jobs.ratios)


def measure_shapes(report: Report, *, seconds: float, broker: str) -> None:
    """Measure each of `SHAPES` for its share of `seconds`. `broker` is not used."""
    with bench_servers(broker) as servers:
        report.begin(SHAPE_NOTES, describe_machine(PACKAGES))
        url = servers.environment["DATABASE_URL"]
        jobs = JobComparison(report, url, seconds / len(SHAPES), "loopback")
        for label, shape in SHAPES.items():
            row = Pairing(label=label, case=CONCORD, peer=PGQUEUER, is_rate=True)
            jobs.run(label, partial(Deployment.run_batch, shape=shape), {"drain": row})
        report.add(jobs.ratios)


def measure_network(report: Report, *, seconds: float, broker: str) -> None:
    """Measure jobs and two workloads of locks, each for a third of `seconds`."""
    with (
        bench_servers(broker) as servers,
        delaying_proxy(servers.environment["DATABASE_URL"], DELAY_S) as url,
    ):
        notes = NETWORK_NOTES.format(round_trip_ms=_round_trip_ms(url), backlog=DISTANT_BACKLOG)
        report.begin(notes, describe_machine(PACKAGES))
        jobs = JobComparison(report, url, seconds / 3, "1 ms away")
        workload = partial(Deployment.run_empty_jobs, backlog=DISTANT_BACKLOG)
        jobs.run("empty jobs", workload, EMPTY_JOBS)
        add_lock_rows(
            jobs.ratios, [POSTGRESQL], seconds / 3, report.failures, {"DATABASE_URL": url}
        )
        report.add(jobs.ratios)


class JobComparison:
    """Runs workloads on one server, and collects their rows in `ratios`."""

    def __init__(self, report: Report, url: str, seconds: float, distance: str) -> None:
        self._report = report
        self._url = url
        self._seconds = seconds
        self._distance = distance
        self.ratios = RatioTable(f"PostgreSQL alone, {distance}")

    def run(
        self, name: str, workload: Callable[[Deployment], Figures], rows: Mapping[str, Pairing]
    ) -> None:
        """Let the products that `rows` name take turns, and report their figures."""
        title = f"{name}, {self._distance}"
        cycles = take_turns(
            title,
            workload,
            self._url,
            products=[product for row in rows.values() for product in row.names],
            seconds=self._seconds,
            failures=self._report.failures,
        )
        self._report.add(median_table(title, cycles))
        for figure, row in rows.items():
            durations = {
                product: [duration_s(each[figure], is_rate=row.is_rate) for each in results]
                for product, results in cycles.items()
            }
            self.ratios.add(row, durations)


def _round_trip_ms(url: str) -> float:
    with psycopg.connect(url, autocommit=True) as database:
        durations = timeit.repeat(lambda: database.execute("SELECT 1"), number=1, repeat=100)
    return 1000 * statistics.median(durations)
