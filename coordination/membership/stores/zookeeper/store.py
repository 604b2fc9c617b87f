"""Stores hash ring members in ZooKeeper, as ephemeral nodes that end with their session.

    /concord/rings/<ring>/<member>    the member's id, weight and data

The version of the member list (its epoch) is the ring node's `pzxid`: the id of the last
transaction that added or removed a child. ZooKeeper returns it together with the children's names.
To change a member's weight or data, its node is recreated instead of updated, so that the epoch
advances too.
"""

import json
import math
from typing import Any

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name, unquote_node_name
from coordination.connections.zookeeper.requests import (
    Create,
    Delete,
    GetChildren,
    GetData,
    Multi,
    Request,
    Step,
    Sync,
    create_missing,
    with_ancestors,
)
from coordination.connections.zookeeper.store import SessionState, ZooKeeperStore
from coordination.membership.core.types import HeartbeatReply, Member, MemberSnapshot
from coordination.runtime import clock


class ZooKeeperMemberStore:
    """The `MemberStore` for ZooKeeper."""

    def __init__(self, store: ZooKeeperStore) -> None:
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self.disconnected_at = -math.inf
        self._store = store
        self._top = f"{store.root}/concord/rings"
        store.listen(self._on_session_change)

    @property
    def lease_ms(self) -> int:
        """The ZooKeeper session timeout, which the server can change on each connection."""
        return self._store.session_ms

    def heartbeat(
        self, ring: str, me: Member | None, *, known_epoch: int, deadline_ms: int
    ) -> HeartbeatReply:
        operation = _RingOperation(
            self._store, f"{self._top}/{quote_node_name(ring)}", deadline_ms=deadline_ms
        )
        is_member = me is not None and operation.ensure_node(me)
        return HeartbeatReply(is_member=is_member, snapshot=operation.snapshot(known_epoch))

    def leave(self, ring: str, me: Member, *, deadline_ms: int) -> None:
        _RingOperation(
            self._store, f"{self._top}/{quote_node_name(ring)}", deadline_ms=deadline_ms
        ).leave(me)

    def ring_names(self, *, within_s: float) -> tuple[list[str], bool]:
        """Return `(names, True)`, where `names` are the sorted names of the store's hash rings.

        True means that the list is complete. One request lists all rings, so `within_s` is not
        needed.
        """
        _, children = self._store.execute(
            Sync(self._top), GetChildren(self._top), deadline_ms=self.deadline_ms
        )
        nodes = [] if isinstance(children, ZooKeeperRefused) else children[0]
        return sorted(map(unquote_node_name, nodes)), True

    def _on_session_change(self, session: SessionState) -> None:
        if session is not SessionState.CONNECTED:
            # While disconnected, the session can expire without any notification.
            self.disconnected_at = clock.monotonic()


class _RingOperation:
    """The requests of one operation on a ring, which share one deadline."""

    def __init__(self, store: ZooKeeperStore, path: str, *, deadline_ms: int) -> None:
        self._store = store
        self._path = path
        self._deadline = store.deadline(deadline_ms)

    def ensure_node(self, me: Member) -> bool:
        """Create or replace the member's ephemeral node, unless another process holds the name.

        The node is replaced if it has an old weight or data, or belongs to an earlier session of
        this process. Return whether the current ZooKeeper session now owns the node.
        """
        path, data = self._node(me), _serialize_member(me)
        (existing,) = self._send(GetData(path))
        steps: list[Step] = [Create(path=path, data=data, ephemeral=True)]
        if not isinstance(existing, ZooKeeperRefused):
            stored, stat = existing
            if stored == data and stat.owner == self._store.session:
                return True
            if _parse_member(me.name, stored).id != me.id:
                return False
            # The node belongs to an earlier session of this process, or has an old weight or data.
            steps.insert(0, Delete(path, stat.version))
        (result,) = self._send(Multi(steps))
        if (
            isinstance(result, ZooKeeperRefused)
            and result.error_code == "NoNode"
            and len(steps) == 1
        ):
            create_missing(with_ancestors(self._path), self._send)
            (result,) = self._send(Multi(steps))
        # If another process created the node first, the next heartbeat finds that out.
        return not isinstance(result, ZooKeeperRefused)

    def leave(self, me: Member) -> None:
        """Delete the member's ZooKeeper node, unless another process now holds its name."""
        path = self._node(me)
        (existing,) = self._send(GetData(path))
        if (
            not isinstance(existing, ZooKeeperRefused)
            and _parse_member(me.name, existing[0]).id == me.id
        ):
            # This fails only if the node has disappeared meanwhile, which is the goal anyway.
            self._send(Multi([Delete(path, existing[1].version)]))

    def snapshot(self, known_epoch: int) -> MemberSnapshot | None:
        """Return a consistent snapshot of the ring's members.

        Return None if the member list is still at `known_epoch`, the version that the caller
        already has.
        """
        _, children = self._send(Sync(self._path), GetChildren(self._path))
        while True:
            if isinstance(children, ZooKeeperRefused):  # the ring has never had a member
                return None if known_epoch == 0 else MemberSnapshot(0, ())
            nodes, stat = children
            if stat.pzxid == known_epoch:
                return None
            *read, children = self._send(
                *(GetData(f"{self._path}/{node}") for node in nodes), GetChildren(self._path)
            )
            if not isinstance(children, ZooKeeperRefused) and children[1].pzxid == stat.pzxid:
                pairs = zip(nodes, read, strict=True)
                members = (
                    _parse_member(unquote_node_name(node), data) for node, (data, _) in pairs
                )
                return MemberSnapshot(stat.pzxid, tuple(members))

    def _node(self, me: Member) -> str:
        return f"{self._path}/{quote_node_name(me.name)}"

    def _send(self, *requests: Request) -> list[Any]:
        return self._store.execute_until(self._deadline, *requests)


def _serialize_member(me: Member) -> bytes:
    return json.dumps([me.id, me.weight, dict(me.data)], separators=(",", ":")).encode()


def _parse_member(name: str, stored: bytes) -> Member:
    id_, weight, data = json.loads(stored)
    return Member(name=name, weight=weight, data=data, id=id_)
