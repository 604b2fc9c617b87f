"""The state transitions of textbook three-phase commit (Skeen, 1981).

Only the simulator and the dashboard's lab page use this module. Concord's own `3pc` protocol
differs: it records the outcome in a write-once register.
"""

from dataclasses import dataclass
from enum import StrEnum


class SiteState(StrEnum):
    """The protocol state of a site, which is the coordinator or a participant.

    The coordinator starts in `WAITING`, and a participant in `IDLE`.
    """

    IDLE = "idle"
    WAITING = "waiting"
    READY = "ready"
    """The site has voted yes and does not know the other votes."""
    PRECOMMITTED = "pre-committed"
    """The site knows that all votes are yes."""
    COMMITTED = "committed"
    ABORTED = "aborted"


FINAL = (SiteState.COMMITTED, SiteState.ABORTED)


class SiteTrigger(StrEnum):
    """What makes a coordinator or participant change state: a message, a timeout or a restart."""

    CAN_COMMIT = "can-commit?"
    CAN_COMMIT_NO = "can-commit?, and it cannot"
    ALL_YES = "every yes"
    A_NO = "no"
    PRE_COMMIT = "pre-commit"
    ALL_ACKS = "every ack"
    DO_COMMIT = "do-commit"
    ABORT = "abort"
    TIMEOUT = "timeout"
    RECOVERED = "recovered"
    OUTCOME_QUERY = "outcome?"


@dataclass(frozen=True, slots=True)
class SiteTransition:
    """A coordinator's or participant's next protocol state, and the message that it broadcasts."""

    to: SiteState
    send: str = ""


COORDINATOR: dict[tuple[SiteState, SiteTrigger], SiteTransition] = {
    (SiteState.WAITING, SiteTrigger.ALL_YES): SiteTransition(
        SiteState.PRECOMMITTED, SiteTrigger.PRE_COMMIT
    ),
    (SiteState.WAITING, SiteTrigger.A_NO): SiteTransition(SiteState.ABORTED, SiteTrigger.ABORT),
    (SiteState.WAITING, SiteTrigger.TIMEOUT): SiteTransition(SiteState.ABORTED, SiteTrigger.ABORT),
    (SiteState.PRECOMMITTED, SiteTrigger.ALL_ACKS): SiteTransition(
        SiteState.COMMITTED, SiteTrigger.DO_COMMIT
    ),
    (SiteState.PRECOMMITTED, SiteTrigger.TIMEOUT): SiteTransition(
        SiteState.COMMITTED, SiteTrigger.DO_COMMIT
    ),
    # The coordinator restarts. Either it sent no pre-commit, or every live participant received one
    # and committed on timeout.
    (SiteState.WAITING, SiteTrigger.RECOVERED): SiteTransition(
        SiteState.ABORTED, SiteTrigger.ABORT
    ),
    (SiteState.PRECOMMITTED, SiteTrigger.RECOVERED): SiteTransition(
        SiteState.COMMITTED, SiteTrigger.DO_COMMIT
    ),
    (SiteState.COMMITTED, SiteTrigger.RECOVERED): SiteTransition(
        SiteState.COMMITTED, SiteTrigger.DO_COMMIT
    ),
    (SiteState.ABORTED, SiteTrigger.RECOVERED): SiteTransition(
        SiteState.ABORTED, SiteTrigger.ABORT
    ),
}

PARTICIPANT: dict[tuple[SiteState, SiteTrigger], SiteTransition] = {
    (SiteState.IDLE, SiteTrigger.CAN_COMMIT): SiteTransition(SiteState.READY, "yes"),
    (SiteState.IDLE, SiteTrigger.CAN_COMMIT_NO): SiteTransition(SiteState.ABORTED, "no"),
    (SiteState.IDLE, SiteTrigger.ABORT): SiteTransition(SiteState.ABORTED),
    (SiteState.IDLE, SiteTrigger.RECOVERED): SiteTransition(SiteState.ABORTED, "no"),
    (SiteState.ABORTED, SiteTrigger.CAN_COMMIT): SiteTransition(SiteState.ABORTED, "no"),
    (SiteState.READY, SiteTrigger.PRE_COMMIT): SiteTransition(SiteState.PRECOMMITTED, "ack"),
    (SiteState.READY, SiteTrigger.ABORT): SiteTransition(SiteState.ABORTED),
    (SiteState.READY, SiteTrigger.DO_COMMIT): SiteTransition(SiteState.COMMITTED),
    (SiteState.PRECOMMITTED, SiteTrigger.DO_COMMIT): SiteTransition(SiteState.COMMITTED),
    (SiteState.PRECOMMITTED, SiteTrigger.ABORT): SiteTransition(SiteState.ABORTED),
    # A partition makes these two rules disagree.
    (SiteState.READY, SiteTrigger.TIMEOUT): SiteTransition(SiteState.ABORTED),
    (SiteState.PRECOMMITTED, SiteTrigger.TIMEOUT): SiteTransition(SiteState.COMMITTED),
    # A recovered participant does not know what the others did, so it asks for the outcome.
    (SiteState.READY, SiteTrigger.RECOVERED): SiteTransition(
        SiteState.READY, SiteTrigger.OUTCOME_QUERY
    ),
    (SiteState.PRECOMMITTED, SiteTrigger.RECOVERED): SiteTransition(
        SiteState.PRECOMMITTED, SiteTrigger.OUTCOME_QUERY
    ),
}
