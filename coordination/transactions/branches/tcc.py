"""`tcc`: reserve, then confirm or cancel, each in one local transaction with its barrier row.

The barrier makes each step happen at most once and settles the races of messages: a cancel that
overtakes its reserve puts the reserve's row there itself, so the late reserve does nothing.

A participant that works `elsewhere`, in a store that shares no transaction with the barrier, may
have reserved though its barrier was undone. So it is told of every cancel, and makes its own steps
safe to repeat and to come late.
Source: the sub-transaction barrier of dtm (Ye Dongfu, 2021), with the row checked before the body.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from django.db import DatabaseError, InterfaceError, connections, transaction

from coordination.connections import blocks, database, deadlines
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.failpoints import hit
from coordination.transactions import traces
from coordination.transactions.branches import barrier, blocked, confinement
from coordination.transactions.branches.answer import (
    Busy,
    EndedOtherwise,
    InDoubt,
    NotDone,
    Unanswered,
)
from coordination.transactions.branches.barrier import CANCEL, CONFIRM, TRY, Rows
from coordination.transactions.branches.body import Unusable, decided_ms, words
from coordination.transactions.context import Context, VotedNo
from coordination.transactions.enlisting import enlist
from coordination.transactions.participants import Participant
from coordination.transactions.types import Actual, Ballot, Form, Outcome, Result, Vote, Work

SILENCE = (StoreUnavailable, OutcomeUnknown)
"""What a step raises when a store that it works in does not answer."""


@traces.prepares
def prepare(work: Work, participant: Participant) -> Ballot:
    """Reserve once and vote; a repeated message gets the first answer.

    Raises Busy when another attempt is at it, InDoubt when the reply to the commit was lost,
    Unanswered with the no when it comes of a store's silence.
    """
    gid = work.branch_gid
    if database.in_transaction(work.using):
        reason = f"{work.using} is inside atomic() or has autocommit off"
        if work.form is Form.PIVOT:
            raise InDoubt(reason)  # another attempt may have acted, and cannot be seen from here
        return Ballot(seq=work.seq, vote=Vote.NO, reason=reason)
    if work.remaining_ms <= 0:
        reason = "the deadline had passed before it could run"
        if work.form is Form.PIVOT:
            return give_up(work, reason, participant)
        return Ballot(seq=work.seq, vote=Vote.NO, reason=reason)
    context = Context(gid=work.gid, branch=gid, remaining_ms=work.remaining_ms)
    try:
        fresh = reserve(work, context, participant, limit_ms=work.remaining_ms)
    except Busy:
        raise
    except Exception as error:
        if barrier.unreachable(work.using, error):
            raise InDoubt(str(error)) from error
        reason = context.refusal or words(error) + blocked.afterthought(work, error)
        ballot = _failed(work, gid, reason, participant)
        if isinstance(error, SILENCE) and ballot.vote is Vote.NO:
            raise Unanswered(words(error), ballot) from error
        return ballot
    if not fresh:
        return _repeated(work, gid, participant)
    hit("branch.prepare.after")
    signed = bool(context.signatures)
    return Ballot(seq=work.seq, vote=Vote.YES, after_commit=signed, enlisted=context.joined)


def reserve(
    work: Work, context: Context, participant: Participant, *, limit_ms: int | None
) -> bool:
    """Run the body with its barrier, in `limit_ms` if there is one; False: the barrier stood.

    Raises what the body raises, VotedNo or Unusable when its work may not be kept, Busy when
    another attempt is at it. Nothing is left then.
    """
    with _transaction(work, context, limit_ms) as rows:
        if not rows.put(TRY, TRY):
            return False
        hit("branch.prepare.before")
        confinement.run(participant, work, context)
        if context.refusal is not None:
            raise VotedNo(context.refusal)
        if context.remaining == 0:
            raise Unusable("its body returned after the deadline")
        enlist(work, context)
        rows.require_kept(TRY)
        if context.signatures:
            rows.keep_signatures(json.dumps(context.signatures))
    return True


@contextmanager
def _transaction(work: Work, context: Context, limit_ms: int | None = None) -> Iterator[Rows]:
    """That of a step. `limit_ms`: how long each statement may take; None: it is decided."""
    statement_ms = decided_ms(work) if limit_ms is None else limit_ms
    lock_ms = barrier.FINISH_LOCK_MS if limit_ms is None else limit_ms
    guard = blocked.guard(work, context, statement_ms)
    atomic = transaction.atomic(using=work.using, durable=True)
    with blocks.ended(work.using), guard, atomic:
        yield barrier.take(
            work.using, context.branch, lock_ms=lock_ms, statement_ms=statement_ms, idle_ms=limit_ms
        )


def give_up(work: Work, reason: str, participant: Participant | None) -> Ballot:
    """Vote no and see that it stays so, unless the branch is reserved by now.

    `participant`: None where this process does not know it. Raises Busy while an attempt runs,
    InDoubt when nothing could be learned.
    """
    gid = work.branch_gid
    if _refuse_late_reserve(work.using, gid):
        return _no(work, reason, participant)
    return _repeated(work, gid, participant)


def _refuse_late_reserve(using: str, gid: str) -> bool:
    """Put the cancel's row where a reserve would put its own; False when the reserve was first."""
    try:
        atomic = transaction.atomic(using=using, durable=True)
        with blocks.ended(using), deadlines.bounded(using), atomic:
            limit_ms = barrier.FINISH_LOCK_MS
            rows = barrier.take(using, gid, lock_ms=limit_ms, statement_ms=limit_ms)
            return rows.forbid_reserve()
    except (DatabaseError, InterfaceError) as error:
        barrier.unreachable(using, error)
        raise InDoubt(str(error)) from error


