"""Stores the members of hash rings in Redis.

Each member has a lease that is timed by the Redis server's clock. One Lua script renews leases and
removes expired members. A member whose process is still connected stays as long as a lock would.
"""

import json
import math
from pathlib import Path
from typing import Any

from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.notifier import RedisNotifier
from coordination.connections.redis.presence import RedisPresence
from coordination.connections.redis.store import RedisStore
from coordination.membership.core.types import HeartbeatReply, Member, MemberSnapshot
from coordination.runtime import clock

LEASE_MS = 5_000
LUA = LuaFolder(Path(__file__).parent)


class RedisMemberStore:
    """The `MemberStore` for Redis."""

    lease_ms = LEASE_MS
    disconnected_at = -math.inf
    """When the connection to the store was last lost.

    Always "never" for Redis, where a member's lease stays valid without a connection.
    """

    def __init__(self, store: RedisStore, *, connected_ms: int) -> None:
        """`connected_ms` is how long a silent member stays while its process is connected."""
        self._connected_ms = connected_ms
        self._presence = RedisPresence(store, RedisNotifier(store))
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self._store = store
        self._heartbeat = store.script(LUA.source("heartbeat"))

    def heartbeat(
        self, ring: str, me: Member | None, *, known_epoch: int, deadline_ms: int
    ) -> HeartbeatReply:
        if me is None:
            return self._run("read", ring, known_epoch, deadline_ms=deadline_ms)
        details = f"{me.weight} {json.dumps(dict(me.data), separators=(',', ':'))}"
        key, started = _key(ring, "members"), clock.monotonic()
        presence = self._presence.known(key) or self._presence.establish(
            key, until=started + deadline_ms / 2000
        )
        extra_us = max(0, self._connected_ms - self.lease_ms) * 1000
        stays = "" if presence is None else f"{extra_us} {presence.partition(' ')[2]}"
        left_ms = max(1, deadline_ms - int((clock.monotonic() - started) * 1000))
        member = (me.name, me.id, details, stays)
        return self._run("renew", ring, known_epoch, *member, deadline_ms=left_ms)

    def leave(self, ring: str, me: Member, *, deadline_ms: int) -> None:
        self._run("leave", ring, 0, me.name, me.id, deadline_ms=deadline_ms)

    def ring_names(self, *, within_s: float) -> tuple[list[str], bool]:
        """Scan the whole Redis database."""
        prefix, suffix = "concord:{ring-", "}:members"
        deadline = clock.monotonic() + within_s
        names: set[str] = set()
        for page in self._store.keys(f"{prefix}*{suffix}", empty_pages=True):
            names.update(key.decode().removeprefix(prefix).removesuffix(suffix) for key in page)
            if clock.monotonic() > deadline:
                return sorted(names), False
        return sorted(names), True

    def _run(
        self, operation: str, ring: str, known_epoch: int, *member: str, deadline_ms: int
    ) -> HeartbeatReply:
        keys = [_key(ring, suffix) for suffix in ("members", "epoch", "presences")]
        arguments: list[str | int] = [operation, self.lease_ms * 1000, known_epoch, *member]
        is_member, *changes = self._heartbeat(keys, arguments, deadline_ms=deadline_ms)
        return HeartbeatReply(
            is_member=is_member == 1, snapshot=_parse_snapshot(*changes) if changes else None
        )


def _key(ring: str, suffix: str) -> str:
    return f"concord:{{ring-{ring}}}:{suffix}"


def _parse_snapshot(epoch: bytes, *flat: bytes) -> MemberSnapshot:
    pairs = zip(flat[::2], flat[1::2], strict=True)
    return MemberSnapshot(
        int(epoch), tuple(_parse_member(name.decode(), details) for name, details in pairs)
    )


def _parse_member(name: str, details: bytes) -> Member:
    id_, weight, data = details.decode().split(" ", 2)
    parsed: dict[str, Any] = json.loads(data)
    return Member(name=name, weight=int(weight), data=parsed, id=id_)
