"""Validates the actor and the reason that the history records for each manual action."""

from __future__ import annotations

from typing import Final

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

REASON_LENGTH_MIN: Final = 10
REASON_LENGTH_MAX: Final = 500
"""The maximum length of the reason in the forms for manual actions.

Only the form fields enforce this limit. The Python API accepts longer reasons.
"""


def require_actor(actor: str) -> None:
    """Raise InvalidArgument if `actor`, the name of the user behind a manual action, is empty."""
    if not actor:
        raise InvalidArgument(
            "an actor is needed: pass the name of the user or service that performs this action."
        )


def require_reason(reason: object) -> None:
    """Raise InvalidArgument unless the reason for a manual action is long enough.

    The reason must be a string of at least `REASON_LENGTH_MIN` characters, not counting leading and
    trailing whitespace.
    """
    if not isinstance(reason, str) or len(reason.strip()) < REASON_LENGTH_MIN:
        raise InvalidArgument(
            f"a reason of at least {REASON_LENGTH_MIN} characters is needed, not "
            f"{short_repr(reason)}. It is recorded in the history."
        )
