"""Records operators' actions on queues in the audit log."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import wraps
from typing import Any, Final, cast

from coordination.queues.bulk.tables import BulkState, QueueSweep
from coordination.security.audit.actions import FINISH_BULK, Action
from coordination.security.audit.api import RunningIntervention, intervention, record_result
from coordination.security.audit.results import ONE_CHANGE, ActionCounts, conclude

_RECORDED_OPTIONS: Final = ("to", "only", "limit", "publishing", "consuming")


def queue_intervention(
    action: Action, store: str, name: str, *, actor: str, reason: str, **details: Any
) -> AbstractContextManager[RunningIntervention]:
    """Return a context manager that records an operator's action on a queue in the audit log.

    The store and the non-empty `details` are saved in the log entry's `before` field.
    """
    given = {key: value for key, value in details.items() if value not in ("", ())}
    before = {"store": store, **given}
    return intervention(
        action, object="queue", name=name, actor=actor, reason=reason, before=before
    )


def bulk_counts(rows: Sequence[QueueSweep]) -> ActionCounts:
    """Return the messages that bulk operations have changed. `at_most` only bounds the others."""
    is_finished = all(row.state == BulkState.DONE for row in rows)
    return ActionCounts(changed=sum(row.done for row in rows), remaining=0 if is_finished else None)


def bulk_problem(rows: Sequence[QueueSweep]) -> str:
    """Return why one of these bulk operations does not go on by itself, or ""."""
    halted = (row for row in rows if row.state in {BulkState.FAILED, BulkState.STOPPED})
    return next((row.error or "The operation was stopped." for row in halted), "")


def record_end(row: QueueSweep) -> None:
    """Record the final count of a bulk operation that outlasted its operator's request.

    The audit log is append-only, so the entry of the request keeps the count of its own time.
    """
    record_result(
        FINISH_BULK,
        conclude(bulk_counts([row]), problem=bulk_problem([row])),
        before={"store": row.store, "op": row.op, "verb": row.verb, "at_most": row.at_most},
        after={"state": row.state, "messages": row.done},
        object="queue",
        name=row.queue,
        actor=row.actor,
        reason=row.reason,
    )


def audited_with_actor[Method: Callable[..., Any]](action: Action) -> Callable[[Method], Method]:
    """Decorate a `Queue` method, so that a call with an `actor` is audited as an operator action.

    A call without an `actor` comes from application code. It is not audited, so that it works even
    if the audit log is unavailable.
    """

    def decorate(method: Method) -> Method:
        @wraps(method)
        def audited(self: Any, *args: Any, **options: Any) -> Any:
            if not options.get("actor"):
                return method(self, *args, **options)
            given = dict(zip(("to",), args, strict=False)) | options
            with queue_intervention(
                action,
                self.store.alias,
                self.name,
                actor=options["actor"],
                reason=options.get("reason", ""),
                **{key: given[key] for key in _RECORDED_OPTIONS if key in given},
            ) as record:
                count = method(self, *args, **options)
                record.after = {} if count is None else {"messages": count}
                record.counts = ONE_CHANGE if count is None else ActionCounts(changed=count)
                return count

        return cast("Method", audited)

    return decorate
