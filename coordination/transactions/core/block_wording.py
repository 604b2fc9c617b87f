"""Rewords stored texts for the users of `atomic()`, who have databases and no participants."""

import re

from coordination.transactions.core.choices import BLOCK_PARTICIPANT

_DATABASE = rf"{re.escape(BLOCK_PARTICIPANT)}(\S+)"


def in_block_terms(text: str) -> str:
    """Return a reason or a participant's name with each database of a block named by its alias.

    The texts about enlisted participants stay as they are. `reducer.js` mirrors this function.
    """
    text = re.sub(rf"{_DATABASE} (?:had )?voted no\b", r"\1 could not commit", text)
    text = re.sub(rf"{_DATABASE} voted\b", r"\1 could commit", text)
    return text.replace(BLOCK_PARTICIPANT, "")
