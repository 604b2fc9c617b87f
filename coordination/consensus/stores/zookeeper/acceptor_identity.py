"""The two ZooKeeper nodes that store a Paxos acceptor's identity.

An incarnation is the random id that the acceptor gets each time it is initialized.

    <root>/concord/consensus/seat                 the name of the current incarnation
    <root>/concord/consensus/seats/<incarnation>  the view and the floor

The view is the quorum's membership, and the floor is the oldest retention period still kept.

Every ZooKeeper transaction of the acceptor checks the version of the incarnation's node, to detect
that the identity has changed. Each incarnation needs its own path because a recreated node starts
at version 0 again. With one fixed path, a version check meant for the old incarnation could pass on
the new one.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Create,
    Delete,
    GetData,
    Multi,
    SetData,
    Sync,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.consensus.stores.zookeeper.register_tree import SendRequests, make_parents


@dataclass(frozen=True, slots=True, kw_only=True)
class AcceptorIdentity:
    """What a Paxos acceptor (a voting member of the quorum) stores about itself in ZooKeeper.

    `incarnation` is the random id that the acceptor got when it was initialized. `view` is the
    quorum's membership, and `version` is that membership's version.

    Registers (write-once values) are grouped into numbered time periods, so that old ones can be
    deleted together. `floor` is the number of the oldest period that the acceptor still keeps.
    """

    incarnation: str
    version: int
    view: str
    floor: int = 0

    def encode(self) -> bytes:
        """Return `[version, view, floor]` as JSON, to store in the acceptor's ZooKeeper node."""
        return json.dumps([self.version, self.view, self.floor]).encode()


class VersionedIdentity(NamedTuple):
    """A Paxos acceptor's id and quorum membership, as read from ZooKeeper.

    `check` is a step for a ZooKeeper transaction, which fails if they have changed since the read.
    """

    identity: AcceptorIdentity
    check: CheckVersion


class IdentityNodes:
    """Reads and writes the two ZooKeeper nodes that hold a Paxos acceptor's id and membership.

    The last read is cached.
    """

    def __init__(self, top: str) -> None:
        self._pointer = f"{top}/seat"
        self.cached: VersionedIdentity | None = None

    def read(self, send: SendRequests) -> VersionedIdentity | None:
        """Return the acceptor's id and quorum membership, from the cache or else from ZooKeeper.

        Return None if the acceptor is not initialized.
        """
        if (cached := self.cached) is not None:
            return cached
        while True:
            _, pointer = send(Sync(self._pointer), GetData(self._pointer))
            if isinstance(pointer, ZooKeeperRefused):
                return None
            incarnation = pointer[0].decode()
            path = self._path(incarnation)
            (response,) = send(GetData(path))
            if not isinstance(response, ZooKeeperRefused):
                break
        data, stat = response
        version, view, floor = json.loads(data)
        identity = AcceptorIdentity(
            incarnation=incarnation, version=version, view=view, floor=floor
        )
        self.cached = cached = VersionedIdentity(identity, CheckVersion(path, stat.version))
        return cached

    def create(self, identity: AcceptorIdentity, send: SendRequests) -> bool:
        """Create the ZooKeeper nodes that store `identity`. Return False if they already exist."""
        path = self._path(identity.incarnation)
        make_parents(path, send)
        pointer = Create(path=self._pointer, data=identity.incarnation.encode())
        (result,) = send(Multi((pointer, Create(path=path, data=identity.encode()))))
        self.cached = None
        return not isinstance(result, ZooKeeperRefused)

    def remove(self, send: SendRequests) -> None:
        """Delete the ZooKeeper nodes that store the acceptor's id and quorum membership."""
        self.cached = None
        if (read := self.read(send)) is not None:
            send(Multi((Delete(self._pointer), Delete(read.check.path))))
        self.cached = None

    def update(
        self,
        incarnation: str,
        changed: Callable[[AcceptorIdentity], AcceptorIdentity],
        send: SendRequests,
    ) -> bool:
        """Replace the acceptor's identity with `changed(identity)`.

        Return False if the acceptor's id is not `incarnation`.
        """
        while True:
            self.cached = None
            read = self.read(send)
            if read is None or read.identity.incarnation != incarnation:
                return False
            after = changed(read.identity)
            if after == read.identity:
                return True
            (result,) = send(Multi((SetData(read.check.path, after.encode(), read.check.version),)))
            self.cached = None
            if not isinstance(result, ZooKeeperRefused):
                return True

    def _path(self, incarnation: str) -> str:
        return f"{self._pointer}s/{incarnation}"


class DeadlineSender:
    """Sends ZooKeeper requests that share one deadline."""

    def __init__(self, store: ZooKeeperStore, deadline_ms: int) -> None:
        self._store = store
        self._until = store.deadline(deadline_ms)
        self._has_sent = False

    def __call__(self, *requests: Any) -> list[Any]:
        """Send the requests and return their replies. Raises the store's errors."""
        # Only the first request may connect. If the store was closed since then, a new connection
        # would never be closed.
        replies = self._store.execute_until(self._until, *requests, may_connect=not self._has_sent)
        self._has_sent = True
        return replies
