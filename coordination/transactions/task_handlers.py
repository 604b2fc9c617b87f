"""Handlers of the JSON Celery tasks that other apps call: begin, status and cancel."""

from collections.abc import Sequence
from typing import Any

from coordination.base.celery_api import callers, signatures
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.exceptions import InvalidArgument, NotPermitted
from coordination.kernel import typed_values
from coordination.kernel.names import name_text
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import is_gid
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ActionCounts
from coordination.security.redaction import redact
from coordination.transactions.api import distributed_transaction
from coordination.transactions.core.live_commit import LiveCommit
from coordination.transactions.core.steps import Step
from coordination.transactions.core.types import OPERATOR_REASON, Outcome, TransactionStatus
from coordination.transactions.deciding import interventions, lookup
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.diagnostics.explanation import Explanation
from coordination.transactions.execution import action_runner
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.encrypted_values import decrypt_result
from coordination.transactions.stores.tables import Transaction

_NAME_ARGUMENTS = {"concord.queue.publish": "queue", "concord.counter.add": "counter"}
"""The argument in which each built-in participant takes the name of its queue or counter."""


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
            "the Celery task that begins a transaction never waits for the outcome. Remove wait=, "
            "and pass then= to run another task once the outcome is decided."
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
        participant = _participant_name(branch)
        _require_in_scope(participant, branch.get("args", {}))
        steps.append(transaction.enlist(participant, **_enlist_arguments(branch, steps)))
    return {"gid": transaction.submit()}


def _require_in_scope(participant: str, args: dict[str, Any]) -> None:
    """Raise NotPermitted unless the calling service may use this participant.

    For a built-in participant, the service must also be allowed to use the queues or the counter
    named in `args`.
    """
    if callers.scope() is None:
        return
    callers.require_name(participant)
    if (argument := _NAME_ARGUMENTS.get(participant)) is None:
        return
    callers.require_name(args.get(argument))
    declared = args.get("declared")
    if isinstance(declared, dict) and declared.get("dead_letter") is not None:
        callers.require_name(declared["dead_letter"])


def _is_out_of_scope(gid: str, commit: LiveCommit | None) -> bool:
    """Return whether the calling service lacks permission to use the transaction `gid`.

    `SIGNING["CALLERS"]` lists the transaction names that each service may use.
    """
    if callers.scope() is None:
        return False
    using, name = store().using, None
    if commit is not None:
        name = commit.name
    elif is_gid(gid):
        with translate_connection_errors(using):
            rows = Transaction.objects.using(using).filter(gid=gid)
            name = rows.values_list("name", flat=True).first()
    if name is None:
        raise _unknown(gid)
    return not callers.may_use_name(name)


def transaction_status(gid: str, *, results: bool = False) -> dict[str, Any]:
    """Return a transaction's status and what it waits for, and with `results`, those of its steps.

    Raises InvalidArgument if the transaction is unknown, and NotPermitted if `SIGNING["CALLERS"]`
    does not allow the calling service to use the transaction's name.
    """
    commit = lookup.find(gid)
    if _is_out_of_scope(gid, commit):
        raise NotPermitted(
            f"Caller {callers.signer()!r} may not read transaction {gid}, because the "
            "transaction's name matches none of the caller's NAMES in COORDINATION['SIGNING']."
        )
    if commit is None:
        status = _require_known(gid, store().status(gid) if is_gid(gid) else None)
        explanation = stuck_transactions.explain_transaction(gid)
    else:
        status = commit.status
        explanation = stuck_transactions.explain_commit(commit)
    response = _status_response(gid, status)
    waits = _waits_response(explanation)
    if not results:
        return response | {"waits": waits}
    values: list[Any] | None = None
    if status.outcome is Outcome.COMMITTED:
        values = [None] * len(commit.parts) if commit else _results_response(gid)
    return response | {"waits": waits, "results": values}


def _results_response(gid: str) -> list[Any]:
    """Return each branch's result, or None for one that has no usable result yet."""
    rows = sorted(store().results(gid).items())
    returned = [decrypt_result(gid, seq, row.stored) or {} for seq, row in rows]
    return [typed_values.without_types(result.get("value")) for result in returned]


def _waits_response(explanation: Explanation) -> dict[str, Any] | None:
    if not explanation.next:
        return None
    retry_ms = explanation.retry_ms
    return {
        "next": explanation.next,
        "who": explanation.who,
        "blocks": explanation.causes,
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
    repeat. If `SIGNING["CALLERS"]` does not allow the calling service to use the transaction's
    name, the service needs permission to resolve transactions as an operator, and the cancel is
    recorded in the audit log.
    """
    if not isinstance(reason, str):
        raise InvalidArgument(f"reason must be a str, not {short_repr(reason)}.")
    commit = lookup.find(gid)
    if not _is_out_of_scope(gid, commit):
        return _status_response(gid, _cancel(gid, commit, reason))
    action, actor = Action.RESOLVE_TRANSACTION, callers.signer()
    with intervention(action, object="transaction", name=gid, actor=actor, reason=reason) as record:
        callers.require_action(action)
        status = _cancel(gid, commit, f"{OPERATOR_REASON}{actor}: {reason}", actor=actor or "")
        record.after = {"outcome": status.outcome}
        record.counts = ActionCounts(changed=int(status.decided_now))
        if status.outcome is Outcome.COMMITTED:
            record.problem = "The transaction was already committed."
    return _status_response(gid, status)


def _cancel(
    gid: str, commit: LiveCommit | None, reason: str, *, actor: str = ""
) -> TransactionStatus:
    if commit is not None:
        return interventions.decide(commit, Outcome.ABORTED, reason=reason, actor=actor)
    status = action_runner.cancel(gid, reason=reason) if is_gid(gid) else None
    return _require_known(gid, status)


def _participant_name(branch: object) -> str:
    if (
        not isinstance(branch, dict)
        or set(branch) - {"participant", "args", "after", "pivot"}
        or not isinstance(branch.get("args", {}), dict)
    ):
        raise InvalidArgument(
            'a branch must be a dict with the key "participant" and optionally "args" (a dict), '
            f'"after" and "pivot", not {short_repr(redact(branch), 200)}.'
        )
    name: str = branch.get("participant", "")
    return name


def _enlist_arguments(branch: dict[str, Any], steps: Sequence[Step]) -> dict[str, Any]:
    """Convert a branch, as given to the Celery task, into keyword arguments for `enlist`.

    Each number in `branch["after"]` is replaced with the matching `Step` from `steps`.
    """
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
                "a branch's `after` must be a list of the numbers of earlier branches, "
                "counted from 1, not "
                f"{short_repr(after)}."
            )
        args["after"] = [steps[number - 1] for number in after]
    return args


def _require_known(gid: str, status: TransactionStatus | None) -> TransactionStatus:
    if status is None:
        raise _unknown(gid)
    return status


def _unknown(gid: str) -> InvalidArgument:
    return InvalidArgument(
        f"transaction {short_repr(gid)} is unknown: it was never begun, or was deleted after "
        "its retention period."
    )


def _status_response(gid: str, status: TransactionStatus) -> dict[str, Any]:
    return {
        "gid": gid,
        "outcome": status.outcome,
        "reason": status.reason,
        "applied": status.ended,
        "unfinished": status.unfinished,
    }