Call = Callable[[Callable[..., Any]], Any]
Step = Callable[[Work, Rows, Call, Participant], Actual]


def finish(work: Work, outcome: Outcome, participant: Participant) -> Result:
    """Confirm or cancel once. Raises Busy or InDoubt when it has to be tried again."""
    return end(work, participant, _confirm if outcome is Outcome.COMMITTED else cancel)


def end(work: Work, participant: Participant, step: Step) -> Result:
    """Take a last step in a transaction of its own. Raises as `finish` does."""
    gid = work.branch_gid
    context = Context(gid=work.gid, branch=gid)
    try:
        with _transaction(work, context) as rows:
            actual = step(work, rows, partial(_call, work, context), participant)
        if actual is Actual.COMMITTED and participant.ended is not None:
            hit("branch.ended.before")
            # Before the end is recorded, so that somebody calls it whoever dies here.
            participant.ended(context, **work.args)
    except Busy:
        raise
    except EndedOtherwise as error:
        return _contradicted(work, gid, error)
    except Exception as error:
        raise undone(work.using, error, words(error)) from error
    return Result(seq=work.seq, actual=actual, reason=_finding(actual))


def _call(work: Work, context: Context, method: Callable[..., Any]) -> None:
    confinement.call(context, method, work.args, connections[work.using])


def undone(using: str, error: Exception, reason: str) -> InDoubt:
    """What to raise for a step that has to be tried again: NotDone if only its code has failed."""
    silent = barrier.unreachable(using, error)
    if silent or isinstance(error, SILENCE):
        return InDoubt(reason)
    return NotDone(reason)


def _contradicted(work: Work, gid: str, told: EndedOtherwise) -> Result:
    """What a store says otherwise, unless the barrier of a confirm is durable.

    Then this process was stopped in the middle of its own for so long that another one has ended
    the branch, and the store has forgotten it by now.
    """
    confirmed = barrier.read(work.using, barrier.REASON, gid, CONFIRM) is not None
    if confirmed and told.actual is Actual.HEURISTIC_ROLLBACK:
        return Result(seq=work.seq, actual=Actual.COMMITTED)
    return Result(seq=work.seq, actual=told.actual, reason=str(told))


def _confirm(work: Work, rows: Rows, call: Call, participant: Participant) -> Actual:
    if not rows.is_reserved():
        return Actual.HEURISTIC_ROLLBACK
    if rows.put(CONFIRM, CONFIRM):
        assert participant.confirm is not None
        call(participant.confirm)
        rows.require_kept(CONFIRM)
    return Actual.COMMITTED


def cancel(work: Work, rows: Rows, call: Call, participant: Participant) -> Actual:
    """Undo what was reserved, and refuse a reserve that is late. A step of `end`."""
    # Never reserved, and now never will.
    unreserved = rows.forbid_reserve()
    if unreserved and not participant.elsewhere:
        return Actual.ABORTED
    if rows.reason(CONFIRM) is not None:
        return Actual.HEURISTIC_COMMIT
    if rows.put(CANCEL, CANCEL):
        assert participant.cancel is not None
        call(participant.cancel)
        rows.require_kept(CANCEL)
    return Actual.ABORTED


def _finding(actual: Actual) -> str:
    if actual is Actual.HEURISTIC_ROLLBACK:
        return "its reserve left no barrier row: somebody removed or cancelled it"
    if actual is Actual.HEURISTIC_COMMIT:
        return "its confirm barrier is there: somebody confirmed it"
    return ""


def _failed(work: Work, gid: str, reason: str, participant: Participant) -> Ballot:
    """A no. It ends the branch only if no other attempt reserved, nor this one by itself.

    A no without a barrier would let a repeated message reserve for a branch that has ended.
    """
    try:
        unreserved = _refuse_late_reserve(work.using, gid)
    except InDoubt:
        # Idempotent. A later attempt would find the barrier, but not the reason for it.
        unreserved = _refuse_late_reserve(work.using, gid)
    if unreserved:
        return _no(work, reason, participant)
    if work.form is Form.PIVOT:
        return _repeated(work, gid, participant)  # by now it has acted, which nothing undoes
    return Ballot(
        seq=work.seq, vote=Vote.NO, reason=f"{reason} (its reserve stood and is cancelled)"
    )


def _repeated(work: Work, gid: str, participant: Participant | None) -> Ballot:
    row = barrier.read(work.using, barrier.RESERVED, gid)
    if row is not None and row[0] == TRY:
        return Ballot(seq=work.seq, vote=Vote.YES, after_commit=bool(row[1]))
    return _no(work, "it was cancelled already", participant)


def _no(work: Work, reason: str, participant: Participant | None) -> Ballot:
    """A no. It ends the branch, unless a store elsewhere has yet to be told."""
    elsewhere = participant is None or participant.elsewhere
    actual = None if elsewhere else Actual.ABORTED
    return Ballot(seq=work.seq, vote=Vote.NO, actual=actual, reason=reason)
