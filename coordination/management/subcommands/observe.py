"""Keep the dashboard's data up to date and audit the guarantees, until stopped."""

from __future__ import annotations

import argparse
import logging
import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from coordination import conf, registry
from coordination.caches.observe import pipeline as caches
from coordination.connections.django_db import database
from coordination.counters.observe import pipeline as counters
from coordination.history import sampler as history
from coordination.locks.observe import pipeline as locks
from coordination.management.incident_threads import make_incident_threads
from coordination.observing.event_log import EventLog
from coordination.observing.feed import Feed
from coordination.observing.observer import Observer
from coordination.observing.pipeline import LoopRole, ObserverLoop
from coordination.observing.polling_loop import drain
from coordination.observing.projections import Projection
from coordination.observing.rebuild import rebuild
from coordination.queues.observe import pipeline as queues
from coordination.runtime.shutdown import stop_on_signal
from coordination.transactions.observe import pipeline as transactions
from coordination.workers.heartbeat import send_heartbeats_until
from coordination.workers.types import ProcessKind

logger = logging.getLogger(__name__)

PIPELINES = (
    transactions.PIPELINE,
    locks.PIPELINE,
    counters.PIPELINE,
    queues.PIPELINE,
    caches.PIPELINE,
)
PRUNE_EVERY_S = 600.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord observe`."""
    parser.add_argument(
        "--rebuild", action="store_true", help="rebuild all read models from the events, then exit"
    )
    parser.add_argument(
        "--once", action="store_true", help="process and audit the pending events, then exit"
    )


def handle(options: Mapping[str, Any]) -> None:
    """Run until SIGINT or SIGTERM. The loops survive store outages."""
    database.require_postgresql(_using())
    if options["rebuild"]:
        applied = rebuild(EventLog(_using()), _projections())
        sys.stdout.write(f"rebuilt the read models from {applied} events\n")
    elif options["once"]:
        _run_once()
    else:
        _run_until_stopped()


def make_observer() -> Observer:
    """Build the `Observer` that updates the dashboard's tables from this project's events.

    The observer also publishes a live event feed through the Redis store that the transaction
    setting MAILBOX names or defaults to. Without such a store, there is no live feed.
    """
    settings = conf.current()
    mailbox = settings.transactions.mailbox
    feed = None if mailbox is None else Feed(registry.redis_store(mailbox), settings.node)
    return Observer(EventLog(_using()), _projections(), feed)


def _make_loops() -> list[ObserverLoop]:
    loops = [loop for pipeline in PIPELINES for loop in pipeline.make_loops(_using())]
    # The first loop, the transaction auditor, also prunes the read models of every primitive. That
    # saves a thread and a database connection.
    loops[0] = replace(loops[0], periodic=_prune_projections, periodic_every_s=PRUNE_EVERY_S)
    loops += history.make_loops(_using())
    observer = make_observer()
    return [*loops, ObserverLoop("observer", LoopRole.OBSERVER, observer.step, observer.maintain)]


def _run_once() -> None:
    """Implement `--once`: import and apply all pending events, poll the stores, then run the
    audits.
    """
    loops = _make_loops()
    steps = {role: [loop.step for loop in loops if loop.role is role] for role in LoopRole}
    while sum(map(drain, steps[LoopRole.IMPORTER] + steps[LoopRole.OBSERVER])):
        pass
    for sample in steps[LoopRole.SAMPLER]:
        sample()
    for audit in steps[LoopRole.AUDITOR]:
        drain(audit)


def _run_until_stopped() -> None:
    with stop_on_signal() as stop:
        threads = [loop.make_thread(stop) for loop in _make_loops()]
        threads += make_incident_threads(_using(), stop)
        for thread in threads:
            thread.start()
        logger.info("observing and auditing node %s", conf.current().node)
        send_heartbeats_until(stop, ProcessKind.OBSERVE)
        for thread in threads:
            thread.join()


def _prune_projections() -> None:
    for projection in _projections():
        database.run(_using(), *projection.prune())


def _projections() -> list[Projection]:
    return [pipeline.make_projection() for pipeline in PIPELINES]


def _using() -> str:
    return conf.current().transactions.using
