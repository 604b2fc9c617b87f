"""`report_progress()`. It does no I/O: the worker's `TaskWatcher` saves the latest report."""

from __future__ import annotations

from contextlib import suppress
from contextvars import ContextVar, Token
from decimal import Decimal
from itertools import count
from numbers import Integral, Real
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from django.utils.functional import Promise

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

if TYPE_CHECKING:
    from coordination.queues.client.attempt import HandlerAttempt
    from coordination.security.quoted_secrets import Secrets

NOTE_CHARS_MAX: Final = 200
AMOUNT_LIMIT: Final = 2**63

_attempt: Final = ContextVar["HandlerAttempt | None"]("concord_reporting_task", default=None)
_serial_numbers: Final = count(1)
_secrets: Final[WeakKeyDictionary[HandlerAttempt, Secrets]] = WeakKeyDictionary()


def report_progress(done: float, total: float | None = None, note: str = "") -> None:
    """Record how far the running task has come, and end it if it was stopped or has timed out.

    The call does no I/O, so it suits tight loops and async tasks. `get_progress()` shows the report
    within two seconds. Outside a worker, the call only checks its arguments.

    Args:
        done: the amount of work that is finished.
        total: the whole amount, if it is known.
        note: what the task is doing. It is cut to 200 characters.

    Raises:
        TaskCancelled: `stop()` or an operator has stopped the task.
        TaskInterrupted: the task's worker is shutting down.
        HandlerTimeout: the task has run for longer than its timeout.
        InvalidArgument: an argument is invalid.
    """
    done = _amount(done, "done")
    if total is not None:
        total = _amount(total, "total")
    if type(note) is not str:
        note = _text(note)
    attempt = _attempt.get()
    if attempt is not None:
        if len(note) > NOTE_CHARS_MAX:
            (note,) = _secrets_of(attempt).cut([note], NOTE_CHARS_MAX)
        attempt.set_report((next(_serial_numbers), done, total, note))
        attempt.interruption.check()


def _secrets_of(attempt: HandlerAttempt) -> Secrets:
    """Return the secrets of the attempt's call. A tight loop searches for them only once."""
    from coordination.django_tasks.task_secrets import mask_call

    if attempt not in _secrets:
        _secrets[attempt] = mask_call(attempt.delivery.body).secrets
    return _secrets[attempt]


def current_attempt() -> HandlerAttempt | None:
    """Return the attempt whose task is calling, if any."""
    return _attempt.get()


def reporting_to(attempt: HandlerAttempt) -> Token[HandlerAttempt | None]:
    """Have `report_progress()` apply to `attempt` during the `with` block."""
    return _attempt.set(attempt)


def _amount(value: object, what: str) -> float:
    if (type(value) is int or type(value) is float) and 0 <= value < AMOUNT_LIMIT:
        return value
    if not isinstance(value, bool) and isinstance(value, Real | Decimal):
        with suppress(ValueError, OverflowError):
            number = int(value) if isinstance(value, Integral) else float(value)
            if 0 <= number < AMOUNT_LIMIT:
                return number
    raise InvalidArgument(
        f"{what} must be a number from 0 to below 2**63, not {short_repr(value)}. Write it as "
        "report_progress(3, total=10)."
    )


def _text(note: object) -> str:
    if not isinstance(note, str | Promise):
        raise InvalidArgument(f"note must be a str, not {short_repr(note)}. Pass str(note).")
    return str.__str__(str(note))  # a subclass may not be fit to pickle
