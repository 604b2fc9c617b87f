"""Handlers of the JSON Celery tasks that other apps call: begin, status and cancel."""

from collections.abc import Sequence
from typing import Any

from coordination.celery_support import signatures
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import name_text
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import is_gid
from coordination.transactions.api import distributed_transaction
from coordination.transactions.core.saga_order import Step
from coordination.transactions.core.types import TransactionStatus
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.diagnostics.explanation import Explanation
from coordination.transactions.execution import action_runner
from coordination.transactions.stores.backends import store


def begin_transaction(
    name: str,
    branches: list[dict[str, Any]],
    *,
    op_id: str,
    key: str | None = None,
    then: dict[str, Any] | None = None,
    **options: Any,
) -> dict[str, Any]:
    """Begin a transaction, at most once for `key` (or else `op_id`). Raises CoordinationError.

    Args:
        name: the kind of transaction.
        branches: [{"participant", "args"}]. In a saga each may also have "after" (the
            numbers of its predecessors) and "pivot".
        op_id: the idempotency key of this call.
        key: the transaction's idempotency key, as for `distributed_transaction`.
        then: the Celery signature to send after the decision, as a dict. Its task must be allowed
            by the CONTINUATIONS setting.
        **options: protocol, deadline and register.
    """
    op = name_text(op_id)
    if key is None and not op:
        raise InvalidArgument(
            "a key or an op_id is required to make the call idempotent; op_id is "
            f"{short_repr(op_id)}."
        )
    if "wait" in options:
        raise InvalidArgument(
            "the begin task never waits: remove wait=, and pass then= to continue after the "
            "decision."
        )
    transaction = distributed_transaction(
        name,
        key=f"op:{op}" if key is None else key,
        wait=False,
        then=None if then is None else signatures.parse_allowed(then),
        **options,
    )
    if not isinstance(branches, list):
        raise InvalidArgument(f"branches must be a list, not {type(branches).__name__}.")
    steps: list[Step] = []
    for branch in branches:
        steps.append(
            transaction.enlist(_participant_name(branch), **_enlist_arguments(branch, steps))
        )
    return {"gid": transaction.submit()}


def transaction_status(gid: str) -> dict[str, Any]:
    """Return a transaction's status and what it waits for.

    Raises InvalidArgument if the transaction is unknown.
    """
    response = _status_response(
        gid, _require_known(gid, store().status(gid) if is_gid(gid) else None)
    )
    return response | {"waits": _waits_response(stuck_transactions.explain_transaction(gid))}


def _waits_response(explanation: Explanation) -> dict[str, Any] | None:
    if not explanation.next:
        return None
    retry_ms = explanation.retry_ms
    return {
        "next": explanation.next,
        "who": explanation.who,
        "blocks": list(explanation.blocks),
        "since": explanation.since_ms / 1000,
        "retry": None if retry_ms is None else retry_ms / 1000,
        "stuck": explanation.stuck,
        "holds_up": [branch.sentence for branch in explanation.radius],
    }


def cancel_transaction(
    gid: str, reason: str = "cancelled by a task", *, op_id: str | None = None
) -> dict[str, Any]:
    """Abort a transaction unless it is already decided, and return its status.

    `op_id`, the idempotency key of a task call, is ignored because a cancel is always safe to
    repeat.
    """
    if not isinstance(reason, str):
        raise InvalidArgument(f"reason must be a str, not {short_repr(reason)}.")
    status = action_runner.cancel(gid, reason=reason) if is_gid(gid) else None
    return _status_response(gid, _require_known(gid, status))


def _participant_name(branch: object) -> str:
    if (
        not isinstance(branch, dict)
        or set(branch) - {"participant", "args", "after", "pivot"}
        or not isinstance(branch.get("args", {}), dict)
    ):
        raise InvalidArgument(
            'a branch must be a dict with the key "participant" and optionally "args" (a dict), '
            f'"after" and "pivot", not {short_repr(branch, 200)}.'
        )
    name: str = branch.get("participant", "")
    return name


def _enlist_arguments(branch: dict[str, Any], steps: Sequence[Step]) -> dict[str, Any]:
    """Build the arguments of `enlist`, replacing step numbers in "after" with their steps."""
    args = dict(branch.get("args", {}))
    if reserved := {"after", "pivot"} & set(args):
        raise InvalidArgument(
            f"a participant's argument cannot be called {min(reserved)!r}: the name is reserved."
        )
    if "pivot" in branch:
        args["pivot"] = branch["pivot"]
    after = branch.get("after")
    if after is not None:
        numbers = range(1, len(steps) + 1)
        if not isinstance(after, list) or any(
            type(number) is not int or number not in numbers for number in after
        ):
            raise InvalidArgument(
                "after must be a list of the numbers of earlier branches, counted from 1, not "
                f"{short_repr(after)}."
            )
        args["after"] = [steps[number - 1] for number in after]
    return args


def _require_known(gid: str, status: TransactionStatus | None) -> TransactionStatus:
    if status is None:
        raise InvalidArgument(
            f"transaction {short_repr(gid)} is unknown: it was never begun, or was deleted after "
            "its retention period."
        )
    return status


def _status_response(gid: str, status: TransactionStatus) -> dict[str, Any]:
    return {
        "gid": gid,
        "outcome": status.outcome,
        "reason": status.reason,
        "applied": status.ended,
        "unfinished": status.unfinished,
    }
