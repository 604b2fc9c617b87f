"""Defines the Celery tasks that run queue operations, such as publishing a message.

The tasks have stable names, take and return JSON, and are idempotent.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from coordination import conf
from coordination.base.celery_api.json_tasks import json_task
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel.iterables import list_of
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message
from coordination.queues.api import Delivery, Queue, queue
from coordination.queues.client import acknowledgements, op_ids
from coordination.queues.core.types import BATCH_MAX, Capability, Settlement

RESERVE_OPTIONS = ("batch", "using", "op_id")
ACK_OPTIONS = ("using", "op_id")
NACK_OPTIONS = ("delay", "error", "reject", "using", "op_id")


def publish_message(
    name: str, body: Any, *, op_id: str, using: str | None = None, **options: Any
) -> dict[str, Any]:
    """Publish a message, once per `op_id`, and return its `id`. Raises CoordinationError.

    The options are headers, priority, delay, eta (ISO 8601), group, dedup_id and expires.
    """
    if isinstance(eta := options.get("eta"), str):
        options["eta"] = _parse_eta(eta)
    return {"id": queue(name, using=using).publish(body, op_id=op_id, **options)}


def reserve_messages(
    name: str, *, op_id: str, using: str | None = None, batch: int = 1, **unknown: Any
) -> dict[str, Any]:
    """Reserve up to `batch` messages without waiting. The same `op_id` returns the same messages.

    Their leases are not renewed. Raises CoordinationError.
    """
    _reject_unknown_options(unknown, RESERVE_OPTIONS)
    deliveries = _require_portable_receipts(queue(name, using=using)).reserve(batch, op_id=op_id)
    return {"messages": [_delivery_json(each) for each in deliveries]}


def ack_messages(
    name: str, receipts: Sequence[str], *, op_id: str, using: str | None = None, **unknown: Any
) -> dict[str, Any]:
    """Acknowledge the `receipts` that the reserve task returned. Raises CoordinationError."""
    _reject_unknown_options(unknown, ACK_OPTIONS)
    target = _require_portable_receipts(queue(name, using=using))
    return _settle(target, "ack", acknowledgements.for_ack(_parse_receipts(receipts)), op_id)


def nack_messages(
    name: str,
    receipts: Sequence[str],
    *,
    op_id: str,
    using: str | None = None,
    delay: Any = None,
    error: str = "",
    reject: bool = False,
    **unknown: Any,
) -> dict[str, Any]:
    """Report that processing the reserved messages failed, so that they can be retried.

    With `reject`, dead-letter them instead. Raises CoordinationError.
    """
    _reject_unknown_options(unknown, NACK_OPTIONS)
    if not isinstance(reject, bool):  # the string "false" would be truthy
        raise InvalidArgument(f"reject must be true or false, not {short_repr(reject, 40)}.")
    target = _require_portable_receipts(queue(name, using=using))
    values = _parse_receipts(receipts)
    if reject:
        failures = acknowledgements.for_reject(target.declared, values, error=error)
    else:
        failures = acknowledgements.for_nack(target.declared, values, delay=delay, error=error)
    return _settle(target, "nack", failures, op_id)


def _reject_unknown_options(unknown: Mapping[str, Any], options: Sequence[str]) -> None:
    """Raise InvalidArgument if a task was called with unknown keyword arguments.

    Without this check, Python would raise TypeError. Unlike InvalidArgument, a TypeError is not
    returned to the task's caller as a JSON error.
    """
    for option in unknown:
        raise InvalidArgument(unknown_message("option", option, options))


def _settle(
    target: Queue, operation: str, batch: Sequence[Settlement], op_id: str
) -> dict[str, Any]:
    acknowledgements.settle(
        target.store,
        target.declared,
        batch,
        op=op_ids.derive(
            operation,
            op_id,
            queue=target.name,
            store=target.store.alias,
            receipts=[each.receipt for each in batch],
        ),
        result_ttl_ms=conf.current().op_id_ttl_ms,
    )
    return {"settled": len(batch)}


def _require_portable_receipts(target: Queue) -> Queue:
    """Return the queue if its store lets one process ack a message that another one reserved.

    Otherwise raise NotSupportedByStore, because the reserve and ack tasks may run in different
    workers.
    """
    if Capability.PORTABLE_RECEIPTS not in target.store.capabilities:
        raise NotSupportedByStore(
            f"On store {target.store.alias!r}, only the process that reserved a message can "
            "ack or nack it. Celery tasks may run in different processes, so they cannot consume "
            "this store's queues. Use `queue.run()` or `manage.py concord consume`.",
            name=target.name,
            store=target.store.alias,
        )
    return target


def _parse_receipts(values: Any) -> list[str]:
    if isinstance(values, str):
        values = [values]
    if not isinstance(values, list | tuple) or not all(isinstance(each, str) for each in values):
        raise InvalidArgument(f"receipts must be a list of str, not {short_repr(values)}.")
    receipts = list_of(values, what="receipts", count_max=BATCH_MAX)
    return [acknowledgements.check_receipt(each) for each in receipts]


def _parse_eta(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        raise InvalidArgument(
            f"eta must be a time in ISO 8601 format, not {short_repr(text)}."
        ) from None


def _delivery_json(delivery: Delivery) -> dict[str, Any]:
    return {
        "id": delivery.id,
        "receipt": delivery.receipt,
        "attempts": delivery.attempts,
        "body": delivery.body,
        "headers": dict(delivery.headers),
        "published_at": delivery.published_at.isoformat(),
    }


publish = json_task("coordination.queue.publish", publish_message)
reserve = json_task("coordination.queue.reserve", reserve_messages, returns_payloads=True)
ack = json_task("coordination.queue.ack", ack_messages)
nack = json_task("coordination.queue.nack", nack_messages)
