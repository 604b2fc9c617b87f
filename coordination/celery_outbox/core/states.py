"""The states of a message's row, and the limits that move it between them."""

from enum import StrEnum, auto
from typing import Final

LEASE_S: Final = 10
"""How long a sender or worker may be silent. A second check follows after the same time."""
RESENDS_MAX: Final = 5
CRASHES_MAX: Final = 5
COPY_DAYS: Final = 30
"""How long an ended row is kept if the broker may still deliver a copy of its message."""


class CeleryState(StrEnum):
    """Where a message is. A retry or a replacement is another message."""

    SAVED = auto()
    """It waits to be published."""
    SENT = auto()
    RUNNING = auto()

    LOST = auto()
    """Concord will not send it again by itself."""
    HELD = auto()
    """No evidence says whether to send it again. It still runs if it turns up."""

    SUCCEEDED = auto()
    FAILED = auto()
    RETRIED = auto()
    """The run has failed, and another message repeats it."""
    POSTPONED = auto()
    """The run has asked for a retry without an error, because it waits for something."""
    IGNORED = auto()
    """The task raised `Ignore`, as `replace()` does."""
    REVOKED = auto()
    EXPIRED = auto()
    DISCARDED = auto()
    HANDED_OVER = auto()
    """It went to a worker that does not record what it runs."""


UNFINISHED: Final = (CeleryState.SAVED, CeleryState.SENT, CeleryState.RUNNING)
AWAITING_OPERATOR: Final = (CeleryState.LOST, CeleryState.HELD)
"""These are never pruned. They keep their payload, but see `secret_removal`."""
ENDED: Final = tuple(each for each in CeleryState if each not in UNFINISHED + AWAITING_OPERATOR)
"""Of these, only a failed or repeated row keeps its payload."""
WITH_ERROR: Final = (CeleryState.FAILED, CeleryState.RETRIED)
"""These keep their traceback for CELERY_FAILED_TTL."""
DISCARDABLE: Final = (CeleryState.SAVED, CeleryState.SENT, *AWAITING_OPERATOR)
REPAIRABLE: Final = (*AWAITING_OPERATOR, CeleryState.FAILED)
"""An operator can send these again, or discard them."""


class LossReason(StrEnum):
    """The `error` of a lost row, beside the class names of exceptions."""

    WORKER = "WorkerLostError"
    """The process that ran it died or fell silent."""
    VANISHED = "MessageVanished"
    """It left the broker, and no worker recorded a start."""
    RETURNED = "MessageReturned"
    """A worker has undone its claim. Until then, another may have dropped it as a second copy."""
