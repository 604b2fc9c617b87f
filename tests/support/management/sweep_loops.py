"""Run the loops of ``concord sweep``, without health and alerts, in threads of the test."""

import threading
from contextlib import ExitStack, contextmanager
from functools import partial

from coordination.connections import visits
from coordination.management.subcommands import sweep
from coordination.runtime.shutdown import background_thread
from coordination.transactions.recovery import sweeper
from coordination.workers.supervisor import visit_plans


def run_orphan_scans(stop, using):
    with sweeper.orphan_job() as job:
        job.run(stop, using)


@contextmanager
def sweeping():
    """Yield the poller of each database that has its own loops, while the loops run."""
    stop = threading.Event()
    with ExitStack() as threads:
        threads.enter_context(visits.following(visit_plans.of_sweeper()))
        jobs = threads.enter_context(sweep._database_jobs(stop, has_coordinator=True))
        pollers = sweep._make_pollers()
        for name, run in sweep._make_loops(pollers, jobs, "default").items():
            if name != "heartbeats":
                threads.enter_context(background_thread(partial(run, stop), name=name, stop=stop))
        yield pollers
