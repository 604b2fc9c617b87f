"""The Celery tasks of counters. Their names are stable, they use JSON, and each is idempotent."""

from collections.abc import Iterable
from typing import Any

from coordination.base.celery_api.json_tasks import json_task
from coordination.counters.api import counter
from coordination.counters.client.validation import SAVED
from coordination.exceptions import InvalidArgument
from coordination.kernel.suggestions import unknown_message

OPTIONS = ("initial", "minimum", "maximum", "shards", "using")


def add(
    name: str,
    amount: int = 1,
    *,
    op_id: str,
    initial: int = 0,
    minimum: int | SAVED | None = SAVED,
    maximum: int | SAVED | None = SAVED,
    shards: int = 1,
    using: str | None = None,
    **unknown: object,
) -> dict[str, Any]:
    """Add `amount` to the counter and return `{"value": new_value}`. Idempotent per `op_id`."""
    _reject_unknown_options(unknown, "amount", "op_id")
    target = counter(
        name, initial=initial, minimum=minimum, maximum=maximum, shards=shards, using=using
    )
    return {"value": target.add(amount, op_id=_require_op_id(op_id))}


def get(
    name: str,
    *,
    initial: int = 0,
    minimum: int | SAVED | None = SAVED,
    maximum: int | SAVED | None = SAVED,
    shards: int = 1,
    using: str | None = None,
    **unknown: object,
) -> dict[str, Any]:
    """Return a dict with the counter's `value` and, unless it is sharded, its `version`."""
    _reject_unknown_options(unknown)
    target = counter(
        name, initial=initial, minimum=minimum, maximum=maximum, shards=shards, using=using
    )
    if shards != 1:
        return {"value": target.get()}
    value, version = target.read()
    return {"value": value, "version": version}


def compare_and_set(  # noqa: PLR0913
    name: str,
    expected: int,
    new: int,
    *,
    op_id: str,
    initial: int = 0,
    minimum: int | SAVED | None = SAVED,
    maximum: int | SAVED | None = SAVED,
    shards: int = 1,
    using: str | None = None,
    **unknown: object,
) -> dict[str, Any]:
    """Set the counter to `new` if it equals `expected`. Idempotent per `op_id`.

    Return a dict whose key `written` says whether the counter was set.
    """
    _reject_unknown_options(unknown, "op_id")
    target = counter(
        name, initial=initial, minimum=minimum, maximum=maximum, shards=shards, using=using
    )
    return {"written": target.compare_and_set(expected, new, op_id=_require_op_id(op_id))}


def delete(
    name: str,
    *,
    op_id: str,
    initial: int = 0,
    minimum: int | SAVED | None = SAVED,
    maximum: int | SAVED | None = SAVED,
    shards: int = 1,
    using: str | None = None,
    **unknown: object,
) -> dict[str, Any]:
    """Delete the counter and return `{"deleted": whether_it_existed}`. Idempotent per `op_id`."""
    _reject_unknown_options(unknown, "op_id")
    target = counter(
        name, initial=initial, minimum=minimum, maximum=maximum, shards=shards, using=using
    )
    return {"deleted": target.delete(op_id=_require_op_id(op_id))}


def _reject_unknown_options(unknown: Iterable[str], *task_options: str) -> None:
    for option in unknown:
        raise InvalidArgument(unknown_message("option", option, (*OPTIONS, *task_options)))


def _require_op_id(op_id: str | None) -> str:
    # Without an op id, a message that is delivered twice would count twice.
    if op_id is None:
        raise InvalidArgument(
            "op_id cannot be None, because the change must count only once. Pass an id. The "
            "default is the task's id, which a direct call, map(), starmap() and chunks() lack."
        )
    return op_id


counter_add = json_task("coordination.counter.add", add)
counter_get = json_task("coordination.counter.get", get)
counter_compare_and_set = json_task("coordination.counter.compare_and_set", compare_and_set)
counter_delete = json_task("coordination.counter.delete", delete)
