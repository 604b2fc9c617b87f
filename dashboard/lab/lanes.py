"""Assign the simulator's processes and servers to the lanes of a timeline, and name them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from django.utils.translation import gettext as _
from django.utils.translation import pgettext

LOG: Final = "rows"
"""The simulator's name for the coordinator's database."""
CLASSIC_COORDINATOR: Final = "c"
COORDINATOR: Final = "coordinator"
ACCEPTORS: Final = "acceptors"

_PARTICIPANT: Final = re.compile(r"(?:p|branch |database |participant )(\d)")
_PROCESSES: Final = ("caller", "operator", "prepare", "precommit", "finish", "sweeper")
_ORDER: Final = (COORDINATOR, *_PROCESSES, "participant", ACCEPTORS, "acceptor", LOG, "broker")


def participant_number(name: str) -> int:
    """Return the participant number in the name of a simulated site, branch or database.

    Return 0 if the name does not belong to a participant.
    """
    match = _PARTICIPANT.fullmatch(name)
    return int(match[1]) if match else 0


def participant_lane(number: int | str) -> str:
    """Return the key of the timeline row (lane) that shows the participant with this number."""
    return f"participant {number}"


def _role(name: str) -> str:
    return name.partition(" ")[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneScheme:
    """Assigns simulated processes and servers to the lanes (rows) of the timeline.

    If `internals` is false, all of Concord's processes share the coordinator's lane.
    """

    internals: bool

    def lane(self, name: str) -> str:
        """Return the key of the lane that shows a process or server, or "" if there is none."""
        role = _role(name)
        if number := participant_number(name):
            return participant_lane(number)
        if name == CLASSIC_COORDINATOR or (role in _PROCESSES and not self.internals):
            return COORDINATOR
        if role in ("acceptor", "register") and not self.internals:
            return ACCEPTORS
        return name if role in _ORDER and (self.internals or role != "broker") else ""

    def ordered(self, names: Iterable[str]) -> list[str]:
        """Return the lanes that show these processes and servers, from top to bottom."""
        lanes = {self.lane(name) for name in names} - {""}
        return sorted(lanes, key=lambda lane: (_ORDER.index(_role(lane)), lane))

    def title(self, name: str) -> str:
        """Return the display name of a simulated process or server. A process is named after the
        timeline row (lane) that shows it.
        """
        is_process = _role(name) in _PROCESSES
        return title_of(self.lane(name) if is_process else name)


def title_of(name: str) -> str:
    """Return the display name of a lane, process or server."""
    role, _space, number = name.partition(" ")
    if participant := participant_number(name):
        return _("Participant {number}").format(number=participant)
    titles = {
        COORDINATOR: _("Coordinator"),
        CLASSIC_COORDINATOR: _("Coordinator"),
        "caller": _("Caller"),
        "operator": _("Operator"),
        "prepare": _("Prepare worker {number}"),
        "precommit": _("Pre-commit worker {number}"),
        "finish": _("Finish worker {number}"),
        "sweeper": _("Sweeper {number}"),
        ACCEPTORS: _("Acceptors"),
        "register": _("Acceptors"),
        "acceptor": _("Acceptor {number}"),
        LOG: pgettext("the coordinator's log", "Log"),
        "broker": _("Broker"),
        "network": _("Network"),
    }
    return titles[role].format(number=number)


def note_of(lane: str) -> str:
    """Return a short note on the role of a timeline row (lane), such as "coordinator's DB".

    The note is shown while the lane has no state to display.
    """
    notes = {
        LOG: _("coordinator's DB"),
        ACCEPTORS: _("majority of 3"),
        "sweeper": _("recovery"),
    }
    return notes.get(_role(lane), "")
