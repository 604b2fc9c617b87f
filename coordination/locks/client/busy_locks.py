"""Runs a task or a handler again when `@locked` finds its lock busy, and must not skip the call."""

from collections.abc import Callable
from typing import Any, Final, cast

from coordination.base.celery_api import sending
from coordination.connections.celery.names import Reject, Retry
from coordination.exceptions import LockTimeout
from coordination.kernel.callables import layers
from coordination.locks.client import retry_pacing
from coordination.locks.client.base_lock import BaseLock
from coordination.locks.client.grant import Grant
from coordination.locks.client.thread_pool import in_thread
from coordination.locks.core import skip_rules
from coordination.locks.core.types import LockInfo
from coordination.locks.stores.backends import lock_store
from coordination.runtime.attempt_identity import AttemptIdentity, current_attempt

LEASE_HEADER: Final = "concord_busy_lease"
"""The header in which a resent Celery task remembers the lease that it has met."""
HELPER_DELAY_MAX_S: Final = 30


def enter_unless_skipped(held: BaseLock, function: Callable[..., object]) -> Grant:
    """Enter the lock of a `function` that may be skipped.

    If an earlier attempt of the current task or message holds the lock, raise the exception that
    runs it again. Any other holder causes a LockTimeout that postpones nothing.
    """
    try:
        return held.__enter__()
    except LockTimeout as busy:
        attempt = current_attempt()
        if attempt is None:
            raise
        info = held.info()
        if info.holders:
            raise _busy_error(busy, info, attempt, function) from None
    return held.__enter__()  # The lease that has just ended may have been an earlier attempt's.


async def aenter_unless_skipped(held: BaseLock, function: Callable[..., object]) -> Grant:
    """Async version of `enter_unless_skipped`."""
    try:
        return await held.__aenter__()
    except LockTimeout as busy:
        attempt = current_attempt()
        if attempt is None:
            raise
        info = await in_thread(held.info, store=lock_store(held.store))
        if info.holders:
            raise _busy_error(busy, info, attempt, function) from None
    return await held.__aenter__()


def _busy_error(
    busy: LockTimeout, info: LockInfo, attempt: AttemptIdentity, function: Callable[..., object]
) -> Exception:
    holder = skip_rules.earlier_attempt(
        info.holders, run_prefix=attempt.run_prefix, label=attempt.label
    )
    if holder is None:
        return busy
    extra_s = 0.0
    if not any(layer is function for layer in layers(attempt.function, decorators=True)):
        # Each run repeats the task's code before this helper, so wait for the lease's end.
        extra_s = min(info.ttl_left, HELPER_DELAY_MAX_S)
    request = attempt.celery_request
    if request is None:
        return postponing(busy, extra_s=extra_s)
    headers = request.headers or {}
    is_duplicate = skip_rules.is_live_duplicate(
        holder, retry_prefix=attempt.retry_prefix, earlier_mark=str(headers.get(LEASE_HEADER))
    )
    if is_duplicate or request.is_eager:
        return busy
    headers = {**headers, LEASE_HEADER: skip_rules.lease_mark(holder)}
    return resend(attempt.celery_task, request, busy, extra_s=extra_s, headers=headers)


def postponing(busy: LockTimeout, *, extra_s: float = 0) -> LockTimeout:
    """Return `busy`, marked so that it postpones the message of the handler that raises it."""
    busy._postpone_ms = retry_pacing.postponement_ms(busy.name or "") + round(extra_s * 1000)
    return busy


def resend(
    task: Any, request: Any, busy: LockTimeout, *, extra_s: float = 0, **options: Any
) -> Exception:
    """Resend a Celery task whose lock is busy, and return the exception for the caller to raise.

    The task runs again after a short delay. `task.retry()` is avoided because it counts towards
    `max_retries`, after which the task would be dropped.
    """
    pause_s: Any = retry_pacing.retry_delay_s() + extra_s
    busy._postpone_ms = round(pause_s * 1000)  # so that the run does not count as a failure
    if request.is_eager:
        return cast("Exception", task.retry(exc=busy, countdown=pause_s, throw=False))
    retry_signature = task.signature_from_request(
        request, countdown=pause_s, retries=request.retries, **options
    )
    try:
        sending.confirmed(retry_signature.apply_async, app=task.app)
    except Exception as error:  # noqa: BLE001  whatever the broker's client raises
        return Reject(error, requeue=True)
    return Retry(exc=busy, when=pause_s, sig=retry_signature)
