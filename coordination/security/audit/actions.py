"""The kinds of action that the audit log records, and the statuses of its entries."""

from enum import StrEnum


class Action(StrEnum):
    """One kind of intervention. The values are stored in the audit log, and never change."""

    FORCE_RELEASE_LOCK = "force_release_lock"
    REVOKE_LOCK = "revoke_lock"
    MOVE_LOCKS = "move_locks"

    ADJUST_COUNTER = "adjust_counter"
    RESET_COUNTER = "reset_counter"
    DELETE_COUNTER = "delete_counter"

    PAUSE_QUEUE = "pause_queue"
    RESUME_QUEUE = "resume_queue"
    PURGE_QUEUE = "purge_queue"
    REDRIVE_QUEUE = "redrive_queue"
    MOVE_QUEUE = "move_queue"
    RESUME_BULK = "resume_bulk"
    STOP_BULK = "stop_bulk"
    DISCARD_MESSAGE = "discard_message"
    REQUEUE_MESSAGE = "requeue_message"
    MOVE_MESSAGE = "move_message"

    CANCEL_TASK = "cancel_task"
    STOP_TASK = "stop_task"
    RETRY_TASK = "retry_task"
    RUN_TASK_NOW = "run_task_now"
    RESEND_CELERY_TASK = "resend_celery_task"
    DISCARD_CELERY_TASK = "discard_celery_task"
    RUN_SCHEDULE = "run_schedule"
    PAUSE_SCHEDULE = "pause_schedule"
    RESUME_SCHEDULE = "resume_schedule"
    DISMISS_BEAT = "dismiss_beat"

    RETRY_TRANSACTION = "retry_transaction"
    RETRY_ALL_TRANSACTIONS = "retry_all_transactions"
    RESOLVE_TRANSACTION = "resolve_transaction"
    MARK_DONE_BY_HAND = "mark_done_by_hand"
    RESOLVE_ORPHAN = "resolve_orphan"
    ACKNOWLEDGE_TRANSACTION = "acknowledge_transaction"
    ACKNOWLEDGE_VIOLATION = "acknowledge_violation"
    ACKNOWLEDGE_LOSS = "acknowledge_loss"

    INVALIDATE_CACHE = "invalidate_cache"
    FLUSH_CACHE = "flush_cache"
    MIGRATE_CACHE_KEY = "migrate_cache_key"
    DRAIN_CACHE_NODE = "drain_cache_node"

    BOOTSTRAP_ACCEPTORS = "bootstrap_acceptors"
    RETIRE_ACCEPTOR = "retire_acceptor"
    ADMIT_ACCEPTOR = "admit_acceptor"
    FORGET_REGISTERS = "forget_registers"

    VIEW_PAYLOAD = "view_payload"
    """Revealing masked values. It changes nothing, so READ_ONLY allows it."""


FINISH_BULK = "finish_bulk"
"""The entry with a bulk operation's final count. It is no `Action`, as no operator requests it."""


class EntryStatus(StrEnum):
    """What an audit log entry says about its action."""

    STARTED = "started"
    """The intent. If it has no result, the action is still running or its process died."""
    DONE = "done"
    PARTLY_DONE = "partly_done"
    """The action has left some of its objects out, or has not reached them yet."""
    NOTHING_TO_DO = "nothing_to_do"
    """The action has changed nothing, because it applied to no object."""
    REFUSED = "refused"
    """The action was not permitted, was invalid, or was based on an outdated state."""
    FAILED = "failed"
    """A store was unavailable."""
    UNKNOWN = "unknown"
    """The action may or may not have taken effect."""
    IMPORTED = "imported"
    """The action was recorded before the audit log existed."""
