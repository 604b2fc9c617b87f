"""Keep the dashboard's data up to date and audit the guarantees, until stopped."""

from __future__ import annotations

import argparse
import gc
import logging
from collections.abc import Mapping
from functools import partial
from typing import Any

from coordination import conf, registry
from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.feed import Feed
from coordination.base.observer.idle.rest import ANY_EVENT, Rest
from coordination.base.observer.losses.monitor import ContinuityMonitor
from coordination.base.observer.observer import WAKES_ON, Observer
from coordination.base.observer.pipeline import LoopRole, ObserverLoop, share_loops
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import JobSequence, drain
from coordination.base.observer.projections import Projection
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.storage.compaction import HistoryCompactor
from coordination.base.observer.work_share import WorkShare
from coordination.caches.observe import pipeline as caches
from coordination.connections import visits
from coordination.connections.backend_settings import cache_aliases
from coordination.connections.django_db import database
from coordination.counters.observe import pipeline as counters
from coordination.health.charts import sampler as history
from coordination.kernel.settings.values import REDIS
from coordination.locks.observe import pipeline as locks
from coordination.management.incident_threads import make_incident_threads
from coordination.management.marked_stores import marked_stores
from coordination.management.observer_standby import make_observer_thread, require_readable_format
from coordination.management.output import add_json_argument, refuse_json, write_report
from coordination.queues.observe import pipeline as queues
from coordination.runtime.shutdown import stop_on_signal
from coordination.transactions.deciding import importing
from coordination.transactions.observe import pipeline as transactions
from coordination.workers.heartbeats.neighbours import announce_until
from coordination.workers.heartbeats.sender import send_heartbeats_until
from coordination.workers.heartbeats.types import ProcessKind
from coordination.workers.supervisor import visit_plans

logger = logging.getLogger(__name__)

PIPELINES = (
    transactions.PIPELINE,
    locks.PIPELINE,
    counters.PIPELINE,
    queues.PIPELINE,
    caches.PIPELINE,
)
PRUNE_AGAIN_ROWS = 1_000
GC_ALLOCATIONS = 200_000
"""The allocations between garbage collections. A batch makes many objects, but no cycles."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord observe`."""
    parser.add_argument(
        "--rebuild", action="store_true", help="rebuild all read models from the events, then exit"
    )
    parser.add_argument(
        "--once", action="store_true", help="process and audit the pending events, then exit"
    )
    add_json_argument(parser, only_with="--rebuild")


def handle(options: Mapping[str, Any]) -> None:
    """Run the observer until SIGINT or SIGTERM, retrying through store outages.

    With `--once` or `--rebuild`, do that work and return instead.
    """
    if not options["rebuild"]:
        refuse_json(options, only_with="--rebuild")
    database.require_postgresql(_using())
    if options["rebuild"] or options["once"]:
        require_readable_format(_using())
    if options["rebuild"]:
        applied = rebuild(EventLog(_using()), _projections())
        write_report(options, {"events": applied}, _rebuild_lines)
    elif options["once"]:
        _run_once()
    else:
        _run_until_stopped()


def _rebuild_lines(report: Mapping[str, int]) -> list[str]:
    return [f"rebuilt the read models from {report['events']} events"]


def make_committer() -> EventCommitter:
    """Build the `EventCommitter` that updates the dashboard's tables from this project's events.

    It also publishes a live event feed through the Redis store that the transaction setting MAILBOX
    names or defaults to. Without such a store, there is no live feed.
    """
    settings = conf.current()
    mailbox = settings.transactions.mailbox
    feed = None if mailbox is None else Feed(registry.redis_store(mailbox), settings.node)
    return EventCommitter(EventLog(_using()), _projections(), feed)


