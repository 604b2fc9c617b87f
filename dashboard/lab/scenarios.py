"""Predefined examples for the lab page, each comparing two commit protocols in a simulation."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from django.utils.translation import gettext_lazy as _

from coordination.translatable import Text

from .comparison_params import ComparisonSide, ProtocolComparison
from .shared_faults import SharedFault


@dataclass(frozen=True, slots=True, kw_only=True)
class LabScenario:
    """A preset comparison of two commit protocols, with a title and an explanation."""

    title: Text
    description: Text
    comparison: ProtocolComparison


def _scenario(
    title: Text, description: Text, left: str, right: str, fault: SharedFault | None
) -> LabScenario:
    sides = ComparisonSide(protocol=left), ComparisonSide(protocol=right)
    comparison = ProtocolComparison(sides=sides, shared_fault=fault)
    return LabScenario(title=title, description=description, comparison=comparison)


SCENARIOS: Final = (
    _scenario(
        _("Network partition"),
        _(
            "Textbook three-phase commit decides by timeouts, so the isolated participant aborts "
            "while the others commit. With a register, the isolated participant stays blocked "
            "until a retry reaches it, and all reach the same outcome."
        ),
        "3pc-classic",
        "3pc",
        SharedFault.PARTITION,
    ),
    _scenario(
        _("Coordinator crash"),
        _(
            "In Concord's two-phase commit the last vote writes the decision to the log, so "
            "another process takes over and finishes both participants. In textbook three-phase "
            "commit no process takes over: the participants wait for their timeout, then commit."
        ),
        "2pc",
        "3pc-classic",
        SharedFault.COORDINATOR_CRASH,
    ),
    _scenario(
        _("Coordinator database outage"),
        _(
            "With two-phase commit, prepared participants hold their locks until the log is back, "
            "however long that takes. With Paxos commit, the acceptors store the votes, so the "
            "wait has a limit: recovery reads them after 10 to 15 s, and commits without the log."
        ),
        "2pc",
        "paxos",
        SharedFault.LOG_OUTAGE,
    ),
    _scenario(
        _("Lost reply"),
        _(
            "The request is sent again, the participant's own record supplies the vote, and no "
            "work is done twice. Meanwhile two-phase commit holds database locks, while try, "
            "confirm, cancel holds only a reservation."
        ),
        "2pc",
        "tcc",
        SharedFault.LOST_VOTE,
    ),
    _scenario(
        _("Missed deadline"),
        _(
            "The log is down until after the deadline of 100 ms, so both transactions abort. "
            "Two-phase commit holds its locks and rolls back changes that were never visible. A "
            "saga holds no locks, but must compensate a change that was already visible."
        ),
        "2pc",
        "saga",
        SharedFault.EARLY_LOG_OUTAGE,
    ),
    _scenario(
        _("No faults"),
        _(
            "The cost of a transaction: three-phase commit needs one more round of messages before "
            "it decides, so its participants hold their locks for longer."
        ),
        "2pc",
        "3pc",
        None,
    ),
)
