"""Writes the refused calls of operator tasks to the audit log."""

from collections import deque
from collections.abc import Mapping
from typing import Any, Final

from coordination.runtime import clock
from coordination.security.audit.actions import Action
from coordination.security.audit.api import record_refusal

UNVERIFIED_MAX: Final = 10
"""The most unverified calls that a process records in `WINDOW_S`. Any client can send them."""
WINDOW_S: Final = 3600
UNVERIFIED_ACTOR: Final = "(unverified)"

_unverified_at: deque[float] = deque(maxlen=UNVERIFIED_MAX)


def record(
    action: Action, arguments: Mapping[str, Any], *, actor: str | None, cause: Exception
) -> None:
    """Record in the audit log that a Celery call for an operator action on a lock was refused.

    `actor` is None if the call has no valid signature. Entries for such calls are rate-limited.
    """
    if actor is None:
        now = clock.monotonic()
        if len(_unverified_at) == UNVERIFIED_MAX and now - _unverified_at[0] < WINDOW_S:
            return
        _unverified_at.append(now)
    record_refusal(
        action,
        object="lock",
        name=arguments.get("name"),
        actor=actor or UNVERIFIED_ACTOR,
        reason=arguments.get("reason"),
        cause=cause,
    )
