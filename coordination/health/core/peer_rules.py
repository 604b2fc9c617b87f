"""Decides which peer projects hold up transactions. Their heartbeats and claims are not visible."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from coordination.health.core.failure_rules import SILENCES_MIN


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerWait:
    """A transaction whose request to a peer has no answer."""

    node: str
    gid: str
    name: str
    asked_ms: int
    answered_ms: int | None
    """When the peer last answered a request of the same phase, for any transaction."""
    has_timed_out: bool
    is_overdue: bool
    """Whether the transaction is in doubt or stuck."""


def find_silent_peers(waits: Iterable[PeerWait]) -> dict[str, list[PeerWait]]:
    """Return the waits since each peer's last answer, oldest first, if they have done harm."""
    by_node = defaultdict(list)
    for wait in sorted(waits, key=lambda wait: wait.asked_ms):
        if wait.asked_ms > (wait.answered_ms or 0):
            by_node[wait.node].append(wait)
    return {node: of_node for node, of_node in by_node.items() if _is_harmful(of_node)}


def evidence_ms(oldest_first: Sequence[PeerWait]) -> int:
    """Return the latest time since which the requests to a silent peer have done harm."""
    starts = reversed(range(len(oldest_first)))
    return next(oldest_first[i].asked_ms for i in starts if _is_harmful(oldest_first[i:]))


def _is_harmful(waits: Sequence[PeerWait]) -> bool:
    """Return False for what one slow step can explain."""
    timed_out = {wait.gid for wait in waits if wait.has_timed_out}
    return len(timed_out) >= SILENCES_MIN or any(wait.is_overdue for wait in waits)
