"""Ends the tasks that will never run: releases their locks, and sends `task_cancelled`."""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final, Literal

from coordination.celery_outbox.signals import task_cancelled
from coordination.connections.celery.calls import DecodedCall
from coordination.connections.celery.task_locks import Unlock
from coordination.security.encryption import for_logging

logger = logging.getLogger(__name__)

CancelReason = Literal["rollback", "discard", "purge"]

_is_in_receiver: Final = ContextVar("concord_is_in_cancel_receiver", default=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelledMessage:
    """A message that no worker will run."""

    name: str
    read_calls: Callable[[], Sequence[DecodedCall]]
    """Returns the message's own call and its successors."""
    unlock: Unlock | None
    is_from_receiver: bool = False
    """Whether a receiver of the signal has sent it."""


def is_in_receiver() -> bool:
    """Return whether this code runs inside a receiver of the signal."""
    return _is_in_receiver.get()


def announce(
    messages: Sequence[CancelledMessage],
    reason: CancelReason,
    *,
    isolate: Callable[[], AbstractContextManager[object]] = nullcontext,
) -> None:
    """Release the locks, and then send the signal inside `isolate()`. Errors are only logged."""
    for message in messages:
        try:
            if message.unlock is not None:
                message.unlock()
        except Exception as error:  # noqa: BLE001 - the library chooses its store
            log_kept_lock(message.name, error)
    if not task_cancelled.has_listeners():
        return
    if is_in_receiver():  # a receiver whose own task is rolled back must not be called without end
        messages = [message for message in messages if not message.is_from_receiver]
    token = _is_in_receiver.set(True)
    try:
        for call in _distinct_calls(messages):
            try:
                with isolate():
                    task_cancelled.send_robust(None, **call._asdict(), reason=reason)
            except Exception as error:  # noqa: BLE001 - a receiver has broken its savepoint
                shown = for_logging(error)
                logger.warning("A receiver of task_cancelled has failed: %s", shown)
    finally:
        _is_in_receiver.reset(token)


def log_kept_lock(name: str, error: Exception) -> None:
    """Report that the lock of a cancelled task could not be released."""
    logger.warning("The cancelled Celery task %s may keep its lock: %s", name, for_logging(error))


def _distinct_calls(messages: Iterable[CancelledMessage]) -> Iterable[DecodedCall]:
    """Each member of a chord carries the callback, which is reported once."""
    calls = (call for message in messages for call in message.read_calls())
    return {(call.name, call.task_id): call for call in calls}.values()
