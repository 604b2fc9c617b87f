"""Choose the branches that use a hold (reserved capacity), and turn its state into a vote.

Participants use holds when their store cannot prepare a transaction: `reserve` creates the hold,
`confirm` applies it and `cancel` releases it. Each step may be repeated or arrive late.

An effect on PostgreSQL is staged as an XA branch. If the server cannot prepare, it is stored as a
TCC branch of a second participant, whose name ends in `HELD_SUFFIX`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import wraps
from typing import Any, NoReturn

from django.db import connections

from coordination import conf, registry
from coordination.connections.django_db import isolation
from coordination.connections.django_db.database import StatementError
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.kernel.capacity_holds import HoldState
from coordination.transactions.core.types import ActualOutcome, BranchWork, Form, Mode
from coordination.transactions.errors import OutcomeContradicted
from coordination.transactions.participants.branch_plan import Enlistment, build_branches
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.prepare_support import needs_holds
from coordination.transactions.participants.registry import Participant, name_with_subject, register

HELD_SUFFIX = ".held"

Step = Callable[..., None]

_held_names: set[str] = set()


def staged_mode(store: str) -> Mode:
    """Return the mode in which an effect on this store is staged. Does no I/O."""
    technology = registry.technology_of(registry.settings_of(store))
    return Mode.XA if technology == "postgresql" else Mode.TCC


def register_held(name: str, *, hold: Step, confirm: Step, cancel: Step) -> None:
    """Register the participant that replaces `name` on a PostgreSQL that cannot prepare."""
    held_name = name + HELD_SUFFIX

    def reject(args: Mapping[str, Any]) -> NoReturn:
        raise InvalidArgument(
            f"participant {held_name!r} is internal. Enlist {name!r} instead.", name=held_name
        )

    @wraps(hold)
    def reserve(ctx: Context, **args: Any) -> None:
        try:
            hold(ctx, **args)
        except StoreUnavailable as error:
            if not isinstance(error.__cause__, StatementError):
                raise
            # The server responded. A lock timeout must not open the store's circuit breaker.
            ctx.vote_no(f"{type(error).__name__}: {error}")

    _held_names.add(held_name)
    register(
        Participant(
            name=held_name,
            using="",
            mode=Mode.TCC,
            body=reserve,
            confirm=confirm,
            cancel=cancel,
            route=reject,
        )
    )


def with_holds(enlistments: Sequence[Enlistment], *, all_prepare: bool) -> list[Enlistment]:
    """Return the enlistments, with a hold for each effect that its server cannot prepare.

    `all_prepare` is true if no XA branch may decide the outcome by its own commit. This may query
    the servers. The arguments stay the same, so that a retry with the same key matches.
    """
    chosen = list(enlistments)
    effects = {index for index, enlistment in enumerate(chosen) if _is_xa_effect(enlistment)}
    if effects and not all_prepare:
        effects -= _never_prepared(enlistments)
    databases = {chosen[index].using for index in effects}
    unable = {using for using in sorted(databases) if needs_holds(using)}
    for index in effects:
        if chosen[index].using in unable:
            chosen[index] = as_held(chosen[index])
    return chosen


def with_stored_modes(enlistments: Sequence[Enlistment], modes: Sequence[Mode]) -> list[Enlistment]:
    """Return the enlistments, with the holds that an earlier attempt chose and stored."""
    return [
        as_held(enlistment) if mode is Mode.TCC and _is_xa_effect(enlistment) else enlistment
        for enlistment, mode in zip(enlistments, modes, strict=True)
    ]


def as_held(effect: Enlistment) -> Enlistment:
    """Return the TCC form of an effect that was staged as an XA branch."""
    name, _, subject = effect.participant.partition(":")
    name += HELD_SUFFIX
    participant = name_with_subject(name, subject) if subject else name
    return replace(effect, participant=participant, mode=Mode.TCC)


def set_isolation(work: BranchWork) -> None:
    """Select READ COMMITTED if the transaction that has just begun is a step of a held effect.

    A bound check must see the work of the lock's earlier holders, which an older snapshot hides.
    """
    is_held = work.participant.partition(":")[0] in _held_names
    if is_held and not isolation.atomic_is_read_committed(work.using):
        with connections[work.using].cursor() as cursor:
            cursor.execute(isolation.SET_READ_COMMITTED)


def _is_effect(enlistment: Enlistment) -> bool:
    return enlistment.participant.partition(":")[0] + HELD_SUFFIX in _held_names


def _is_xa_effect(enlistment: Enlistment) -> bool:
    return enlistment.mode is Mode.XA and _is_effect(enlistment)


def _never_prepared(enlistments: Sequence[Enlistment]) -> set[int]:
    """Return the index of the branch, if any, that is certain to commit without PREPARE."""
    # A project's participant may open a nested transaction, after which every branch must prepare.
    if not all(each.mode is Mode.HTTP or _is_effect(each) for each in enlistments):
        return set()
    branches = build_branches(enlistments, coordinator=conf.current().transactions.using)
    return {branch.seq - 1 for branch in branches if branch.form is not Form.PREPARE}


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
