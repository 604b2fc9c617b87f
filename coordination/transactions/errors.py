"""The error for an aborted transaction, and the internal exceptions of its branches.

A branch raises those when it cannot yet report its vote, or the result of its commit or rollback.
"""

import logging
from dataclasses import dataclass

from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.exceptions import OutcomeUnknown, TransactionAborted
from coordination.transactions.core.types import ActualOutcome, BranchBallot


def aborted_error(
    name: str,
    reason: str,
    *,
    gid: str | None = None,
    participant: str | None = None,
    exception_class: str | None = None,
) -> TransactionAborted:
    """Return the error for an abort. A block that aborts before its commit has no `gid`."""
    label = repr(name) if gid is None else f"{name!r} ({gid})"
    return TransactionAborted(
        f"transaction {label} was aborted: {reason}",
        gid=gid,
        name=name,
        reason=reason,
        participant=participant,
        exception_class=exception_class,
    )


def unknown_outcome_error(name: str, gid: str, reason: str) -> OutcomeUnknown:
    """Return the error for a block that could not learn its outcome."""
    return OutcomeUnknown(
        f"The outcome of transaction {name!r} ({gid}) is unknown: {reason}. It commits in all "
        f"databases or in none; `manage.py concord resolve {gid} --explain` shows which.",
        name=name,
        reason=reason,
    )


def lost_part_error(name: str, gid: str, using: str) -> OutcomeUnknown:
    """Return the error for a committed transaction whose prepared branch is gone."""
    return OutcomeUnknown(
        f"Transaction {gid} was committed, but database {using!r} has lost its part. Do not repeat "
        f"the work: an operator must repair it. See `manage.py concord resolve {gid} --explain`.",
        name=name,
        store=using,
    )


def violated_constraint(error: BaseException) -> str | None:
    """Return the constraint that PostgreSQL named in a driver's error, or in one that wraps it."""
    diagnostics = getattr(error, "diag", None) or getattr(error.__cause__, "diag", None)
    return getattr(diagnostics, "constraint_name", None)


class BranchBusy(Exception):
    """Another attempt is already running this branch, so the current attempt has nothing to do."""

    @classmethod
    def of(cls, branch_gid: str) -> BranchBusy:
        """Return the error for this branch."""
        return cls(f"another attempt is still running branch {branch_gid}")


class AttemptMayBeRunning(BranchBusy):
    """An attempt at an external step has a lease, but no lock. Check again after `retry_ms`."""

    def __init__(self, reason: str, *, retry_ms: int) -> None:
        super().__init__(reason)
        self.retry_ms = retry_ms


class LeftToSweeper(BranchBusy):
    """A late caller has not started a step. That is no failure of the participant."""


class InDoubt(Exception):
    """A branch's vote or result is unknown for now, so the step must be retried later.

    For example, the database's reply was lost, or the database is unreachable.
    """


class StepFailed(InDoubt):
    """A branch's step failed in the participant's code or the broker, and must be retried later.

    Unlike with other InDoubt errors, the participant is reachable.
    """


class AttemptPostponed(StepFailed):
    """An attempt has failed, and the next one waits for another request instead of in a thread."""


class PivotUncertain(StepFailed):
    """An external pivot may have taken effect, so only its code or an operator can decide."""


class RetryLater(Exception):
    """An HTTP service did not respond or asked for more time. Retry after `retry_ms`."""

    def __init__(self, reason: str, *, retry_ms: int = 0) -> None:
        super().__init__(reason)
        self.retry_ms = retry_ms


class ServiceNotReady(RetryLater):
    """An HTTP service asked for more time."""


class StoreUnresponsive(Exception):
    """A store that a transaction's participant uses did not respond.

    The participant therefore votes to abort, and `ballot` is that vote.
    """

    def __init__(self, reason: str, ballot: BranchBallot) -> None:
        super().__init__(reason)
        self.ballot = ballot


class OutcomeContradicted(Exception):
    """A counter's or queue's store reports the opposite of the transaction's decided outcome.

    For example, the store released a branch's reservation although the transaction committed. This
    is also raised if the store has no record of the branch. `actual` is the result to record for
    the branch.
    """

    def __init__(self, actual: ActualOutcome, reason: str) -> None:
        super().__init__(reason)
        self.actual = actual


RETRYABLE = (BranchBusy, InDoubt, RetryLater, StatementError, *UNREACHABLE)
"""The errors after which a branch's step can safely be retried to get its vote or result."""


def log_level(error: Exception) -> int:
    """Return the level at which to log a RETRYABLE error. A postponed attempt is already logged."""
    return logging.DEBUG if isinstance(error, AttemptPostponed) else logging.WARNING


@dataclass(frozen=True, slots=True)
class NoVoteReason:
    """Why a branch voted no, and whether the participant's code had issued its own COMMIT."""

    reason: str
    committed_by_itself: bool = False
    exception: Exception | None = None
