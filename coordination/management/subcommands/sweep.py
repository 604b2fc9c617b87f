"""Recover interrupted transactions, relay outboxes and run other cleanup, until stopped."""

import logging
import threading
from argparse import ArgumentParser
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any

from django.db import connections

from coordination import conf
from coordination.caches.client import pending_deletions
from coordination.connections.django_db import database
from coordination.locks.continuations.scheduler import ContinuationScheduler
from coordination.management.incident_threads import make_incident_threads
from coordination.queues.bulk import runner
from coordination.queues.outbox import relay
from coordination.runtime import clock, deadlines, shutdown
from coordination.transactions.recovery import orphans, retention_loop, sweeper
from coordination.workers import local_workers
from coordination.workers.heartbeat import send_heartbeats_until
from coordination.workers.types import ProcessKind

logger = logging.getLogger(__name__)

RESTART_DELAY_S = 1.0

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
    if options["once"]:
        if is_coordinator:
            with local_workers.unless_broker(finish_queued=True):
                sweeper.sweep_once()
            orphans.sweep()
        relay.relay_all()
        pending_deletions.sweep_all()
        if is_coordinator:
            runner.advance_all()
            retention_loop.run_once()
        return
    loops: dict[str, SweepLoop] = {
        "outboxes": relay.run,
        "cache invalidations": pending_deletions.run,
    }
    if is_coordinator:
        loops |= {
            "transactions": sweeper.run,
            "continuations": ContinuationScheduler().run,
            "bulk queue operations": runner.run,
            "retention": retention_loop.run,
        }
    loops["heartbeats"] = partial(send_heartbeats_until, kind=ProcessKind.SWEEP)
    with shutdown.stop_on_signal() as stop, ExitStack() as running:
        running.enter_context(local_workers.unless_broker(finish_queued=False))
        threads = [
            threading.Thread(target=_run_with_restarts, args=(name, run, stop), name=name)
            for name, run in loops.items()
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


def _run_with_restarts(name: str, run: SweepLoop, stop: threading.Event) -> None:
    """Run a loop until `stop` is set, and restart it after an unexpected exception."""
    while not stop.is_set():
        try:
            run(stop)
        except Exception:
            logger.exception("The sweeper's %s loop failed and will be restarted", name)
            stop.wait(RESTART_DELAY_S)
        finally:
            connections.close_all()
