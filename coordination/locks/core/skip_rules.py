"""Decides whether a busy lock may skip a call, or is left over from the same task or message."""

from collections.abc import Iterable

from coordination.locks.core.types import Claimant


def earlier_attempt(holders: Iterable[Claimant], *, run_prefix: str, label: str) -> Claimant | None:
    """Return a holder that belongs to the caller's run, but not to its current attempt `label`."""
    for holder in holders:
        if holder.context.startswith(run_prefix) and not holder.context.startswith(label):
            return holder
    return None


def lease_mark(holder: Claimant) -> str:
    """Return a text that changes when the holder renews its lease."""
    return f"{holder.id} {holder.until.isoformat()}"


def is_live_duplicate(holder: Claimant, *, retry_prefix: str, earlier_mark: str) -> bool:
    """Return whether the holder runs another copy of the caller's message, and has proved alive.

    A broker delivers a long task again after its visibility timeout. If that copy waited and then
    ran, it would be delivered again too, without end.
    """
    is_renewed = earlier_mark.startswith(f"{holder.id} ") and earlier_mark != lease_mark(holder)
    return is_renewed and holder.context.startswith(retry_prefix)
