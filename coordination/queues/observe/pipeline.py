"""Builds the queue jobs that `manage.py concord observe` runs, from the project's settings.

The jobs import queue events from the stores, save queue statistics, check the queues' invariants
and delete old events.
"""

from __future__ import annotations

from coordination import conf
from coordination.observing.committer import EventCommitter
from coordination.observing.pipeline import LoopRole, ObserverLoop, ObserverPipeline
from coordination.observing.work_share import WorkShare
from coordination.queues.observe.auditor import QueueAuditor
from coordination.queues.observe.importer import QueueImporter
from coordination.queues.observe.pruner import QueuePruner
from coordination.queues.observe.sampler import QueueSampler, aliases
from coordination.queues.observe.writer import QueueProjection
from coordination.queues.stores.backends import counters, event_sources, uncounted, unmonitored


def _make_import_loop(committer: EventCommitter, share: WorkShare) -> ObserverLoop:
    importer = QueueImporter(committer, share, event_sources())
    return ObserverLoop(
        "queue importer", LoopRole.IMPORTER, importer.step, is_behind=importer.is_behind
    )


def make_sampler() -> QueueSampler:
    """Return a sampler that saves the queue statistics of every store that supports queues."""
    return QueueSampler(_using(), aliases())


def make_auditor() -> QueueAuditor:
    """Return an auditor that checks the queue invariants on all configured stores."""
    return QueueAuditor(
        _using(),
        counters=counters(),
        imported=[source.alias for source in event_sources()],
        uncounted=uncounted(),
        unmonitored=unmonitored(),
    )


def make_pruner() -> QueuePruner:
    """Return a pruner that deletes old queue events."""
    return QueuePruner(_using())


def _using() -> str:
    return conf.current().transactions.using


def _make_loops(using: str) -> list[ObserverLoop]:
    return [
        ObserverLoop("queue sampler", LoopRole.SAMPLER, make_sampler().step),
        ObserverLoop("queue auditor", LoopRole.AUDITOR, make_auditor().step),
        ObserverLoop("queue pruner", LoopRole.PRUNER, make_pruner().step),
    ]


PIPELINE = ObserverPipeline(
    make_projection=QueueProjection, make_loops=_make_loops, make_import_loop=_make_import_loop
)
