"""Handle another service's verified HTTP request to prepare, commit or cancel a branch.

The branch runs through the same code as in a Celery worker. The calling service can only address
branches of its own transactions.

A prepare gets a no vote if the participant is not registered in this process, or if the calling
service may not use it. That service then sends a cancel, which marks the branch as aborted in the
participants' databases. The mark stops another process, in which the participant is registered,
from preparing the branch later.
"""

import json
import logging
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from coordination import conf
from coordination.exceptions import UnknownParticipant
from coordination.kernel.http_signatures import SignedRequest
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import HttpCaller
from coordination.kernel.transaction_ids import branch_gid, is_gid, node_of, parse_branch_gid
from coordination.security.tracebacks import VOTE_REASON_CHARS_MAX
from coordination.transactions import spans
from coordination.transactions.branches import step_failures, tcc, witness_rows
from coordination.transactions.branches.http import CANCEL, COMMIT, PREPARE, VERSION
from coordination.transactions.core.results import Returned
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.errors import RETRYABLE, InDoubt
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.participants import tenancy
from coordination.transactions.participants.http_client import DONE, NOT_YET, REFUSED, result_fields
from coordination.transactions.participants.registry import (
    Participant,
    project_participants,
    registered,
)

logger = logging.getLogger(__name__)

BAD_REQUEST, FORBIDDEN = 400, 403
RETRY_AFTER_S = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchResponse:
    """The HTTP response to a prepare, commit or cancel request, before it is signed."""

    status: int
    body: Mapping[str, Any] = field(default_factory=dict)
    retry_after_s: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchRequest:
    """A parsed request: the action (prepare, commit or cancel) and the branch to apply it to."""

    phase: str
    work: BranchWork
    attempt: int
    """The caller's count, which only labels a traceback."""
    wants_result: bool
    """Older callers do not, and would reject a large response."""


class MalformedRequest(Exception):
    """The request body does not follow the protocol."""


def handle_request(
    request: SignedRequest, caller: HttpCaller, *, traceparent: str | None = None
) -> BranchResponse:
    """Handle a request to prepare, commit or cancel a transaction branch, and return the response.

    The request's signature must already have been verified.
    """
    try:
        call = _parse_body(request.body)
    except MalformedRequest as error:
        return BranchResponse(status=BAD_REQUEST, body={"reason": str(error)})
    if node_of(call.work.gid) != request.sender:
        reason = (
            f"transaction {call.work.gid} does not belong to the calling service {request.sender!r}"
        )
        return BranchResponse(status=FORBIDDEN, body={"reason": reason})
    spans.remember({call.work.gid: traceparent})
    fields: dict[str, Any] = {}
    token = step_failures.http_request.set((call.attempt, fields))
    try:
        response = _run_phase(call, caller)
    except (UnknownParticipant, *RETRYABLE) as error:
        logger.info(
            "%s of transaction %s must be retried later: %s", call.phase, call.work.gid, error
        )
        reason = f"{type(error).__name__}: {error}"
        response = BranchResponse(
            status=NOT_YET, body={"reason": reason}, retry_after_s=RETRY_AFTER_S
        )
    finally:
        step_failures.http_request.reset(token)
    if "reason" in response.body:
        fields["reason"] = response.body["reason"][:VOTE_REASON_CHARS_MAX]
    return replace(response, body={**response.body, **fields})


def _run_phase(call: BranchRequest, caller: HttpCaller) -> BranchResponse:
    participant = _find_participant(call.work.participant, caller)
    if participant is None:
        return _handle_unknown_participant(call)
    work = replace(call.work, using=participant.using, mode=participant.mode)
    if call.phase == PREPARE:
        ballot = action_runner.prepare_branch(work)
        return _with_result(call, _vote_response(ballot), ballot.returned)
    if call.phase == COMMIT:
        # Always check for after-commit tasks. Only the branch's own database records whether it has
        # any.
        result = completion.finish_branch(replace(work, after_commit=True), Outcome.COMMITTED)
        return _with_result(call, _finish_response(result), result.returned)
    return _finish_response(completion.finish_branch(work, Outcome.ABORTED))


def _with_result(
    call: BranchRequest, response: BranchResponse, returned: Returned | None
) -> BranchResponse:
    if not call.wants_result:
        return response
    return replace(response, body={**response.body, **result_fields(returned)})


def _find_participant(name: str, caller: HttpCaller) -> Participant | None:
    """Return the named participant if it is registered here and the caller may use it."""
    participant = registered().get(name)
    if participant is None or participant.route is not None or not caller.may_call(name):
        return None
    # Do not forward to another HTTP service: two services could pass a request back and forth.
    return None if conf.current().http_service(name) is not None else participant


