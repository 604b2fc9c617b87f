"""The kinds of action that the audit log records."""

from enum import StrEnum


class Action(StrEnum):
    """One kind of intervention. The values are stored in the audit log, and never change."""

    FORCE_RELEASE_LOCK = "force_release_lock"
    REVOKE_LOCK = "revoke_lock"
    MOVE_LOCKS = "move_locks"

    ADJUST_COUNTER = "adjust_counter"
    RESET_COUNTER = "reset_counter"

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

    RETRY_TRANSACTION = "retry_transaction"
    RETRY_ALL_TRANSACTIONS = "retry_all_transactions"
    RESOLVE_TRANSACTION = "resolve_transaction"
    RESOLVE_ORPHAN = "resolve_orphan"
    ACKNOWLEDGE_TRANSACTION = "acknowledge_transaction"
    ACKNOWLEDGE_VIOLATION = "acknowledge_violation"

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
