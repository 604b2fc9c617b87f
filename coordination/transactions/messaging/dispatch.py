"""Send Celery messages: requests to participants, and the `then` task that follows a decision.

The sweeper resends any message that the broker loses or rejects, based on the transaction's stored
rows. A broker outage therefore only delays a transaction, so it is logged and never raised to the
caller.
"""

import logging
from collections.abc import Mapping, Sequence
from typing import Any

from coordination.base.celery_api import routing
from coordination.connections.celery.names import SoftTimeLimitExceeded
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.kernel import typed_values
from coordination.transactions import spans
from coordination.transactions.core.types import Outcome, Phase
from coordination.transactions.messaging import peer_signatures

logger = logging.getLogger(__name__)

TASKS = {
    Phase.PREPARE: "coordination.branch.prepare",
    Phase.PRECOMMIT: "coordination.branch.precommit",
    Phase.FINISH: "coordination.branch.finish",
}
QUEUES = {Phase.PREPARE: "prepare", Phase.PRECOMMIT: "finish", Phase.FINISH: "finish"}
"""The Celery queue for each phase of a transaction.

Prepared branches hold locks, so the messages that finish them have their own queue and never wait
behind prepare requests.
"""
VOTE_TASK = "coordination.transaction.vote"
RETRY_ARGUMENT = "retry"
"""Marks a request for branches that have failed before. Only the sweeper's own threads read it."""


def queue_of(phase: Phase, node: str) -> str:
    """Return the name of the Celery queue on which `node` receives requests for a phase."""
    return f"{node}.{QUEUES[phase]}"


def send(
    phase: Phase,
    seqs_by_gid: Mapping[str, Sequence[int]],
    *,
    node: str,
    brief: Mapping[str, Any] | None = None,
    is_retry: bool = False,
) -> bool:
    """Send a Celery message that asks the workers of `node` to run a phase for some branches.

    Return whether the broker accepted the message. Pass `brief`, the data needed to run one
    transaction's branches, if `node` is another project that cannot read the coordinator's tables.
    The message is then signed.
    """
    hit("tx.publish.before")
    task, queue = TASKS[phase], queue_of(phase, node)
    (gid, seqs), *more = seqs_by_gid.items()
    arguments: dict[str, Any] = {"gid": gid, "seqs": list(seqs)}
    if more:
        arguments["more"] = [[gid, list(seqs)] for gid, seqs in more]
    if is_retry:
        arguments[RETRY_ARGUMENT] = True
    if brief is None:
        accepted = _send_task(
            task, arguments, gid=gid, queue=queue, traceparents=spans.traceparents(seqs_by_gid)
        )
    else:
        arguments |= {"brief": dict(brief), "traceparent": spans.traceparent_of(gid)}
        message = peer_signatures.sign_message(task, node, arguments)
        accepted = _send_task(task, {"sealed": message}, gid=gid, queue=queue)
    hit("tx.publish.after")
    return accepted


def report(kind: str, *, gid: str, seq: int, node: str, facts: Mapping[str, Any]) -> bool:
    """Send a branch's vote or result to the other project (`node`) that began the transaction.

    Return whether the broker accepted the message.
    """
    arguments = {"gid": gid, "seq": seq, "kind": kind, "facts": dict(facts)}
    message = peer_signatures.sign_message(
        VOTE_TASK, node, arguments | {"traceparent": spans.traceparent_of(gid)}
    )
    return _send_task(VOTE_TASK, {"sealed": message}, gid=gid, queue=f"{node}.decide")


def send_signature(
    payload: Mapping[str, Any], *, task_id: str | None = None, result: Any = None
) -> bool:
    """Send the Celery task that the serialized signature `payload` describes.

    `result`, if given, becomes the task's first argument, unless the signature is immutable. Return
    whether the task was sent; a failure is logged and not raised.
    """
    payload = typed_values.unwrap(payload)
    args = (result,) if result is not None else ()
    try:
        routing.send_signature(payload, args=args, task_id=task_id)
    except CoordinationError as error:
        logger.warning(
            "Could not send task %s; the sweeper will retry: %s", payload.get("task"), error
        )
        return False
    except SoftTimeLimitExceeded:
        raise
    except Exception:
        logger.exception(
            "Could not send task %s because of an unexpected error; check its signature "
            "(the Celery task's name, arguments and options).",
            payload.get("task"),
        )
        return False
    return True


def continuation_argument(gid: str, outcome: Outcome, reason: str) -> dict[str, Any]:
    """Build the argument that a transaction's `then` task receives."""
    return {"ok": outcome is Outcome.COMMITTED, "gid": gid, "code": str(outcome), "reason": reason}


def _send_task(
    name: str,
    kwargs: dict[str, Any],
    *,
    gid: str,
    queue: str,
    traceparents: Mapping[str, str] | None = None,
) -> bool:
    # Celery would otherwise format all arguments again for its logs. The gid is enough.
    kwargs_repr = f"{{'gid': {gid!r}, ...}}"
    try:
        routing.send_direct(
            name,
            kwargs,
            queue=queue,
            ignore_result=True,
            argsrepr="()",
            kwargsrepr=kwargs_repr,
            headers={spans.MESSAGE_HEADER: traceparents} if traceparents else None,
        )
    except CoordinationError as error:
        logger.warning(
            "Could not send %s to queue %s; the sweeper will retry: %s", name, queue, error
        )
        return False
    return True
