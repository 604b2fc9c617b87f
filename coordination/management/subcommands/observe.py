"""Keep the dashboard live and audit what happens, until stopped."""

from __future__ import annotations

import argparse
import logging
import sys
import threading
from collections.abc import Callable, Mapping
from threading import Event as Flag
from typing import Any

from coordination import conf, registry
from coordination.caches import watching as caches
from coordination.caches.recording import CacheProjection
from coordination.connections import database
from coordination.counters import watching as counters
from coordination.counters.recording import CounterProjection
from coordination.locks import watching as locks
from coordination.locks.looking import Lookout
from coordination.locks.recording import LockProjection
from coordination.observing.audits import PERIOD_S
from coordination.observing.feed import Feed
from coordination.observing.journal import Journal
from coordination.observing.loop import Pace, drain, run
from coordination.observing.observer import Observer
from coordination.observing.projections import Projection
from coordination.observing.rebuild import rebuild
from coordination.queues import watching as queues
from coordination.queues.recording import QueueProjection
from coordination.stopping import told_to_stop
from coordination.transactions.auditor import Auditor
from coordination.transactions.recording import TransactionProjection
from coordination.workers.presence import tell_until
from coordination.workers.types import Kind

logger = logging.getLogger(__name__)

OBSERVER_PACE = Pace(busy_s=0.04, idle_s=0.15)
IMPORTER_PACE = Pace(busy_s=0.01, idle_s=0.15)
AUDITOR_PACE = Pace(busy_s=0.05, idle_s=PERIOD_S)
PRUNER_PACE = Pace(busy_s=0.2, idle_s=300.0)
SAMPLER_PACE = Pace(busy_s=0.5, idle_s=0.5)
PRUNE_EVERY_S = 600.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Options of `manage.py concord observe`."""
    parser.add_argument(
        "--rebuild", action="store_true", help="drop all records, fold them again, and end"
    )
    parser.add_argument(
        "--once", action="store_true", help="observe and audit what there is now, and end"
    )


def handle(options: Mapping[str, Any]) -> None:
    """Run until SIGINT or SIGTERM, through any outage of a store."""
    database.require_postgresql(conf.current().transactions.using)
    if options["rebuild"]:
        folded = rebuild(journal(), projections())
        sys.stdout.write(f"folded {folded} events\n")
    elif options["once"]:
        observe_all()
    else:
        _run_for_ever()


def journal() -> Journal:
    """The journal of this project's events."""
    return Journal(conf.current().transactions.using)


def projections() -> list[Projection]:
    """Every projection of this project."""
    return [
        TransactionProjection(),
        LockProjection(),
        CounterProjection(),
        QueueProjection(),
        CacheProjection(),
    ]


def feed() -> Feed | None:
    """The feed of this node; None without a Redis store to carry it."""
    settings = conf.current()
    mailbox = settings.transactions.mailbox
    return None if mailbox is None else Feed(registry.redis_store(mailbox), settings.node)


def make_observer() -> Observer:
    """An observer of this project's events."""
    return Observer(journal(), projections(), feed())


def make_auditor() -> Auditor:
    """An auditor of this project's transactions."""
    settings = conf.current()
    return Auditor(settings.transactions.using, node=settings.node)


def observe_all() -> None:
    """Import, observe and audit until nothing is left that can be done now."""
    importers = (locks.make_importer(), counters.make_importer(), queues.make_importer())
    copies = (*(each.step for each in importers), make_observer().step)
    while sum(map(drain, copies)):
        pass
    queues.make_sampler().step()
    auditor = make_auditor()
    while auditor.step():
        pass
    drain(locks.make_auditor().step)
    drain(counters.make_auditor().step)
    drain(queues.make_auditor().step)
    drain(caches.make_auditor().step)


def _run_for_ever() -> None:
    with told_to_stop() as stop:
        loops = _loops(stop)
        for loop in loops:
            loop.start()
        logger.info("observing and auditing node %s", conf.current().node)
        tell_until(stop, Kind.OBSERVE)
        for loop in loops:
            loop.join()


def _loops(stop: Flag) -> list[threading.Thread]:
    importer, observer, auditor = locks.make_importer(), make_observer(), make_auditor()
    lookout = Lookout(conf.current().transactions.using, importer)

    def loop(
        name: str,
        step: Callable[[], int],
        pace: Pace,
        stand_by: Callable[[], object] | None = None,
        stand_by_every_s: float = 1.0,
    ) -> threading.Thread:
        more = {"stand_by": stand_by, "stand_by_every_s": stand_by_every_s}
        return threading.Thread(
            target=run, args=(name, step), kwargs={"pace": pace, "stop": stop, **more}, name=name
        )

    return [
        loop("importer", importer.step, IMPORTER_PACE, lookout.look),
        loop("observer", observer.step, OBSERVER_PACE, observer.stand_by),
        loop("auditor", auditor.step, AUDITOR_PACE, _prune, PRUNE_EVERY_S),
        loop("lock auditor", locks.make_auditor().step, AUDITOR_PACE),
        loop("pruner", locks.make_pruner().step, PRUNER_PACE),
        loop("counter importer", counters.make_importer().step, IMPORTER_PACE),
        loop("counter auditor", counters.make_auditor().step, AUDITOR_PACE),
        loop("counter pruner", counters.make_pruner().step, PRUNER_PACE),
        loop("queue importer", queues.make_importer().step, IMPORTER_PACE),
        loop("queue sampler", queues.make_sampler().step, SAMPLER_PACE),
        loop("queue auditor", queues.make_auditor().step, AUDITOR_PACE),
        loop("queue pruner", queues.make_pruner().step, PRUNER_PACE),
        loop("cache auditor", caches.make_auditor().step, AUDITOR_PACE),
    ]


def _prune() -> None:
    for projection in projections():
        database.run(conf.current().transactions.using, *projection.prune())
