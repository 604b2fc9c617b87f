"""Concord's exceptions.

Every error has an ``applied`` attribute. ``False`` means that the operation was not applied.
``None`` means that the outcome is unknown: retry with the same operation id (op id) or idempotency
key, so that the operation is applied at most once. Each concrete error also subclasses the built-in
exception that a Python user would catch.
"""

import queue as _queue  # so that `import *` does not shadow `coordination.queue`
import re
from collections.abc import Mapping, Sequence
from typing import ClassVar


class CoordinationError(Exception):
    """A coordination operation failed."""

    applied: bool | None = False
    code: ClassVar[str] = "coordination_error"

    def __init_subclass__(cls, **kwargs: object) -> None:
        super().__init_subclass__(**kwargs)
        cls.code = re.sub(r"(?<!^)(?=[A-Z])", "_", cls.__name__).lower()

    def __init__(
        self,
        message: str | None = None,
        *,
        name: str | None = None,
        store: str | None = None,
        reason: str | None = None,
    ) -> None:
        """Describe one failure.

        Args:
            message: the error message. Defaults to the class's docstring.
            name: the name of the lock, counter, queue or participant concerned.
            store: the alias of the store or database concerned.
            reason: the cause, as the store or the participant reported it.
        """
        super().__init__(message if message is not None else (type(self).__doc__ or "").strip())
        self.name = name
        self.store = store
        self.reason = reason


class StoreUnavailable(CoordinationError, ConnectionError):
    """The store could not be reached or cannot serve requests; nothing was applied."""


class OutcomeUnknown(CoordinationError, TimeoutError):
    """No reply arrived in time; the operation may or may not have been applied."""

    applied = None
    failed_midway = False
    """Whether the store did reply, with an error after some of the operation's writes."""


class NotSupportedByStore(CoordinationError, NotImplementedError):
    """The store does not support this operation; nothing was sent to it."""


class InvalidName(CoordinationError, ValueError):
    """The name is empty, too long or contains a character that is not allowed."""


class InvalidArgument(CoordinationError, ValueError):
    """An argument has an invalid type or value."""


class LockTimeout(CoordinationError, TimeoutError):
    """The lock was not granted within the `wait` time."""

    _postpone_ms: int | None = None
    """Set by `@locked(on_busy="retry")`: a consumer then treats this error like `Postpone`."""


class LockLost(CoordinationError, RuntimeError):
    """The lease has expired or was revoked; another caller may hold the lock."""


class Deadlock(CoordinationError, RuntimeError):
    """The wait can never end, because the lock's holders are waiting for this caller."""

    def __init__(
        self,
        message: str | None = None,
        *,
        name: str | None = None,
        store: str | None = None,
        reason: str | None = None,
        cycle: Sequence[Mapping[str, str]] = (),
    ) -> None:
        """Describe the deadlock.

        `cycle` has one dict for each waiting request in the deadlock. The keys include `context`
        (the thread or task), `owner`, `waits_for` (the requested lock) and `held_by`.
        """
        super().__init__(message, name=name, store=store, reason=reason)
        self.cycle = tuple(cycle)


class NotOwner(CoordinationError, RuntimeError):
    """The caller tried to renew or release a lock that it does not hold."""


class StaleToken(CoordinationError, RuntimeError):
    """A holder with a newer fencing token has already written, so this write was rejected."""

    def __init__(
        self,
        message: str | None = None,
        *,
        name: str | None = None,
        store: str | None = None,
        reason: str | None = None,
        token: int | None = None,
        newer: int | None = None,
    ) -> None:
        """Record the rejected fencing `token`, and the `newer` token that is already stored."""
        super().__init__(message, name=name, store=store, reason=reason)
        self.token = token
        self.newer = newer


class ConflictError(CoordinationError, RuntimeError):
    """The value has changed since it was read; nothing was written."""


class BoundExceeded(CoordinationError, ValueError):
    """The result would exceed the counter's minimum or maximum; nothing was written."""


class QueueFull(CoordinationError, _queue.Full):
    """The queue has reached its maximum length; nothing was published."""


class QueuePaused(CoordinationError, RuntimeError):
    """An operator has paused publishing to the queue; nothing was published."""


class HandlerTimeout(CoordinationError, TimeoutError):
    """A message's handler was still running after the consumer's `timeout`."""

    applied = None


class HandlerCrashed(CoordinationError, RuntimeError):
    """The child process that was running a message's handler has died."""

    applied = None


class StaleReceipt(CoordinationError, RuntimeError):
    """The message's lease expired or it was already acked or nacked, so its receipt is invalid."""

    def __init__(
        self,
        message: str | None = None,
        *,
        name: str | None = None,
        store: str | None = None,
        reason: str | None = None,
        receipts: Sequence[str] = (),
    ) -> None:
        """Record the `receipts` (delivery handles) that were no longer valid.

        If the failed operation covered several messages, it still took effect for those with valid
        receipts.
        """
        super().__init__(message, name=name, store=store, reason=reason)
        self.receipts = tuple(receipts)


class Unroutable(CoordinationError, LookupError):
    """The broker has no queue for the message; nothing was published."""


class BadSignature(CoordinationError, PermissionError):
    """A message from another service has no valid signature; it was not processed."""


class NotPermitted(CoordinationError, PermissionError):
    """The caller may not perform this action, or Concord is read-only; nothing was applied."""


class DecryptionFailed(CoordinationError, ValueError):
    """A stored value cannot be decrypted, because its key is missing or the value is damaged."""


class RegisterForgotten(CoordinationError, LookupError):
    """The write-once register was deleted after its retention period, and cannot be used again."""


class NoMembers(CoordinationError, LookupError):
    """The hash ring has no members, so no key has an owner."""


class UnknownParticipant(CoordinationError, LookupError):
    """No participant with this name is registered in this process or routed to a node."""


class TransactionAborted(CoordinationError, RuntimeError):
    """The distributed transaction was aborted; no participant's work has any lasting effect."""

    participant: str | None = None
    """The name of the participant whose no vote caused the abort."""
    exception_class: str | None = None
    """The class name of that participant's exception, such as "ValidationError"."""

    def __init__(
        self,
        message: str | None = None,
        *,
        gid: str | None = None,
        name: str | None = None,
        store: str | None = None,
        reason: str | None = None,
        participant: str | None = None,
        exception_class: str | None = None,
    ) -> None:
        super().__init__(message, name=name, store=store, reason=reason)
        self.gid = gid
        self.participant = participant
        self.exception_class = exception_class


class ResultUnavailable(CoordinationError, LookupError):
    """A step's result could not be stored, or lacks the requested item."""

    applied = None
