"""Imports every primitive's ModelAdmin, so that Django's admin discovers them."""

from coordination.base.admin.audit_admin import AuditEntryAdmin
from coordination.base.admin.failure_admin import FailureAdmin
from coordination.caches.admin import CacheRecordAdmin
from coordination.celery_outbox.operator.admin import CeleryTaskAdmin
from coordination.counters.admin import CounterRecordAdmin
from coordination.django_tasks.operator.admin import TaskAdmin
from coordination.django_tasks.operator.message_admin import TaskMessageAdmin
from coordination.django_tasks.operator.schedule_admin import ScheduleAdmin
from coordination.locks.admin import LockGrantAdmin, LockRecordAdmin
from coordination.queues.admin import MessageRecordAdmin, QueueRecordAdmin, QueueSweepAdmin
from coordination.transactions.admin import BranchAdmin, TransactionAdmin

__all__ = [
    "AuditEntryAdmin",
    "BranchAdmin",
    "CacheRecordAdmin",
    "CeleryTaskAdmin",
    "CounterRecordAdmin",
    "FailureAdmin",
    "LockGrantAdmin",
    "LockRecordAdmin",
    "MessageRecordAdmin",
    "QueueRecordAdmin",
    "QueueSweepAdmin",
    "ScheduleAdmin",
    "TaskAdmin",
    "TaskMessageAdmin",
    "TransactionAdmin",
]
