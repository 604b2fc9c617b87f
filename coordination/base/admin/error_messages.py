"""The message that an operator sees when a manual action fails."""

from __future__ import annotations

import re
from typing import Final

from django.utils.translation import gettext

from coordination.exceptions import CoordinationError

NOTHING_DONE: Final = "Nothing was done."
UNKNOWN: Final = (
    "The action may or may not have taken effect: check the current state before you rely on it "
    "or try again."
)
_NO_EFFECT_SENTENCE: Final = re.compile(r" ?\bNothing was \w+\.")
_NO_EFFECT_CLAUSE: Final = re.compile(r"\bnothing was \w+", re.IGNORECASE)


def states_no_effect(message: str) -> bool:
    """Return whether an error's message already says that nothing was changed."""
    return _NO_EFFECT_CLAUSE.search(message) is not None


def describe_error(error: CoordinationError) -> str:
    """Return the error's message, saying once whether the action may have been applied.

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
    if first := _NO_EFFECT_SENTENCE.search(message):
        # An error that quotes another can have the sentence twice.
        rest = _NO_EFFECT_SENTENCE.sub("", message[first.end() :])
        return f"{message[: first.start()]} {outcome}{rest}".lstrip()
    if states_no_effect(message) and outcome == NOTHING_DONE:
        return message  # a reader of another language still needs the translated sentence
    return f"{message} {outcome}"
