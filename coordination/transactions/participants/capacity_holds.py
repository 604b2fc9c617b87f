"""Translate the state of a hold (capacity that a branch reserved) into a vote or a result.

Participants use holds when their store cannot prepare a transaction: `reserve` creates the hold,
`confirm` applies it and `cancel` releases it. Each step may be repeated or arrive late.
"""

from coordination.kernel.capacity_holds import HoldState
from coordination.transactions.core.types import ActualOutcome
from coordination.transactions.errors import OutcomeContradicted
from coordination.transactions.participants.context import Context


def remaining_ms(ctx: Context) -> int:
    """Return the milliseconds until the transaction's deadline.

    Return 0 if the deadline has passed, or no longer applies because the outcome is decided.
    """
    remaining_s = ctx.remaining
    return 0 if remaining_s is None else int(remaining_s * 1000)


def require_held(ctx: Context, state: HoldState) -> None:
    """Vote no for the branch unless its counter or queue capacity is reserved (`state` is HELD)."""
    if state is HoldState.LATE:
        ctx.vote_no("the deadline passed before its capacity was reserved")
    if state is not HoldState.HELD:
        ctx.vote_no(f"the capacity that it reserved is already {state}")


def require_applied(state: HoldState, *, what: str) -> None:
    """Raise OutcomeContradicted unless a committed branch's counter or queue change was applied."""
    if state is not HoldState.APPLIED:
        raise OutcomeContradicted(
            ActualOutcome.HEURISTIC_ROLLBACK,
            f"{what} has no capacity reserved for this branch: the reservation is {state}, "
            "although the transaction committed",
        )


def require_cancelled(state: HoldState, *, what: str) -> None:
    """Raise OutcomeContradicted if an aborted branch's counter or queue change was applied."""
    if state is not HoldState.CANCELLED:
        raise OutcomeContradicted(
            ActualOutcome.HEURISTIC_COMMIT,
            f"{what} has already applied this branch's change: the reservation is {state}, "
            "although the transaction aborted",
        )
