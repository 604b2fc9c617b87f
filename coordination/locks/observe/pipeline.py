"""The lock jobs that `manage.py concord observe` runs.

`LockProjection` updates the `LockRecord` rows from lock events. The loops import those events
from the stores, audit them for violations of mutual exclusion, make up for lost ones, and delete
old ones.
"""

from __future__ import annotations

from dataclasses import replace

from coordination import conf
from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.idle.rest import while_true
from coordination.base.observer.pipeline import (
    LoopRole,
    ObserverLoop,
    ObserverPipeline,
    packing_loops,
)
from coordination.base.observer.storage.record_packer import RecordPacker
from coordination.base.observer.work_share import WorkShare
from coordination.locks.observe.auditor import LockAuditor
from coordination.locks.observe.importer import LockImporter
from coordination.locks.observe.postgresql_resync import PostgresLockResync
from coordination.locks.observe.pruner import LockPruner
from coordination.locks.observe.reconciler import HAS_WORK, LockReconciler
from coordination.locks.observe.records import LockGrant, LockRecord
from coordination.locks.observe.store_comparison import LockComparer
from coordination.locks.observe.writer import LockProjection
from coordination.locks.stores.backends import event_sources


def _make_import_loop(committer: EventCommitter, share: WorkShare) -> ObserverLoop:
    importer = LockImporter(committer, share, event_sources())
    reconcile = LockReconciler(committer.event_log.using, importer).reconcile
    return replace(importer.make_loop(), periodic=reconcile, wakes_on=(while_true(HAS_WORK),))


def _make_loops(using: str) -> list[ObserverLoop]:
    sources = event_sources()
    aliases = [source.alias for source in sources]
    auditor = LockAuditor(using, stores=aliases, comparer=LockComparer(using, sources))
    resync = PostgresLockResync(using)
    history_s = conf.current().history_days * 86_400
    records = RecordPacker(using, LockRecord.packing, retention_s=history_s)
    return [
        auditor.make_loop(),
        ObserverLoop("lock resync", LoopRole.AUDITOR, resync.step, rest=resync.rest),
        ObserverLoop("lock pruner", LoopRole.PRUNER, LockPruner(using).step),
        ObserverLoop("lock record packer", LoopRole.PRUNER, records.pack_all),
        *packing_loops("grant", RecordPacker(using, LockGrant.packing, retention_s=history_s)),
    ]


PIPELINE = ObserverPipeline(
    make_projection=LockProjection, make_loops=_make_loops, make_import_loop=_make_import_loop
)
