"""What stays of a task that was sent again or started twice, so that an operator can check it."""

from enum import StrEnum
from typing import Final

from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.states import CeleryState


class Retained(StrEnum):
    """What a row keeps of its arguments for CELERY_FAILED_TTL, also if its task does not fail."""

    UNDECIDED = ""
    """It was not repeated, or its payload has not been searched for secrets yet."""
    MESSAGE = "message"
    MASKED = "masked"
    """Its payload has secrets in clear, so only the masked arguments in `failure` stay."""
    NOTHING = "nothing"


# This is also the condition of PostgreSQL's index `concord_celery_repeated`, so a change needs a
# migration. It leaves out `sends`, which an ordinary task changes without an index entry.
IS_REPEATED: Final = f"""(
retained <> '' OR starts > 1 OR losses > 0 OR reason = '{SweepReason.OPERATOR}'
OR crashes > 0 AND state NOT IN ('{CeleryState.LOST}', '{CeleryState.DISCARDED}'))"""
IS_UNDECIDED: Final = f"(retained = '' AND (sends > 1 OR {IS_REPEATED}))"
"""The condition for the rows that need `secret_removal.retain_arguments` before they end."""
KEEPS_ARGUMENTS: Final = f"retained IN ('{Retained.MESSAGE}', '{Retained.MASKED}')"