def _handle_unknown_participant(call: BranchRequest) -> BranchResponse:
    name = call.work.participant
    reason = f"participant {name!r} is not registered here, or the caller is not allowed to use it"
    if call.phase == PREPARE:
        return BranchResponse(status=REFUSED, body={"reason": reason})
    if call.phase == COMMIT:
        raise UnknownParticipant(reason, name=name)
    for work, participant in _possible_locations(call.work):
        _block_branch(work, participant, reason)
    return BranchResponse(status=DONE)


def _possible_locations(work: BranchWork) -> Iterator[tuple[BranchWork, Participant]]:
    """Yield a `(work, participant)` pair for each place where the branch could have run.

    A place is a database alias and a participant mode, such as XA, that a local participant uses.
    Each pair has a copy of `work` with that alias and mode, and one such participant.
    """
    locations = {(one.using, one.mode): one for one in project_participants()}
    # XA goes first: a prepared transaction holds the branch's lock, which the other modes need.
    for (using, mode), participant in sorted(
        locations.items(), key=lambda location: location[1].mode is not Mode.XA
    ):
        yield replace(work, using=using, mode=mode), participant


def _block_branch(work: BranchWork, participant: Participant, reason: str) -> None:
    """Roll the branch back in one database if it exists there, and block any later prepare.

    Raises InDoubt if the branch exists and only the participant's own code can undo it.
    """
    gid = branch_gid(work.gid, work.seq)
    if work.mode is Mode.XA:
        # Only the database that prepared the branch can finish it, even on the same server.
        if witness_rows.is_prepared(work.using, gid):
            completion.finish_branch(work, Outcome.ABORTED)
        if witness_rows.write_tombstone(work.using, gid) != witness_rows.TOMBSTONE:
            raise InDoubt(
                f"branch {gid} is committed on {work.using}, so it cannot be aborted; {reason}"
            )
    elif tcc.abort_unless_reserved(work, reason, participant).actual is not ActualOutcome.ABORTED:
        raise InDoubt(
            f"branch {gid} may be reserved on {work.using}, and only its participant's own code "
            f"can cancel the reservation; {reason}"
        )


def _vote_response(ballot: BranchBallot) -> BranchResponse:
    if ballot.vote is not Vote.NO:
        return BranchResponse(status=DONE, body={"vote": ballot.vote})
    committed = {"committed": True} if ballot.actual is ActualOutcome.HEURISTIC_COMMIT else {}
    payload = {"vote": ballot.vote, "reason": ballot.reason, **committed}
    return BranchResponse(status=REFUSED, body=payload)


def _finish_response(result: BranchResult) -> BranchResponse:
    if result.actual.heuristic:
        return BranchResponse(
            status=REFUSED, body={"actual": result.actual, "reason": result.reason}
        )
    return BranchResponse(status=DONE, body={"actual": result.actual})


def _parse_body(body: bytes) -> BranchRequest:
    try:
        payload = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise MalformedRequest("the body is not valid JSON") from error
    if not isinstance(payload, dict):
        raise MalformedRequest("the body must be a JSON object")
    if payload.get("version") != VERSION:
        raise MalformedRequest(
            f"version must be {VERSION}, not {short_repr(payload.get('version'), 20)}"
        )
    phase = payload.get("phase")
    if phase not in (PREPARE, COMMIT, CANCEL):
        raise MalformedRequest(
            f"phase must be prepare, commit or cancel, not {short_repr(phase, 20)}"
        )
    gid, branch = payload.get("gid"), payload.get("branch")
    parsed = parse_branch_gid(branch) if isinstance(branch, str) else None
    if not is_gid(gid) or parsed is None or parsed[0] != gid:
        raise MalformedRequest(
            f"branch {short_repr(branch)} does not belong to transaction {short_repr(gid)}"
        )
    name, args = payload.get("participant"), payload.get("args")
    if not isinstance(name, str) or not isinstance(args, dict):
        raise MalformedRequest("participant must be a string and args must be an object")
    remaining_ms = payload.get("remaining_ms") if phase == PREPARE else 0
    if not isinstance(remaining_ms, int):
        raise MalformedRequest(
            f"remaining_ms must be an integer, not {short_repr(remaining_ms, 20)}"
        )
    work = BranchWork(
        gid=parsed[0],
        seq=parsed[1],
        participant=name,
        using="",
        mode=Mode.XA,
        form=Form.PREPARE,
        args=tenancy.with_tenant(args),  # this request's tenant, not one that the sender names
        remaining_ms=remaining_ms,
    )
    attempt = payload.get("attempt")
    attempt = attempt if type(attempt) is int and 0 < attempt < 2**31 else 1
    return BranchRequest(
        phase=phase, work=work, attempt=attempt, wants_result=payload.get("wants_result") is True
    )
