"""Operator actions on counters: adjust, reset and delete.

They use the public API, so they appear in the counter's history. The value that the operator sees
on a page may be out of date. That is harmless for an adjustment, which only adds an amount. A reset
or a deletion is rejected if the value has changed since it was displayed, because it would silently
discard those changes.
"""

import logging
from dataclasses import dataclass

from django.utils.translation import gettext as _

from coordination.base.admin.error_messages import NOTHING_DONE
from coordination.counters.api import Counter, counter
from coordination.counters.interventions import manual_change
from coordination.exceptions import ConflictError, InvalidArgument
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ONE_CHANGE

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class DisplayedCounter:
    """A counter's value and options as the operator saw them on a page.

    The initial value and the shards are those of the caller that last changed the counter.
    """

    name: str
    store: str
    value: int
    initial: int = 0
    minimum: int | None = None
    maximum: int | None = None
    shards: int = 1

    @property
    def counter(self) -> Counter:
        """The `Counter` on which the operator's action runs.

        The displayed bounds may be out of date, so they replace no saved bound. They still protect
        a counter that was last written by a release that saved none.
        """
        target = counter(self.name, initial=self.initial, shards=self.shards, using=self.store)
        if self.shards > 1:
            return target
        rules = target.rules._replace(minimum=self.minimum, maximum=self.maximum, is_fallback=True)
        return Counter(rules, store=target.store)


def adjust(displayed: DisplayedCounter, amount: int, *, actor: str, reason: str, op_id: str) -> int:
    """Add `amount` to the counter as an operator's correction, and return the new value.

    The call is idempotent per `op_id`.

    Raises BoundExceeded, StoreUnavailable (nothing was added), OutcomeUnknown (retry with the same
    `op_id` to find out), and InvalidArgument for an amount of 0 or a reason shorter than ten
    characters.
    """
    before = {"store": displayed.store, "value": displayed.value, "amount": amount, "op_id": op_id}
    with manual_change(
        Action.ADJUST_COUNTER, displayed.name, before, actor=actor, reason=reason
    ) as record:
        if amount == 0:
            message = _("The amount must not be 0.")
            raise InvalidArgument(f"{message} {NOTHING_DONE}", name=displayed.name)
        value = displayed.counter.adjust(amount, actor=actor, reason=reason, op_id=op_id)
        record.before["value"], record.after = value - amount, {"value": value}
        record.counts = ONE_CHANGE
        logger.info(
            "counter %s: added %s, new value %s (adjusted by %s)",
            displayed.name,
            amount,
            value,
            actor,
        )
        return value


def reset(displayed: DisplayedCounter, *, actor: str, reason: str, op_id: str) -> int:
    """Reset the counter to its initial value and return that value. Idempotent per `op_id`.

    Raises ConflictError if the value is no longer the displayed one, and the errors of `adjust`.
    The value of a sharded counter is not compared.
    """
    before = {"store": displayed.store, "value": displayed.value, "op_id": op_id}
    with manual_change(
        Action.RESET_COUNTER, displayed.name, before, actor=actor, reason=reason
    ) as record:
        expected = displayed.value if displayed.shards == 1 else None
        target = displayed.counter
        if not target.reset_from(expected, actor=actor, reason=reason, op_id=op_id):
            message = _(
                "The counter has changed since the page was loaded: it is no longer {value}."
            )
            raise ConflictError(
                f"{message.format(value=f'{displayed.value:,}')} {NOTHING_DONE}",
                name=displayed.name,
                store=displayed.store,
            )
        record.after = {"value": displayed.initial}
        record.counts = ONE_CHANGE
        logger.info("counter %s reset from %s by %s", displayed.name, displayed.value, actor)
        return displayed.initial


def delete(displayed: DisplayedCounter, *, actor: str, reason: str, op_id: str) -> None:
    """Delete the counter. Idempotent per `op_id`.

    Raises ConflictError if the counter is already deleted, no longer has the displayed value, or is
    used by a prepared transaction. Also raises the errors of `adjust`.
    """
    before = {"store": displayed.store, "value": displayed.value, "op_id": op_id}
    with manual_change(
        Action.DELETE_COUNTER, displayed.name, before, actor=actor, reason=reason
    ) as record:
        if not displayed.counter.delete_if(
            displayed.value, actor=actor, reason=reason, op_id=op_id
        ):
            message = _("The counter is already deleted, or its value is no longer {value}.")
            raise ConflictError(
                f"{message.format(value=f'{displayed.value:,}')} {NOTHING_DONE}",
                name=displayed.name,
                store=displayed.store,
            )
        record.after = {"changed": True}
        record.counts = ONE_CHANGE
        logger.info("counter %s deleted at %s by %s", displayed.name, displayed.value, actor)
