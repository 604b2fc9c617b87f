"""The actions on counters that the admin and the dashboard offer.

The value of each result is the counter's new value.
"""

import secrets

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionInputError,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.counters import operations
from coordination.counters.operations import DisplayedCounter
from coordination.kernel.json_values import INTEGER_MAX
from coordination.security.audit.actions import Action

_OP_ID_CHARS = 64


def _value_and_op_id(attempt: ActionAttempt) -> str:
    return f"{attempt.record.value},{secrets.token_hex(8)}"


def _parse_int(text: str) -> int | None:
    try:
        return int(text) if len(text) <= 20 else None
    except ValueError:
        return None


def _amount(attempt: ActionAttempt) -> int:
    text = attempt.form.get("amount", "").strip()
    amount = _parse_int(text)
    if amount is None or abs(amount) > INTEGER_MAX:
        message = _("The amount must be a whole number, not “{text}”.")
        raise ActionInputError(format_lazy(message, text=text[:40]))
    return amount


def _displayed_value(attempt: ActionAttempt) -> int:
    value = _parse_int(attempt.form.get("value", ""))
    if value is None:
        raise ActionInputError(
            _("The form did not include the displayed value. Reload the page and try again.")
        )
    return value


def _counter(attempt: ActionAttempt, value: int) -> DisplayedCounter:
    fields = ("name", "store", "initial", "minimum", "maximum", "shards")
    return DisplayedCounter(value=value, **{each: getattr(attempt.record, each) for each in fields})


def _op_id(attempt: ActionAttempt) -> str:
    """Return the form's op id (idempotency key), so that a resubmitted form applies only once."""
    return attempt.form.get("op_id", "")[:_OP_ID_CHARS] or f"by-hand-{secrets.token_hex(8)}"


@operator_action(
    Action.ADJUST_COUNTER,
    _amount,
    AdminAction("adjust", _("Adjust by an amount"), _("Adjust")),
    preview=_value_and_op_id,
)
def adjust(attempt: ActionAttempt, amount: int) -> ActionMessage:
    """Add the posted amount to a counter."""
    before = _displayed_value(attempt) if attempt.in_admin else attempt.record.value
    counter = _counter(attempt, before)
    value = operations.adjust(counter, amount, op_id=_op_id(attempt), **attempt.audit)
    text = _("Adjusted by {amount}. The value is now {value}.")
    message = format_lazy(text, amount=f"{amount:+,}", value=f"{value:,}")
    return ActionMessage(message, value=value)


@operator_action(
    Action.RESET_COUNTER,
    _displayed_value,
    AdminAction("reset", _("Reset to the initial value"), _("Reset")),
    preview=_value_and_op_id,
    confirm=lambda _attempt, value: value,
)
def reset(attempt: ActionAttempt, before: int) -> ActionMessage:
    """Reset a counter to its initial value, if it still has the value that the page displayed."""
    value = operations.reset(_counter(attempt, before), op_id=_op_id(attempt), **attempt.audit)
    text = _("Reset from {before}. The value is now {value}.")
    message = format_lazy(text, before=f"{before:,}", value=f"{value:,}")
    return ActionMessage(message, value=value)


@operator_action(
    Action.DELETE_COUNTER,
    _displayed_value,
    AdminAction("delete_counter", _("Delete from the store"), _("Delete counter")),
    preview=_value_and_op_id,
    confirm=lambda _attempt, value: value,
)
def delete(attempt: ActionAttempt, before: int) -> ActionMessage:
    """Delete a counter, if it still has the value that the page displayed."""
    counter = _counter(attempt, before)
    operations.delete(counter, op_id=_op_id(attempt), **attempt.audit)
    message = format_lazy(_("Deleted the counter. Its value was {value}."), value=f"{before:,}")
    return ActionMessage(message, value=counter.initial)
