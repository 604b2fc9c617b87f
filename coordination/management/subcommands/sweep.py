"""Recover interrupted transactions, relay outboxes, enqueue periodic tasks and clean up."""

from __future__ import annotations

import logging
import threading
from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import run_poller
from coordination.caches.client import pending_deletions
from coordination.celery_outbox.operator import rollups, sweeper_presence
from coordination.celery_outbox.sweeper import job as celery_outbox
from coordination.connections import visits
from coordination.connections.django_db import database
from coordination.connections.django_db.introspection import writable_aliases
from coordination.django_tasks.configured_backends import task_backends
from coordination.exceptions import CoordinationError
from coordination.locks.continuations.scheduler import ContinuationScheduler
from coordination.management.incident_threads import make_incident_threads
from coordination.management.visiting.visitor import DatabaseVisitor
from coordination.queues.app_modules import TASK_MODULES, load_declarations
from coordination.queues.bulk import runner
from coordination.queues.inbox import pruning as inbox_pruning
from coordination.queues.outbox import relay
from coordination.runtime import clock, deadlines, shutdown
from coordination.transactions.recovery import orphans, retention_loop, sweeper
from coordination.workers.celery import local_workers
from coordination.workers.heartbeats import sender as heartbeat
from coordination.workers.heartbeats.types import ProcessKind
from coordination.workers.supervisor import visit_plans
from coordination.workers.supervisor.project import task_queues
from coordination.workers.supervisor.skipped_modules import skipped_modules

if TYPE_CHECKING:
    from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
    from coordination.django_tasks.schedule.scheduler import TaskScheduler

logger = logging.getLogger(__name__)

SweepLoop = Callable[[threading.Event], None]


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "--once", action="store_true", help="Do the work that is due now, then exit."
    )


def handle(options: Mapping[str, Any]) -> None:
    """Run the sweeper until SIGTERM or SIGINT, then briefly wait for the work in progress."""
    # Outboxes work on any database. The other loops need the coordinator's PostgreSQL tables.
    using = conf.current().transactions.using
    is_coordinator = database.is_postgresql(using)
    _report_skipped_modules()
    if options["once"]:
        if is_coordinator:
            try:
                with local_workers.unless_broker(finish_queued=True):
                    sweeper.sweep_once()
            finally:
                orphans.sweep()  # which frees some rows even without the coordinator's database
        relay.relay_all()
        celery_outbox.sweep_all()
        pending_deletions.sweep_all()
        inbox_pruning.prune_all()
        if is_coordinator:
            runner.advance_all()
            retention_loop.run_once()
        for job in _task_jobs({}):
            job.step()
        for group_job in _task_group_jobs():
            for alias in writable_aliases():
                group_job.step(alias)
        return
    with shutdown.stop_on_signal() as stop, ExitStack() as running:
        running.enter_context(visits.following(visit_plans.of_sweeper()))
        jobs = running.enter_context(_database_jobs(stop, has_coordinator=is_coordinator))
        loops = _make_loops(_make_pollers(), jobs, using if is_coordinator else None)
        running.enter_context(local_workers.unless_broker(finish_queued=False))
        threads = [
            threading.Thread(target=run, args=(stop,), name=name) for name, run in loops.items()
        ]
        if is_coordinator:
            threads += make_incident_threads(using, stop)
        for thread in threads:
            thread.daemon = True  # every loop is crash-safe, so the process may exit without it
            thread.start()
        shutdown.wait_for_stop(stop)
        until = clock.monotonic() + shutdown.DRAIN_S
        for thread in threads:
            thread.join(until - clock.monotonic())
        if busy := [thread.name for thread in threads if thread.is_alive()]:
            logger.warning("The sweeper exits while these loops are busy: %s", ", ".join(busy))
        deadlines.run(running.close, until=until)


def _report_skipped_modules() -> None:
    heartbeat.local.skipped_modules = skipped_modules()
    for skipped in heartbeat.local.skipped_modules:
        if not skipped.error:  # a failed import has been logged
            logger.warning("The declarations in %s do not run: %s.", skipped.module, skipped.reason)


