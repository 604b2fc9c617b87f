"""The ZooKeeper paths of locks, and the node names of their holders and waiters ("claims").

/concord/clock                     written to get a timestamp from the ZooKeeper leader
/concord/log                       the event log's current segment, and the fencing token base
/concord/events/<segment>/<n>      one node per event
/concord/done/<id>                 the result of a finished request, for retries
/concord/<kind>/<name>             a container that exists while there are claims
/concord/<kind>/<name>/<claim>     one ephemeral node per holder or waiter
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache

from coordination.connections.zookeeper.paths import quote_node_name, unquote_node_name
from coordination.locks.core.types import LockMode, Resource, ResourceKind

SEQUENCE_MAX = 2**31 - 2**20
"""The node sequence number at which a lock's wait queue stops accepting new requests.

It is just below 2^31 - 1, which ZooKeeper would repeat for every further node. The numbers restart
when the resource is idle and its parent node is deleted.
"""

_LETTERS = {
    LockMode.EXCLUSIVE: "x",
    LockMode.SHARED: "s",
    LockMode.PERMIT: "p",
    LockMode.PARTY: "b",
}
_MODES = {letter: mode for mode, letter in _LETTERS.items()}


class LockPaths:
    """Builds the ZooKeeper paths of locks, their events and their results, under
    `<root>/concord`.
    """

    def __init__(self, root: str) -> None:
        self.top = f"{root}/concord"
        self.clock = f"{self.top}/clock"
        self.log = f"{self.top}/log"
        self.events = f"{self.top}/events"
        self.results = f"{self.top}/done"
        ancestors = self.top.split("/")[1:]
        self.persistent = (
            *("/" + "/".join(ancestors[:depth]) for depth in range(1, len(ancestors) + 1)),
            self.clock,
            self.events,
            self.results,
            *(f"{self.top}/{kind}" for kind in ResourceKind),
        )
        """The persistent nodes that must exist before any operation, parents first."""

    def kind(self, kind: ResourceKind) -> str:
        """Return the path of the parent node of all resources of one kind, such as all
        semaphores.
        """
        return f"{self.top}/{kind}"

    def name(self, resource: Resource) -> str:
        """Return the path of the node whose children are a resource's holders and waiters."""
        return f"{self.top}/{resource.kind}/{quote_node_name(resource.name)}"

    def result(self, id_: str) -> str:
        """Return the path of the node that stores a finished request's result for its retries."""
        return f"{self.results}/{quote_node_name(id_)}"

    def segment(self, number: int) -> str:
        """Return the path of an event log segment, the node whose children are a batch of
        events.
        """
        return f"{self.events}/{number}"


@dataclass(frozen=True, slots=True)
class ClaimName:
    """The parsed node name of a holder or waiter. It is enough to decide whether the request may
    hold the lock, without reading the node's data.
    """

    node: str
    mode: LockMode
    limit: int
    id: str
    number: int
    """The sequence number that the server assigned, which gives the order of arrival."""


def claim_prefix(id_: str, mode: LockMode, limit: int) -> str:
    """Return the node name of a holder or waiter, without the sequence number that ZooKeeper
    appends.

    The name includes the request id, so the node can be found again after a lost reply.
    """
    return f"{_LETTERS[mode]}{limit}-{quote_node_name(id_)}-"


def sorted_claim_names(nodes: Iterable[str]) -> list[ClaimName]:
    """Parse the node names of holders and waiters, in order of arrival. Other nodes are ignored."""
    return sorted(filter(None, map(_claim_name, nodes)), key=lambda each: each.number)


def sequence_exhausted(claims: Sequence[ClaimName]) -> bool:
    """Return whether a resource's wait queue has almost run out of ZooKeeper sequence numbers.

    `claims` are the node names of its holders and waiters, in order of arrival.
    """
    return bool(claims) and not 0 <= claims[-1].number < SEQUENCE_MAX


@lru_cache(maxsize=4_096)  # every read of a queue lists nearly the same nodes
def _claim_name(node: str) -> ClaimName | None:
    head, _, tail = node.partition("-")
    id_, number = tail[:-11], tail[-10:]
    if head[:1] not in _MODES or not head[1:].isdigit() or not number.isdigit() or not id_:
        return None
    return ClaimName(node, _MODES[head[0]], int(head[1:]), unquote_node_name(id_), int(number))
