"""The message that an operator sees when a manual action fails."""

from __future__ import annotations

from typing import Final

from django.utils.translation import gettext

from coordination.exceptions import CoordinationError

NOTHING_DONE: Final = "Nothing was done."
UNKNOWN: Final = (
    "The action may or may not have taken effect: check the current state before you rely on it "
    "or try again."
)


def describe_error(error: CoordinationError) -> str:
    """Return the error's message, followed by whether the action may have been applied.

    The sentence about the action is translated. The error's own message is not.
    """
    message = str(error)
    if error.applied is None:
        outcome = gettext(
            "The action may or may not have taken effect: check the current state before you rely "
            "on it or try again."
        )
        return message if UNKNOWN in message else f"{message} {outcome}"
    outcome = gettext("Nothing was done.")
    if NOTHING_DONE in message:
        return message.replace(NOTHING_DONE, outcome)
    return f"{message} {outcome}"
