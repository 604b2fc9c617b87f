"""Concord's named permissions, and the one that each action requires."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coordination.security.audit.actions import Action


@dataclass(frozen=True, slots=True)
class NamedPermission:
    """A Django permission of the `coordination` app. Its `str()` is the name for `has_perm()`."""

    codename: str
    model: str
    """The model under which the admin lists the permission."""
    label: str
    actions: tuple[Action, ...] = ()
    is_of_admin_page: bool = False
    """Whether Django's admin checks it, as the view permission of `model`."""

    def __str__(self) -> str:
        return f"coordination.{self.codename}"

    def is_held_by(self, user: Any) -> bool:
        """Return whether `user` has this permission, according to any authentication backend."""
        return bool(user.has_perm(str(self)))


def _admin_page(model: str, subject: str) -> NamedPermission:
    label = f"Can view the admin's pages of {subject}"
    return NamedPermission(f"view_{model}", model, label, is_of_admin_page=True)


VIEW_DASHBOARD: Final = NamedPermission(
    "view_dashboard",
    "transactionrecord",
    "Can view the dashboard, the metrics and Concord's admin pages",
)
VIEW_AUDIT_LOG: Final = NamedPermission(
    "view_audit_log", "auditentry", "Can view and export the audit log"
)
VIEW_OUTSIDE_ADMIN: Final = NamedPermission(
    "view_transactionrecord",
    "transactionrecord",
    "Can view the dashboard with its audit log and the metrics, but no admin page",
)
PERMISSIONS: Final = (
    VIEW_DASHBOARD,
    VIEW_AUDIT_LOG,
    VIEW_OUTSIDE_ADMIN,
    _admin_page("auditentry", "the audit log"),
    _admin_page("branch", "transaction branches"),
    _admin_page("cacherecord", "caches"),
    _admin_page("counterrecord", "counters"),
    _admin_page("lockgrant", "the locks' history"),
    _admin_page("lockrecord", "locks"),
    _admin_page("messagerecord", "messages"),
    _admin_page("queuerecord", "queues"),
    _admin_page("queuesweep", "bulk operations"),
    _admin_page("schedulerow", "schedules"),
    _admin_page("taskrow", "tasks"),
    _admin_page("transaction", "transactions"),
    NamedPermission(
        "revoke_lock",
        "lockrecord",
        "Can ask holders to release a lock",
        actions=(Action.REVOKE_LOCK,),
    ),
    NamedPermission(
        "force_release_lock",
        "lockrecord",
        "Can force-release a lock",
        actions=(Action.FORCE_RELEASE_LOCK,),
    ),
    NamedPermission(
        "adjust_counter",
        "counterrecord",
        "Can adjust a counter",
        actions=(Action.ADJUST_COUNTER,),
    ),
    NamedPermission(
        "reset_counter",
        "counterrecord",
        "Can reset a counter",
        actions=(Action.RESET_COUNTER,),
    ),
    NamedPermission(
        "delete_counter",
        "counterrecord",
        "Can delete a counter from its store",
        actions=(Action.DELETE_COUNTER,),
    ),
    NamedPermission(
        "pause_queue",
        "queuerecord",
        "Can pause and resume a queue",
        actions=(Action.PAUSE_QUEUE, Action.RESUME_QUEUE),
    ),
    NamedPermission(
        "redrive_queue",
        "queuerecord",
        "Can redrive dead letters",
        actions=(Action.REDRIVE_QUEUE, Action.REQUEUE_MESSAGE),
    ),
    NamedPermission(
        "move_message",
        "queuerecord",
        "Can move messages to another queue",
        actions=(Action.MOVE_QUEUE, Action.MOVE_MESSAGE),
    ),
    NamedPermission(
        "purge_queue",
        "queuerecord",
        "Can delete a queue's messages",
        actions=(Action.PURGE_QUEUE, Action.DISCARD_MESSAGE),
    ),
    NamedPermission(
        "control_bulk_operation",
        "queuesweep",
        "Can stop and resume a bulk operation",
        actions=(Action.STOP_BULK, Action.RESUME_BULK),
    ),
    NamedPermission(
        "cancel_task",
        "taskrow",
        "Can cancel tasks and discard Celery tasks",
        actions=(Action.CANCEL_TASK, Action.DISCARD_CELERY_TASK),
    ),
    NamedPermission("stop_task", "taskrow", "Can stop tasks", actions=(Action.STOP_TASK,)),
    NamedPermission(
        "retry_task",
        "taskrow",
        "Can retry tasks, run them now, and send Celery tasks again",
        actions=(Action.RETRY_TASK, Action.RUN_TASK_NOW, Action.RESEND_CELERY_TASK),
    ),
    NamedPermission(
        "run_schedule", "taskrow", "Can run a periodic task now", actions=(Action.RUN_SCHEDULE,)
    ),
    NamedPermission(
        "pause_schedule",
        "taskrow",
        "Can pause and resume a schedule, and dismiss a beat",
        actions=(Action.PAUSE_SCHEDULE, Action.RESUME_SCHEDULE, Action.DISMISS_BEAT),
    ),
    NamedPermission(
        "invalidate_cache",
        "cacherecord",
        "Can invalidate cache keys",
        actions=(Action.INVALIDATE_CACHE,),
    ),
    NamedPermission(
        "flush_cache",
        "cacherecord",
        "Can flush a write-back cache",
        actions=(Action.FLUSH_CACHE,),
    ),
    NamedPermission(
        "migrate_cache_key",
        "cacherecord",
        "Can migrate cache keys and drain nodes",
        actions=(Action.MIGRATE_CACHE_KEY, Action.DRAIN_CACHE_NODE),
    ),
    NamedPermission(
        "retry_transaction",
        "transaction",
        "Can retry transactions",
        actions=(Action.RETRY_TRANSACTION, Action.RETRY_ALL_TRANSACTIONS),
    ),
    NamedPermission(
        "resolve_transaction",
        "transaction",
        "Can commit or abort transactions in doubt",
        actions=(Action.RESOLVE_TRANSACTION, Action.RESOLVE_ORPHAN, Action.MARK_DONE_BY_HAND),
    ),
    NamedPermission(
        "acknowledge_violation",
        "violation",
        "Can acknowledge violations and losses",
        actions=(
            Action.ACKNOWLEDGE_TRANSACTION,
            Action.ACKNOWLEDGE_VIOLATION,
            Action.ACKNOWLEDGE_LOSS,
        ),
    ),
    NamedPermission(
        "administer_store",
        "transactionrecord",
        "Can move locks and change acceptors",
        actions=(
            Action.MOVE_LOCKS,
            Action.BOOTSTRAP_ACCEPTORS,
            Action.RETIRE_ACCEPTOR,
            Action.ADMIT_ACCEPTOR,
            Action.FORGET_REGISTERS,
        ),
    ),
    NamedPermission(
        "view_payload",
        "transactionrecord",
        "Can reveal masked values in payloads",
        actions=(Action.VIEW_PAYLOAD,),
    ),
)
ACTION_PERMISSIONS: Final[Mapping[Action, NamedPermission]] = {
    action: permission for permission in PERMISSIONS for action in permission.actions
}


def may_view(user: Any, permission: NamedPermission) -> bool:
    """Return whether `user` may view what `permission` covers, on a page outside the admin."""
    return permission.is_held_by(user) or VIEW_OUTSIDE_ADMIN.is_held_by(user)


def has_permission(user: Any, action: Action) -> bool:
    """Return whether `user` holds the permission that `action` requires."""
    return ACTION_PERMISSIONS[action].is_held_by(user)