def _make_loops(share: WorkShare, poller: Poller | None = None) -> list[ObserverLoop]:
    using, committer = _using(), make_committer()
    observer = Observer(committer, share)

    def maintain() -> None:
        share.refresh()
        observer.maintain()

    is_assigned = partial(share.has_job, "continuity")
    continuity = ContinuityMonitor(using, marked_stores(), is_assigned, poller)
    return [
        ObserverLoop("continuity monitor", LoopRole.AUDITOR, continuity.step),
        *(each.make_import_loop(committer, share) for each in PIPELINES if each.make_import_loop),
        *_make_trimming_loops(using),
        *share_loops(partial(_make_jobs, using), share),
        ObserverLoop(
            "observer",
            LoopRole.OBSERVER,
            observer.step,
            maintain,
            observer.is_behind,
            observer.rest,
            WAKES_ON,
        ),
    ]


def _make_trimming_loops(using: str) -> list[ObserverLoop]:
    aliases = [alias for alias, store in conf.current().stores.items() if store.backend == REDIS]
    if not aliases:
        return []
    from coordination.management.trimmed_streams import make_trimmer  # loads the Redis client

    return [make_trimmer(using, aliases).make_loop()]


def _make_jobs(using: str) -> list[ObserverLoop]:
    """Return the background loops that run in only one observer process, even if several exist."""
    used = [each for each in PIPELINES if each is not caches.PIPELINE or cache_aliases()]
    jobs = [loop for pipeline in used for loop in pipeline.make_loops(using)]
    # The pruners run rarely, so they share a thread and a database connection.
    optimistic = HistoryCompactor(using, "optimistic", audit_cursor=FEED_CURSOR)
    pruner = JobSequence(
        *(loop.step for loop in jobs if loop.role is LoopRole.PRUNER),
        optimistic.prune,
        optimistic.pack,
        *(partial(_prune_projection, projection) for projection in _projections()),
    )
    packer = JobSequence(*(loop.step for loop in jobs if loop.role is LoopRole.PACKER))
    return [
        *(loop for loop in jobs if loop.role not in (LoopRole.PACKER, LoopRole.PRUNER)),
        *history.make_loops(using),
        ObserverLoop("packer", LoopRole.PACKER, packer.step, rest=Rest, wakes_on=(ANY_EVENT,)),
        ObserverLoop("pruner", LoopRole.PRUNER, pruner.step),
    ]


def _run_once() -> None:
    """Implement `--once`: import and apply all pending events, poll the stores, then run the
    audits.
    """
    loops = _make_loops(WorkShare(_using()))
    steps = {role: [loop.step for loop in loops if loop.role is role] for role in LoopRole}
    importing.import_all()
    while sum(map(drain, steps[LoopRole.IMPORTER] + steps[LoopRole.OBSERVER])):
        pass
    for sample in steps[LoopRole.SAMPLER]:
        sample()
    for audit in steps[LoopRole.AUDITOR]:
        drain(audit)


def _run_until_stopped() -> None:
    gc.set_threshold(GC_ALLOCATIONS)
    with stop_on_signal() as stop, visits.following(visit_plans.of_observer()):
        threads = [make_observer_thread(_using(), _make_loops, stop)]
        threads += make_incident_threads(_using(), stop)
        for thread in threads:
            thread.start()
        logger.info("observing and auditing node %s", conf.current().node)
        announce_until(stop, conf.current().stores)
        send_heartbeats_until(stop, ProcessKind.OBSERVE)
        for thread in threads:
            thread.join()


def _prune_projection(projection: Projection) -> int:
    """Delete a batch of old rows from the dashboard's tables, and return their number.

    Return 0 if fewer than `PRUNE_AGAIN_ROWS` were deleted, so that the caller stops for now.
    """
    results = database.run(_using(), *projection.prune())
    deleted = sum(int(each.status.split()[1]) for each in results if "DELETE" in each.status)
    return deleted if deleted >= PRUNE_AGAIN_ROWS else 0


def _projections() -> list[Projection]:
    return [pipeline.make_projection() for pipeline in PIPELINES]


def _using() -> str:
    return conf.current().transactions.using
