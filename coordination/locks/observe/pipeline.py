"""The lock jobs that `manage.py concord observe` runs.

`LockProjection` updates the `LockRecord` rows from lock events. The loops import those events
from the stores, audit them for violations of mutual exclusion, make up for lost ones, and delete
old ones.
"""

from __future__ import annotations

from coordination.locks.observe.auditor import LockAuditor
from coordination.locks.observe.importer import LockImporter
from coordination.locks.observe.postgresql_resync import PostgresLockResync
from coordination.locks.observe.pruner import LockPruner
from coordination.locks.observe.reconciler import LockReconciler
from coordination.locks.observe.writer import LockProjection
from coordination.locks.stores.backends import event_sources
from coordination.observing.committer import EventCommitter
from coordination.observing.pipeline import LoopRole, ObserverLoop, ObserverPipeline
from coordination.observing.work_share import WorkShare


def _make_import_loop(committer: EventCommitter, share: WorkShare) -> ObserverLoop:
    importer = LockImporter(committer, share, event_sources())
    reconcile = LockReconciler(committer.event_log.using, importer).reconcile
    return ObserverLoop(
        "lock importer", LoopRole.IMPORTER, importer.step, reconcile, importer.is_behind
    )


def _make_loops(using: str) -> list[ObserverLoop]:
    auditor = LockAuditor(using, stores=[source.alias for source in event_sources()])
    return [
        ObserverLoop("lock auditor", LoopRole.AUDITOR, auditor.step),
        ObserverLoop("lock resync", LoopRole.AUDITOR, PostgresLockResync(using).step),
        ObserverLoop("lock pruner", LoopRole.PRUNER, LockPruner(using).step),
    ]


PIPELINE = ObserverPipeline(
    make_projection=LockProjection, make_loops=_make_loops, make_import_loop=_make_import_loop
)