def _make_pollers() -> dict[str, Poller | None]:
    """Return the databases that have their own loops. Only PostgreSQL has a poller."""
    return {
        using: Poller(using) if database.is_postgresql(using) else None
        for using in writable_aliases()
        if using not in visits.current().servers
    }


@contextmanager
def _database_jobs(stop: threading.Event, *, has_coordinator: bool) -> Iterator[list[DatabaseJob]]:
    """Yield the work that each database needs."""
    jobs = [relay.job(stop), celery_outbox.job()]
    jobs += [pending_deletions.job(), sweeper.abandoned_commit_job(), inbox_pruning.job()]
    jobs += _task_group_jobs()
    with sweeper.orphan_job() as orphan_job:
        yield [*jobs, orphan_job] if has_coordinator else jobs


def _task_group_jobs() -> list[DatabaseJob]:
    """Return the job for the groups of Django's tasks, if the project has a usable backend."""
    if not task_queues() or not task_backends().usable:
        return []
    from coordination.django_tasks.follow_ups import group_sweeper

    return [group_sweeper.job()]


def _task_jobs(pollers: Mapping[str, Poller | None]) -> list[TaskReconciler | TaskScheduler]:
    """Return the jobs for Django's tasks. A mistake in those must not stop the other loops."""
    if not task_queues():
        return []
    from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
    from coordination.django_tasks.schedule.scheduler import TaskScheduler

    load_declarations()
    for module, error in TASK_MODULES.load_errors():
        logger.error("The periodic tasks of %s do not run.", module, exc_info=error)
    jobs: list[TaskReconciler | TaskScheduler] = []
    backends = task_backends()
    for message in backends.errors:
        logger.error("The sweeper cannot use %s", message)
    try:
        for backend in backends.usable:
            jobs.append(TaskReconciler(backend, pollers.get(backend.database)))
            jobs.append(TaskScheduler(backend))
    except CoordinationError, ImproperlyConfigured:
        logger.exception("The sweeper cannot use the TASKS setting.")
    return jobs


def _make_loops(
    pollers: Mapping[str, Poller | None], jobs: Sequence[DatabaseJob], coordinator: str | None
) -> dict[str, SweepLoop]:
    """Return the loops by name. No database has to wait for a silent one."""
    loops: dict[str, SweepLoop] = {
        "heartbeats": partial(heartbeat.send_heartbeats_until, kind=ProcessKind.SWEEP)
    }
    for using, poller in pollers.items():
        for job in jobs:
            if poller is not None or job.work.table:  # Only PostgreSQL has prepared branches.
                loops[f"{job.name} {using}"] = partial(job.run, using=using, poller=poller)
        if poller is not None:
            loops[f"poller of {using}"] = partial(run_poller, poller)
    if (plan := visits.current()).servers:
        loops["other databases"] = lambda stop: DatabaseVisitor(plan, jobs, stop).run()
    if conf.current().celery_outbox:
        from coordination.celery_outbox.operator import outbox_coverage  # which imports Celery

        loops["Celery's broker"] = celery_outbox.watch_broker
        loops["Celery's coverage"] = outbox_coverage.report_start
    if sweeper_presence.is_needed():
        loops["presence"] = sweeper_presence.report_until
    for task_job in _task_jobs(pollers):
        loops[task_job.name] = task_job.run
    if coordinator is None:
        return loops
    for using in rollups.aliases():  # Only the dashboard reads them, and it needs PostgreSQL.
        loops[f"Celery's rollups in {using}"] = partial(rollups.run, using=using)
    poller = pollers.get(coordinator)
    return loops | {
        "transactions": partial(sweeper.run, poller=poller),
        "continuations": partial(ContinuationScheduler().run, poller=poller),
        "bulk queue operations": partial(runner.run, poller=poller),
        "retention": retention_loop.run,
    }
