"""Builds the queue jobs that `manage.py concord observe` runs, from the project's settings.

The jobs import queue events from the stores, save queue statistics, check the queues' invariants
and delete old events.
"""

from __future__ import annotations

from coordination import conf
from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.guarantee_checks.queries import backlog_sql
from coordination.base.observer.idle.rest import events_of
from coordination.base.observer.pipeline import (
    LoopRole,
    ObserverLoop,
    ObserverPipeline,
    packing_loops,
)
from coordination.base.observer.storage.record_packer import RecordPacker
from coordination.base.observer.work_share import WorkShare
from coordination.queues.observe.auditor import QueueAuditor
from coordination.queues.observe.importer import QueueImporter
from coordination.queues.observe.pruner import QueuePruner
from coordination.queues.observe.records import MessageRecord
from coordination.queues.observe.sampler import QueueSampler, aliases
from coordination.queues.observe.writer import QueueProjection
from coordination.queues.stores.backends import counters, depth_readers, event_sources, unmonitored

_DECLARED = "(SELECT max(id) FROM concord_queue)"
# Shows the activity in stores whose events the observer does not get.
_SAMPLED = "(SELECT ROW(count(*), sum(ready), sum(published)) FROM concord_queue_record)"


def _make_import_loop(committer: EventCommitter, share: WorkShare) -> ObserverLoop:
    return QueueImporter(committer, share, event_sources()).make_loop()


def make_sampler() -> QueueSampler:
    """Return a sampler that saves the queue statistics of every store that supports queues."""
    return QueueSampler(_using(), aliases(), without_events=_without_events())


def make_auditor() -> QueueAuditor:
    """Return an auditor that checks the queue invariants on all configured stores."""
    return QueueAuditor(
        _using(),
        counters=[*counters(), *depth_readers()],
        imported=[source.alias for source in event_sources()],
        unmonitored=unmonitored(),
    )


def make_pruner() -> QueuePruner:
    """Return a pruner that deletes old queue events."""
    return QueuePruner(_using())


def _without_events() -> list[str]:
    return [*unmonitored(), *(reader.alias for reader in depth_readers())]


def _using() -> str:
    return conf.current().transactions.using


def _make_loops(using: str) -> list[ObserverLoop]:
    sampler, auditor, events = make_sampler(), make_auditor(), events_of("message", "queue")
    other_changes = _SAMPLED if _without_events() else _DECLARED
    history_s = conf.current().history_days * 86_400
    packer = RecordPacker(using, MessageRecord.packing, retention_s=history_s)
    return [
        ObserverLoop(
            "queue sampler",
            LoopRole.SAMPLER,
            sampler.step,
            rest=sampler.rest,
            wakes_on=(events, _DECLARED),
        ),
        ObserverLoop(
            "queue auditor",
            LoopRole.AUDITOR,
            auditor.step,
            rest=auditor.rest,
            wakes_on=(events, other_changes, backlog_sql("queue")),
        ),
        ObserverLoop("queue pruner", LoopRole.PRUNER, make_pruner().step),
        *packing_loops("message", packer),
    ]


PIPELINE = ObserverPipeline(
    make_projection=QueueProjection, make_loops=_make_loops, make_import_loop=_make_import_loop
)
