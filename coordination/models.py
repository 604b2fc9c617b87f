"""Imports every primitive's models, so that Django discovers them."""

from typing import TYPE_CHECKING

from coordination.alerts.tables import AlertDelivery
from coordination.base.celery_api.tables import HandledCall, RejectedCall
from coordination.base.observer.format_table import StorageFormat
from coordination.base.observer.losses.tables import LossReport, StoreMark
from coordination.base.observer.records import Total, Verdict, Violation
from coordination.base.observer.tables import Cursor, Event, EventBatchTable, EventRowTable
from coordination.caches.observe.records import CacheBucket, CacheRecord
from coordination.caches.stores.tables import CacheDeadLetter, CacheRemoval, CacheWatermark
from coordination.celery_outbox.tables import (
    CeleryBroker,
    CeleryMessage,
    CeleryPurge,
    CeleryRollup,
    CeleryWorker,
)
from coordination.consensus.stores.tables import AcceptorCell, ConsensusSeat, RegisterRow
from coordination.counters.observe.records import CounterRecord, CounterWatch
from coordination.counters.stores.tables import (
    CounterAnswer,
    CounterEvent,
    CounterHold,
    CounterRow,
    CounterTombstone,
)
from coordination.django_tasks.follow_ups.tables import TaskGroup, TaskPart
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskKey, TaskRow
from coordination.health.charts.records import HistoryBucket
from coordination.health.records import Incident
from coordination.kernel.exports import lazy_exports
from coordination.locks.continuations.tables import Continuation
from coordination.locks.observe.records import (
    LockDeadlock,
    LockGrant,
    LockRecord,
    LockRefusal,
    LockWatch,
)
from coordination.locks.stores.tables import LockAnswer, LockClaim, LockFloor, LockRow
from coordination.queues.bulk.tables import QueueSweep
from coordination.queues.inbox.tables import InboxRecord
from coordination.queues.observe.records import (
    MessageRecord,
    QueueBucket,
    QueueRecord,
    QueueWatch,
    WatchedMessage,
)
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.tables import (
    QueueAnswer,
    QueueDedup,
    QueueEvent,
    QueueHold,
    QueueMessage,
    QueueRow,
    QueueTally,
    QueueWaiter,
)
from coordination.security.audit.tables import AuditEntry, AuditHead
from coordination.security.tables import Failure
from coordination.transactions.endings.records import CommitCount
from coordination.transactions.observe.records import RollUp, TransactionRecord
from coordination.transactions.stores.tables import (
    Barrier,
    Branch,
    CommitRecord,
    Transaction,
    Witness,
)
from coordination.versions.stores.tables import OptimisticValue
from coordination.workers.beat_reports.tables import CeleryBeat

if TYPE_CHECKING:
    from coordination.fencing.model import FencedModel
    from coordination.fencing.tokens import UNFENCED
    from coordination.versions.model import VersionedModel
else:
    # The abstract models need their engines, which only a project that subclasses them should load.
    __getattr__ = lazy_exports(
        "coordination",
        {
            "FencedModel": "fencing.model",
            "UNFENCED": "fencing.tokens",
            "VersionedModel": "versions.model",
        },
        exporter=__name__,
    )

__all__ = [
    "UNFENCED",
    "AcceptorCell",
    "AlertDelivery",
    "AuditEntry",
    "AuditHead",
    "Barrier",
    "Branch",
    "CacheBucket",
    "CacheDeadLetter",
    "CacheRecord",
    "CacheRemoval",
    "CacheWatermark",
    "CeleryBeat",
    "CeleryBroker",
    "CeleryMessage",
    "CeleryPurge",
    "CeleryRollup",
    "CeleryWorker",
    "CommitCount",
    "CommitRecord",
    "ConsensusSeat",
    "Continuation",
    "CounterAnswer",
    "CounterEvent",
    "CounterHold",
    "CounterRecord",
    "CounterRow",
    "CounterTombstone",
    "CounterWatch",
    "Cursor",
    "Event",
    "EventBatchTable",
    "EventRowTable",
    "Failure",
    "FencedModel",
    "HandledCall",
    "HistoryBucket",
    "InboxRecord",
    "Incident",
    "LockAnswer",
    "LockClaim",
    "LockDeadlock",
    "LockFloor",
    "LockGrant",
    "LockRecord",
    "LockRefusal",
    "LockRow",
    "LockWatch",
    "LossReport",
    "MessageRecord",
    "OptimisticValue",
    "OutboxMessage",
    "QueueAnswer",
    "QueueBucket",
    "QueueDedup",
    "QueueEvent",
    "QueueHold",
    "QueueMessage",
    "QueueRecord",
    "QueueRow",
    "QueueSweep",
    "QueueTally",
    "QueueWaiter",
    "QueueWatch",
    "RegisterRow",
    "RejectedCall",
    "RollUp",
    "ScheduleRow",
    "StorageFormat",
    "StoreMark",
    "TaskGroup",
    "TaskKey",
    "TaskPart",
    "TaskRow",
    "Total",
    "Transaction",
    "TransactionRecord",
    "Verdict",
    "VersionedModel",
    "Violation",
    "WatchedMessage",
    "Witness",
]
