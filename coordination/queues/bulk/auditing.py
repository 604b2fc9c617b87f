"""Records operators' actions on queues in the audit log."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import wraps
from typing import Any, Final, cast

from coordination.audit.actions import FINISH_BULK, Action, EntryStatus
from coordination.audit.api import RunningIntervention, intervention, record_result
from coordination.queues.bulk.tables import BulkState, QueueSweep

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


def record_end(row: QueueSweep) -> None:
    """Record the final count of a bulk operation that outlasted its operator's request.

    The audit log is append-only, so the entry of the request keeps the count of its own time.
    """
    record_result(
        FINISH_BULK,
        EntryStatus.DONE if row.state == BulkState.DONE else EntryStatus.FAILED,
        before={"store": row.store, "op": row.op, "verb": row.verb, "at_most": row.at_most},
        after={"state": row.state, "messages": row.done},
        object="queue",
        name=row.queue,
        actor=row.actor,
        reason=row.reason,
        error=row.error,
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
                return count

        return cast("Method", audited)

    return decorate
