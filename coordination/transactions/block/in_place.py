"""Run participants directly in the open transactions of a block, instead of as branches."""

import json
from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext
from typing import Any

from django.db import transaction

from coordination import conf
from coordination.connections.django_db import testcase
from coordination.exceptions import InvalidArgument
from coordination.kernel.transaction_ids import branch_gid
from coordination.transactions.branches.xa_attempt import describe_error
from coordination.transactions.core import results
from coordination.transactions.core.results import Returned
from coordination.transactions.core.types import Mode
from coordination.transactions.errors import aborted_error
from coordination.transactions.messaging import dispatch
from coordination.transactions.participants.branch_plan import Enlistment
from coordination.transactions.participants.context import Context, VotedNo
from coordination.transactions.participants.registry import lookup


def run_body(name: str, enlistment: Enlistment, context: Context, args: dict[str, Any]) -> Any:
    """Return what the participant returns. Raises TransactionAborted if it fails."""
    try:
        return context.call(lookup(enlistment.participant).body, args)
    except Exception as error:  # noqa: BLE001 - any exception of a body is a no vote
        cause = None if isinstance(error, VotedNo) else error
        reason = f"{enlistment.participant} voted no: {describe_error(error)}"
        raise aborted_error(
            name,
            reason,
            gid=context.gid,
            participant=enlistment.participant,
            exception_class=None if cause is None else type(cause).__name__,
        ) from cause


def run_in_test_case(name: str, gid: str, enlistments: Sequence[Enlistment]) -> dict[int, Returned]:
    """Run all steps in savepoints, because a `TestCase` never commits. Return their results."""
    settings = conf.current().transactions
    pending = list(enlistments)
    returned: dict[int, Returned] = {}
    with ExitStack() as stack:
        for seq, enlistment in enumerate(pending, start=1):
            _require_test_database(enlistment)
            stack.enter_context(transaction.atomic(using=enlistment.using))
            args = json.loads(enlistment.args_json)
            if enlistment.sources:
                args = results.substitute(args, returned)
            branch = branch_gid(gid, seq, None)
            context = Context(gid=gid, branch=branch, remaining_ms=settings.deadline_ms)
            finish = _finisher(enlistment, context, args)
            is_external = lookup(enlistment.participant).external
            if is_external:  # it is undone even if it fails
                stack.push(finish)
            with transaction.atomic(using=enlistment.using) if is_external else nullcontext():
                value = run_body(name, enlistment, context, args)
            returned[seq] = results.encode(value, bytes_max=settings.arguments_bytes_max)
            context._returned = returned[seq]
            if not is_external:
                stack.push(finish)
            pending += context.enlisted
    return returned


def _require_test_database(enlistment: Enlistment) -> None:
    if not enlistment.using or not testcase.is_open(enlistment.using):
        raise InvalidArgument(
            f"participant {enlistment.participant!r} works outside the databases of this TestCase, "
            "so its work could not be rolled back. Add its alias to `databases`, or use a "
            "TransactionTestCase.",
            name=enlistment.participant,
        )


def _finisher(
    enlistment: Enlistment, context: Context, args: dict[str, Any]
) -> Callable[..., None]:
    """Return an `__exit__` function that confirms the step, or undoes it after an error."""
    participant = lookup(enlistment.participant)

    def send_signatures() -> None:
        for payload in context.signatures:
            dispatch.send_signature(payload)

    def finish(error_class: type[BaseException] | None, *_: object) -> None:
        context.remaining_ms = None
        step = participant.cancel if error_class else participant.confirm
        if step is not None and enlistment.mode is not Mode.XA:
            context.call(step, args)
        if context.signatures:
            transaction.on_commit(send_signatures, using=enlistment.using)

    return finish
