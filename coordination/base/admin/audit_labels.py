"""The labels of the audit log's actions, results and entry points."""

from __future__ import annotations

from typing import Final

from django.utils.translation import gettext_lazy as _

from coordination.security.audit.actions import FINISH_BULK, Action
from coordination.security.audit.tables import EntryStatus
from coordination.translatable import Text

ACTION_LABELS: Final[dict[str, Text]] = {
    Action.FORCE_RELEASE_LOCK: _("Force release"),
    Action.REVOKE_LOCK: _("Request release"),
    Action.MOVE_LOCKS: _("Move locks"),
    Action.ADJUST_COUNTER: _("Adjust counter"),
    Action.RESET_COUNTER: _("Reset counter"),
    Action.DELETE_COUNTER: _("Delete counter"),
    Action.PAUSE_QUEUE: _("Pause queue"),
    Action.RESUME_QUEUE: _("Resume queue"),
    Action.PURGE_QUEUE: _("Purge messages"),
    Action.REDRIVE_QUEUE: _("Redrive dead letters"),
    Action.MOVE_QUEUE: _("Move messages"),
    Action.RESUME_BULK: _("Resume bulk operation"),
    FINISH_BULK: _("Finish bulk operation"),
    Action.STOP_BULK: _("Stop bulk operation"),
    Action.DISCARD_MESSAGE: _("Discard message"),
    Action.REQUEUE_MESSAGE: _("Requeue message"),
    Action.MOVE_MESSAGE: _("Move message"),
    Action.CANCEL_TASK: _("Cancel task"),
    Action.STOP_TASK: _("Stop task"),
    Action.RETRY_TASK: _("Retry task"),
    Action.RUN_TASK_NOW: _("Run task now"),
    Action.RESEND_CELERY_TASK: _("Send Celery task again"),
    Action.DISCARD_CELERY_TASK: _("Discard Celery task"),
    Action.RUN_SCHEDULE: _("Run periodic task"),
    Action.PAUSE_SCHEDULE: _("Pause schedule"),
    Action.RESUME_SCHEDULE: _("Resume schedule"),
    Action.DISMISS_BEAT: _("Dismiss beat"),
    Action.RETRY_TRANSACTION: _("Retry transaction"),
    Action.RETRY_ALL_TRANSACTIONS: _("Retry all transactions"),
    Action.RESOLVE_TRANSACTION: _("Resolve transaction"),
    Action.MARK_DONE_BY_HAND: _("Mark as done by hand"),
    Action.RESOLVE_ORPHAN: _("Resolve orphan"),
    Action.ACKNOWLEDGE_TRANSACTION: _("Acknowledge outcome"),
    Action.ACKNOWLEDGE_VIOLATION: _("Acknowledge violations"),
    Action.ACKNOWLEDGE_LOSS: _("Acknowledge data loss"),
    Action.INVALIDATE_CACHE: _("Invalidate keys"),
    Action.FLUSH_CACHE: _("Flush cache"),
    Action.MIGRATE_CACHE_KEY: _("Migrate key"),
    Action.DRAIN_CACHE_NODE: _("Drain node"),
    Action.BOOTSTRAP_ACCEPTORS: _("Bootstrap acceptors"),
    Action.RETIRE_ACCEPTOR: _("Retire acceptor"),
    Action.ADMIT_ACCEPTOR: _("Admit acceptor"),
    Action.FORGET_REGISTERS: _("Prune registers"),
    Action.VIEW_PAYLOAD: _("Reveal masked values"),
}
RESULT_LABELS: Final[dict[str, Text]] = {
    EntryStatus.DONE: _("Done"),
    EntryStatus.PARTLY_DONE: _("Partly done"),
    EntryStatus.NOTHING_TO_DO: _("Nothing to do"),
    EntryStatus.REFUSED: _("Refused"),
    EntryStatus.FAILED: _("Failed"),
    EntryStatus.UNKNOWN: _("Outcome unknown"),
    EntryStatus.STARTED: _("No result recorded"),
    EntryStatus.IMPORTED: _("Imported"),
}
ENTRY_POINT_LABELS: Final[dict[str, Text]] = {
    "dashboard": _("Dashboard"),
    "admin": _("Admin"),
    "command": _("Command"),
    "task": _("Task"),
    "python": _("Python API"),
}
