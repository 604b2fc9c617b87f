"""What `manage.py concord observe` runs for transactions.

The projection builds the dashboard's records from events, and the auditor loop checks atomicity.
"""

from functools import partial

from coordination import conf
from coordination.base.observer.pipeline import (
    LoopRole,
    ObserverLoop,
    ObserverPipeline,
    packing_loops,
)
from coordination.base.observer.storage.record_packer import RecordPacker
from coordination.transactions.observe import commit_importer
from coordination.transactions.observe.auditor import WAKES_ON, AtomicityAuditor
from coordination.transactions.observe.event_packer import pack_events
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.observe.writer import TransactionProjection


def _make_loops(using: str) -> list[ObserverLoop]:
    auditor = AtomicityAuditor(using, node=conf.current().node)
    retention_s = conf.current().transactions.retention_ms / 1000
    packer = RecordPacker(using, TransactionRecord.packing, retention_s=retention_s)
    return [
        ObserverLoop(
            "transaction auditor",
            LoopRole.AUDITOR,
            auditor.step,
            rest=auditor.rest,
            wakes_on=(*WAKES_ON, *commit_importer.wakes_on()),
        ),
        ObserverLoop("transaction event packer", LoopRole.PACKER, partial(pack_events, using)),
        *packing_loops("transaction", packer),
    ]


PIPELINE = ObserverPipeline(make_projection=TransactionProjection, make_loops=_make_loops)
