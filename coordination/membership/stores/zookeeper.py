"""Members in ZooKeeper: an ephemeral node each, gone with the session of its process.

/concord/rings/<ring>/<member>    its id, weight and data

The epoch is the parent's pzxid: ZooKeeper's own number of the last change of its children, which
comes with their names. What a member says of itself never changes in its node: with other words it
is another node.
"""

import json
import math
from typing import Any

from coordination import clock
from coordination.connections.zookeeper import Session, ZooKeeperStore
from coordination.connections.zookeeper_errors import ZooKeeperRefused
from coordination.connections.zookeeper_requests import (
    Children,
    Commit,
    Create,
    Delete,
    Get,
    Request,
    Step,
    Sync,
    create_missing,
    with_ancestors,
)
from coordination.exceptions import StoreUnavailable
from coordination.locks.stores.zookeeper.paths import quoted, unquoted
from coordination.membership.types import Heard, Member, Roster


class ZooKeeperMembers:
    """Members of rings in one ZooKeeper; see `coordination.membership.store.MemberStore`."""

    def __init__(self, store: ZooKeeperStore) -> None:
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self.doubted_at = -math.inf
        self._store = store
        self._top = f"{store.root}/concord/rings"
        store.listen(self._heard)

    @property
    def lease_ms(self) -> int:
        """The session timeout, which a server may change with each connection."""
        return self._store.session_ms

    def beat(self, ring: str, me: Member | None, *, known: int, deadline_ms: int) -> Heard:
        """Begin the lease of `me` anew, joining if need be, and tell who takes part."""
        turn = _Turn(self._store, f"{self._top}/{quoted(ring)}", deadline_ms=deadline_ms)
        held = me is not None and turn.keep(me)
        return Heard(held=held, roster=turn.roster(known))

    def leave(self, ring: str, me: Member, *, deadline_ms: int) -> None:
        """Remove `me`, unless the name is another's by now."""
        _Turn(self._store, f"{self._top}/{quoted(ring)}", deadline_ms=deadline_ms).leave(me)

    def _heard(self, session: Session) -> None:
        if session is not Session.CONNECTED:
            # The session may end without a word.
            self.doubted_at = clock.monotonic()


class _Turn:
    """The requests of one verb, within one deadline."""

    def __init__(self, store: ZooKeeperStore, path: str, *, deadline_ms: int) -> None:
        self._store = store
        self._path = path
        self._until = clock.monotonic() + deadline_ms / 1000

    def keep(self, me: Member) -> bool:
        """Whether its node is there and lives with this session; it is made if the name is free."""
        path, data = self._node(me), _packed(me)
        (found,) = self._ask(Get(path))
        steps: list[Step] = [Create(path=path, data=data, ephemeral=True)]
        if not isinstance(found, ZooKeeperRefused):
            stands, stat = found
            if stands == data and stat.owner == self._store.session:
                return True
            if _member(me.name, stands).id != me.id:
                return False
            # Of a former session of ours, or with another weight.
            steps.insert(0, Delete(path, stat.version))
        (made,) = self._ask(Commit(steps))
        if isinstance(made, ZooKeeperRefused) and made.word == "NoNode" and len(steps) == 1:
            create_missing(with_ancestors(self._path), self._ask)
            (made,) = self._ask(Commit(steps))
        # If somebody was faster, the next beat sees who.
        return not isinstance(made, ZooKeeperRefused)

    def leave(self, me: Member) -> None:
        """Remove its node."""
        path = self._node(me)
        (found,) = self._ask(Get(path))
        if not isinstance(found, ZooKeeperRefused) and _member(me.name, found[0]).id == me.id:
            # Refused if it went meanwhile: then it is gone too.
            self._ask(Commit([Delete(path, found[1].version)]))

    def roster(self, known: int) -> Roster | None:
        """Who takes part, all of one moment; None if it is as `known`."""
        _, listed = self._ask(Sync(self._path), Children(self._path))
        while True:
            if isinstance(listed, ZooKeeperRefused):  # nobody has ever joined
                return None if known == 0 else Roster(0, ())
            nodes, stat = listed
            if stat.pzxid == known:
                return None
            *read, listed = self._ask(
                *(Get(f"{self._path}/{node}") for node in nodes), Children(self._path)
            )
            if not isinstance(listed, ZooKeeperRefused) and listed[1].pzxid == stat.pzxid:
                pairs = zip(nodes, read, strict=True)
                members = (_member(unquoted(node), data) for node, (data, _) in pairs)
                return Roster(stat.pzxid, tuple(members))

    def _node(self, me: Member) -> str:
        return f"{self._path}/{quoted(me.name)}"

    def _ask(self, *requests: Request) -> list[Any]:
        left_ms = int((self._until - clock.monotonic()) * 1000)
        if left_ms <= 0:
            raise StoreUnavailable(
                f"Store {self._store.alias!r}: not done within the deadline.",
                store=self._store.alias,
            )
        return self._store.ask(*requests, deadline_ms=left_ms)


def _packed(me: Member) -> bytes:
    return json.dumps([me.id, me.weight, dict(me.data)], separators=(",", ":")).encode()


def _member(name: str, stands: bytes) -> Member:
    id_, weight, data = json.loads(stands)
    return Member(name=name, weight=weight, data=data, id=id_)
