"""Convert the rows that the coordinator's SQL functions return into value objects."""

from typing import Any, NamedTuple

from coordination.connections.django_db import database
from coordination.exceptions import DecryptionFailed
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.security import encryption
from coordination.transactions.core.types import (
    ActualOutcome,
    BeginResult,
    BranchSnapshot,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Protocol,
    TransactionSnapshot,
    TransactionStatus,
    Vote,
)
from coordination.transactions.stores.encrypted_values import (
    arguments_context,
    decrypt_result,
    without_marker,
)


class RecordedResult(NamedTuple):
    """A branch's result as it is stored, and how far the branch has come."""

    participant: str
    mode: str
    vote: str | None
    is_finished: bool
    stored: Any


class RecordedNoVote(NamedTuple):
    """A branch that voted no, and its result as it is stored."""

    seq: int
    participant: str
    stored: Any


def status_of(rows: list[tuple[Any, ...]]) -> TransactionStatus | None:
    """Build a transaction's status from the row that a coordinator SQL function returned.

    Return None if there is no row.
    """
    if not rows:
        return None
    outcome, reason, decided_now, mailbox, pending, unfinished, ended, *rest = rows[0]
    register, period, voters, due = rest
    return TransactionStatus(
        outcome=Outcome(outcome) if outcome else None,
        reason=reason or "",
        decided_now=decided_now,
        mailbox=mailbox,
        pending=pending,
        unfinished=unfinished,
        ended=ended,
        register=register,
        period=period,
        quorum=_quorum(voters, period),
        due=Outcome(due) if due else None,
    )


def _quorum(branches: int | None, period: int | None) -> QuorumSpec | None:
    if branches is None or period is None:
        return None
    return QuorumSpec(branches=branches, period=period)


def begin_result_of(rows: list[tuple[Any, ...]]) -> BeginResult:
    created, digest, outcome, reason = rows[0]
    return BeginResult(
        created=created,
        digest=digest,
        outcome=Outcome(outcome) if outcome else None,
        reason=reason or "",
    )


def arguments_of(gid: str, participant: str, column: Any) -> dict[str, Any]:
    """Return the decrypted value of a branch's `args` column. Raises DecryptionFailed."""
    args: dict[str, Any] = encryption.decrypt_json(
        without_marker(database.load_json(column)), arguments_context(gid, participant)
    )
    return args


def work_of(gid: str, row: tuple[Any, ...]) -> BranchWork:
    seq, participant, using, mode, form, args, vote, actual, after_commit, *rest = row
    attempt, outcome, remaining_ms, voters, period, protocol, result, *flags = rest
    has_references, was_swept, is_in_block = flags
    returned = None
    try:
        if mode == Mode.HTTP:
            returned = decrypt_result(gid, seq, database.load_json(result))
        args, decryption_error = arguments_of(gid, participant, args), ""
    except DecryptionFailed as error:
        args, decryption_error = {}, str(error)
    return BranchWork(
        gid=gid,
        seq=seq,
        participant=participant,
        using=using,
        mode=Mode(mode),
        form=Form(form),
        args=args,
        decryption_error=decryption_error,
        remaining_ms=remaining_ms,
        attempt=attempt,
        protocol=Protocol(protocol),
        has_row=True,
        has_references=has_references,
        is_in_block=is_in_block,
        was_swept=was_swept,
        returned=returned,
        outcome=Outcome(outcome) if outcome else None,
        vote=Vote(vote) if vote else None,
        actual=ActualOutcome(actual) if actual else None,
        after_commit=after_commit,
        quorum=_quorum(voters, period),
    )


def snapshots_of(rows: list[tuple[Any, ...]]) -> list[TransactionSnapshot]:
    branches: dict[str, list[BranchSnapshot]] = {}
    heads: dict[str, tuple[Any, ...]] = {}
    for row in rows:
        heads[row[0]] = row[:11]
        seq, participant, node, using, mode, form, vote, actual, after_commit, *rest = row[11:]
        precommitted, after, due, begun, has_failed = rest
        branches.setdefault(row[0], []).append(
            BranchSnapshot(
                seq=seq,
                participant=participant,
                node=node,
                using=using,
                mode=Mode(mode),
                form=Form(form),
                vote=Vote(vote) if vote else None,
                actual=ActualOutcome(actual) if actual else None,
                after_commit=after_commit,
                precommitted=precommitted,
                after=tuple(database.load_json(after)),
                due=due,
                begun=begun,
                has_failed=has_failed,
            )
        )
    return [_snapshot(head, tuple(branches[gid])) for gid, head in heads.items()]


def _snapshot(head: tuple[Any, ...], branches: tuple[BranchSnapshot, ...]) -> TransactionSnapshot:
    gid, node, protocol, outcome, expired, ended, continue_due, *rest = head
    deadline_ms, remaining_ms, register, period = rest
    return TransactionSnapshot(
        gid=gid,
        node=node,
        protocol=Protocol(protocol),
        outcome=Outcome(outcome) if outcome else None,
        expired=expired,
        ended=ended,
        continue_due=continue_due,
        deadline_ms=deadline_ms,
        remaining_ms=remaining_ms,
        register=register,
        period=period,
        branches=branches,
    )
