"""Reports the failures of a consumer's handler: as an error if no retry follows."""

import logging
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache

from coordination.queues.client.delivery import Delivery, progress_of, published_body
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.core.attempt_rules import AttemptState
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import SettleAction, Settlement
from coordination.security import encryption
from coordination.security.failures import FailureSite, capture
from coordination.security.hidden_values import secrets_in
from coordination.security.quoted_secrets import Secrets, attach
from coordination.security.tracebacks import error_text

logger = logging.getLogger("coordination.queues.client.consumer")


def hiding_secrets(error: object, deliveries: Sequence[Delivery | str]) -> object:
    """Return an error to record, so that it shows no secret of these messages that it quotes."""
    if not isinstance(error, BaseException) and not error_text(error):
        return error

    @cache
    def find() -> Secrets:
        messages = (each for each in deliveries if isinstance(each, Delivery))
        return secrets_in([[published_body(each), each.headers] for each in messages])

    # A handler often passes only a text while it is handling an exception, which is then logged.
    for exception in (error, sys.exception()):
        if isinstance(exception, BaseException):
            attach(exception, find)
    if not isinstance(error, BaseException):
        with suppress(Exception):  # a message that cannot be decoded must still be settled
            return error_text(error, find())
    return error


def capture_failure(
    error: object, deliveries: Iterable[Delivery | str], *, is_rejected: bool = False
) -> None:
    """Report that a handler has raised `error`, or has passed it to `nack` or `reject`.

    Each attempt logs at most one error. Bare receipts are left to `log_dead_receipts`.
    """
    is_raised = isinstance(error, BaseException) and error.__traceback__ is not None
    final_sites = []
    other_sites = []
    for delivery in deliveries:
        if not isinstance(delivery, Delivery):
            continue
        progress = progress_of(delivery)
        is_acked = progress.state is AttemptState.SETTLED and not progress.has_failed
        is_dead = not is_acked and _is_dead_letter(delivery, is_rejected=is_rejected)
        is_dropped = _own_action(delivery) is SettleAction.ACK
        is_final = is_dead or is_dropped or (is_acked and is_raised)
        site = _site(delivery, progress.label or "handler", dead_letter=is_dead)
        progress.has_failed = True
        if is_final and not progress.has_logged_error:
            progress.has_logged_error = True
            final_sites.append(site)
        else:
            other_sites.append(site)
    if isinstance(error, BaseException) and is_raised:
        capture(error, *final_sites, *other_sites, log=logger, is_final=bool(final_sites))
    elif final_sites:
        _log_dead_letters(final_sites[0].step, [site.name for site in final_sites], error)


def capture_after_success(error: BaseException, delivery: Delivery, *, step: str) -> None:
    """Report a failure of code that follows a handler's success, and that no retry would run."""
    capture(error, _site(delivery, step), log=logger, is_final=True)


def log_dead_receipts(
    error: object,
    queue: QueueHandle,
    items: Sequence[Delivery | str],
    outcomes: Sequence[Settlement],
) -> None:
    """Log an error if any of the bare receipts among `items` has left a dead letter."""
    receipts = [
        item
        for item, outcome in zip(items, outcomes, strict=True)
        if isinstance(item, str) and outcome.action is SettleAction.DEAD
    ]
    if receipts:
        _log_dead_letters(f"{queue.name} handler", receipts, error)


def _own_action(delivery: Delivery) -> SettleAction | None:
    settlement = progress_of(delivery).after_failure
    return None if settlement is None else settlement.action


def _is_dead_letter(delivery: Delivery, *, is_rejected: bool) -> bool:
    if (action := _own_action(delivery)) is not None:
        return action is SettleAction.DEAD
    declared = delivery.queue.declared
    if is_rejected:
        return declared.dead_letter is not None
    return is_last_attempt(declared, delivery.attempts)


def _site(delivery: Delivery, step: str, *, dead_letter: bool = False) -> FailureSite:
    return FailureSite(
        object="message",
        name=f"{delivery.queue.store.alias} {delivery.id}",
        step=f"{delivery.queue.name} {step}",
        attempt=delivery.attempts,
        dead_letter=dead_letter,
    )


def _log_dead_letters(step: str, messages: Sequence[str], error: object) -> None:
    # A handler often passes only a text while it is handling an exception.
    exception = error if isinstance(error, BaseException) else sys.exception()
    is_encrypted = encryption.current_key_id() is not None
    reason = encryption.HIDDEN if is_encrypted else error_text(error)
    others = f" and {len(messages) - 1} more" if len(messages) > 1 else ""
    logger.error(
        "%s dead-lettered message %s: %s",
        step,
        messages[0] + others,
        reason or "no reason given",
        exc_info=None if exception is None else encryption.for_logging(exception),
    )
