"""HTTP branches: prepare, then commit or cancel, in a service written in any language.

The service's response is recorded as the branch's vote or result; nothing else is stored. A request
is repeated until its response is recorded, so the service must be idempotent for each branch. A
prepare may arrive after the cancel of its branch, and the service must reject it.
"""

import math
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from coordination.exceptions import UnknownParticipant
from coordination.failpoints import hit
from coordination.kernel import typed_values
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import branch_gid
from coordination.runtime import deadlines
from coordination.security.hidden_values import secrets_in
from coordination.security.tracebacks import stored_text
from coordination.transactions import spans
from coordination.transactions.branches import step_failures
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchWork,
    Outcome,
    Vote,
)
from coordination.transactions.errors import RetryLater
from coordination.transactions.participants import http_client

PREPARE, COMMIT, CANCEL = "prepare", "commit", "cancel"
REASON_CHARS_MAX = 500
VERSION = 1
CALLS_MAX = 16
"""How many services of one transaction are called concurrently."""


_VOTES = {"": Vote.YES, "yes": Vote.YES, "read_only": Vote.READ_ONLY}


@spans.traced_prepare
def prepare(work: BranchWork) -> BranchBallot:
    """Send a prepare request to the branch's HTTP service, and return the service's vote.

    Raises RetryLater if the service did not respond, or sent an unknown vote.
    """
    if work.remaining_ms <= 0:
        # An earlier call may have prepared the branch, so it still has to be cancelled.
        reason = "the deadline passed before the service voted"
        return BranchBallot(seq=work.seq, vote=Vote.NO, reason=reason)
    if work.decryption_error:
        reason = f"DecryptionFailed: {work.decryption_error}"
        return BranchBallot(seq=work.seq, vote=Vote.NO, reason=reason)
    hit("branch.prepare.before")
    response = _call(work, PREPARE, work.remaining_ms)
    hit("branch.prepare.after")
    if not response.accepted:
        reason = _reason(work, response) or f"{work.participant} refused"
        # A cancel is still sent, because a call that timed out may still be running in the service.
        actual = ActualOutcome.HEURISTIC_COMMIT if response.committed else None
        return BranchBallot(
            seq=work.seq, vote=Vote.NO, actual=actual, reason=reason, returned=response.returned
        )
    vote = _VOTES.get(response.vote)
    if vote is None:
        raise RetryLater(
            f"{work.participant} answered 200 with the unknown vote {short_repr(response.vote, 40)}"
        )
    actual = ActualOutcome.READ_ONLY if vote is Vote.READ_ONLY else None
    return BranchBallot(seq=work.seq, vote=vote, actual=actual, returned=response.returned)


def finish(work: BranchWork, outcome: Outcome) -> BranchResult:
    """Send commit or cancel to the service. Raises RetryLater if it did not respond."""
    committed = outcome is Outcome.COMMITTED
    phase = COMMIT if committed else CANCEL
    response = _call(work, phase, None)
    if response.accepted:
        returned = response.returned if committed else None
        return BranchResult(seq=work.seq, actual=ActualOutcome(outcome.value), returned=returned)
    actual = ActualOutcome.HEURISTIC_ROLLBACK if committed else ActualOutcome.HEURISTIC_COMMIT
    given = _reason(work, response) or "no reason given"
    reason = f"the service answered {phase} with 409: {given}"
    return BranchResult(seq=work.seq, actual=actual, reason=reason)


def prepare_all(works: Sequence[BranchWork]) -> list[BranchBallot | RetryLater]:
    """Send prepare requests to several services concurrently, and return their votes.

    For a service that did not respond, the list has a RetryLater instead.
    """
    return _call_concurrently(prepare, works)


def finish_all(works: Sequence[BranchWork], outcome: Outcome) -> list[BranchResult | RetryLater]:
    """Send commit or cancel to several services concurrently, and return their results.

    For a service that did not respond, the list has a RetryLater instead.
    """
    return _call_concurrently(
        lambda work: spans.traced_finish(work, outcome, partial(finish, work, outcome)), works
    )


def _call(work: BranchWork, phase: str, remaining_ms: int | None) -> http_client.ServiceResponse:
    body, save = request_body(work, phase), partial(step_failures.save_reported, work)
    return http_client.call(work.participant, body, remaining_ms=remaining_ms, on_failure=save)


def _reason(work: BranchWork, response: http_client.ServiceResponse) -> str:
    """Return the start of a service's reason, without the secrets of the branch's arguments."""
    secrets = secrets_in(typed_values.unwrap(work.args))
    return stored_text(response.reason, secrets, REASON_CHARS_MAX)


def _call_concurrently[T](
    request: Callable[[BranchWork], T], works: Sequence[BranchWork]
) -> list[T | RetryLater]:
    """Call `request` for each branch concurrently, and return the results in order.

    The calls may run in a thread pool, and do not use Django's connections.
    """
    until = deadlines.cap(math.inf)  # a new thread does not inherit it

    def call_one(work: BranchWork) -> T | RetryLater:
        try:
            return deadlines.run(partial(request, work), until=until)
        except RetryLater as error:
            return error
        except UnknownParticipant as unknown:  # another process may know the service's URL
            return RetryLater(str(unknown))

    if len(works) < 2:
        return [call_one(work) for work in works]
    with ThreadPoolExecutor(min(len(works), CALLS_MAX)) as threads:
        return list(threads.map(call_one, works))


def request_body(work: BranchWork, phase: str) -> dict[str, object]:
    """Build the JSON body that asks an HTTP participant to run one `phase` of its branch."""
    returned = work.returned if work.local is None else work.local.returned.get(work.seq)
    has_result = phase != PREPARE and returned is not None and "value" in returned
    return {
        "version": VERSION,
        "phase": phase,
        "gid": work.gid,
        "branch": branch_gid(work.gid, work.seq),
        "participant": work.participant,
        "args": typed_values.without_types(work.require_args()),
        "remaining_ms": work.remaining_ms if phase == PREPARE else None,
        "attempt": work.attempt,
        "wants_result": True,
        **http_client.result_fields(returned if has_result else None),
    }
