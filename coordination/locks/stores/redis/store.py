"""The Redis lock store. Each operation is one Lua script that also records its event.

The server's clock decides when leases expire. Locks are divided by name into shards. Each shard has
one event stream, and all of its keys share a Redis Cluster hash slot.

A fencing token is the server's time in microseconds, or the previous token plus one if that is
greater. Tokens therefore increase even if Redis loses its latest writes. The token is also the id
of the grant's event in the shard's stream, so no key has to store the previous token.

A released lock is handed directly to the first waiter (FIFO), which must confirm it promptly.
"""

import json
import time
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import lru_cache, partial
from json.encoder import encode_basestring_ascii as quoted
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from coordination.connections.redis.durability import UNCHECKED, StoreDurability
from coordination.connections.redis.errors import raise_batch_error
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.notifier import RedisNotifier
from coordination.connections.redis.presence import RedisPresence
from coordination.connections.redis.store import Argument, Command, RedisStore
from coordination.exceptions import CoordinationError
from coordination.kernel.timestamps import from_us
from coordination.locks.core.types import (
    RESULT_TTL_MS,
    AcquiredLease,
    AcquireResult,
    Blocked,
    Claimant,
    ClaimState,
    Granted,
    LastPoll,
    LockInfo,
    LockMode,
    LockRequest,
    ReleaseResult,
    RequestFinished,
    Resource,
    ResourceKind,
    WaitersReply,
    check_party_count,
)
from coordination.locks.stores.redis.handover import (
    MIN_SECONDS_LEFT,
    RedisConfirmation,
    parse_handover,
    parse_lease,
    seconds_left,
)
from coordination.runtime import clock, deadlines
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.wakeup import Wakeup

SHARDS = 16
STREAM_LENGTH = 10_000
"""The number of lock events to which each Redis stream is trimmed. Redis may keep more.

This must equal STREAM_LENGTH in prelude.lua.
"""
LUA = LuaFolder(Path(__file__).parent)
OPERATIONS = ("acquire", "release", "renew", "force", "revoke", "info", "heartbeat")
_RELEASE_RESULTS = {result.encode(): result for result in ReleaseResult}


class _ShardHeartbeat(NamedTuple):
    """The KEYS and ARGV of the `heartbeat.lua` call for the locks of one shard.

    `indexes` holds the position of each of those locks in the result of `RedisLocks.heartbeat()`.
    """

    indexes: list[int]
    keys: list[Argument]
    arguments: list[Argument]


class RedisLocks:
    """Implements `PresenceStore` for Redis."""

    def __init__(
        self, store: RedisStore, *, node: str, durability: StoreDurability = UNCHECKED
    ) -> None:
        self._durability = durability
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self._store = store
        self._node = node
        self._scripts = {operation: store.script(LUA.source(operation)) for operation in OPERATIONS}
        # For calls whose result must outlast `RESULT_TTL_MS`, so that a late retry still gets it.
        self._op_id_scripts = {
            operation: store.script(LUA.source(operation, op_id=LUA.source("op_id")))
            for operation in ("acquire", "release", "force")
        }
        self._notifier = RedisNotifier(store, preload=self._scripts["renew"])
        self._raise = store.script(LUA.source("raise_tokens"))
        self._presence = RedisPresence(store, self._notifier)

    def acquire(
        self, request: LockRequest, *, waiter_ttl_ms: int, deadline_ms: int | None = None
    ) -> AcquireResult:
        self._durability.verify()
        # Built by hand because the metadata is already JSON.
        requester = (
            f'{{"owner":{quoted(request.owner)},"context":{quoted(request.context)},'
            f'"node":{quoted(self._node)},"metadata":{request.metadata}}}'
        )
        presence = self._known_presence(request)
        if presence is None and request.grace_ms is not None:
            (presence,), deadline_ms = self._establish_presence([request], deadline_ms)
        send = partial(
            self._run,
            "acquire",
            request.resource,
            request.id,
            request.id,
            request.mode,
            request.limit,
            request.ttl_ms,
            waiter_ttl_ms,
            request.result_ttl_ms,
            self._notifier.channel,
            requester,
            *_grace_arguments(request, presence),
            result_ttl_ms=request.result_ttl_ms,
        )
        reply = send(deadline_ms=deadline_ms)
        if reply[0] == b"missed":  # even a caller that does not wait gets a dead holder's lock
            time.sleep(int(reply[1]) / 1_000_000)
            reply = reply[2] if deadlines.is_over() else send(deadline_ms=deadline_ms)
            reply = reply[2] if reply[0] == b"missed" else reply
        if (held := parse_lease(reply, presence)) is not None:
            return held
        match reply[0]:
            case b"waiting":
                _, position, left, now = reply
                return Blocked(position=position, retry_after_ms=_ms(left), now_us=int(now))
            case b"busy":
                return Blocked(position=None, retry_after_ms=_ms(reply[1]))
            case b"parties":
                check_party_count(request, expected=int(reply[1]), store=self.alias)
        return RequestFinished()

    def release(
        self,
        request: LockRequest,
        *,
        details: Mapping[str, Any] | None = None,
        deadline_ms: int | None = None,
    ) -> ReleaseResult:
        reply: bytes = self._run(
            "release",
            request.resource,
            request.id,
            request.id,
            request.result_ttl_ms,
            json.dumps(details) if details else "{}",
            result_ttl_ms=request.result_ttl_ms,
            deadline_ms=deadline_ms,
        )
        return _RELEASE_RESULTS[reply]

    def renew(
        self, requests: Sequence[LockRequest], *, deadline_ms: int | None = None
    ) -> list[Granted | CoordinationError | None]:
        presences, deadline_ms = self._establish_presence(requests, deadline_ms)
        calls = [self._renewal(*each) for each in zip(requests, presences, strict=True)]
        replies = self._scripts["renew"].many(calls, deadline_ms=deadline_ms)
        return [
            reply if isinstance(reply, CoordinationError) else parse_lease(reply, presence)
            for reply, presence in zip(replies, presences, strict=True)
        ]

    def report_alive(self, requests: Sequence[LockRequest], *, deadline_ms: int) -> list[object]:
        """Call one Lua script for each shard."""
        keys = [_alive_key(each) for each in requests]
        shards = list(set(keys))
        grace_ms = requests[0].grace_ms or 0
        presences = self._presence.report(shards, grace_ms=grace_ms, deadline_ms=deadline_ms)
        by_key = dict(zip(shards, presences, strict=True))
        return [by_key[key] for key in keys]

    def _known_presence(self, request: LockRequest) -> str | None:
        return None if request.grace_ms is None else self._presence.known(_alive_key(request))

    def _establish_presence(
        self, requests: Sequence[LockRequest], deadline_ms: int | None
    ) -> tuple[list[str | None], int]:
        """Return each request's presence, and what is left of the deadline: at least half."""
        started, total_ms = clock.monotonic(), deadline_ms or self.deadline_ms
        until = started + total_ms / 2000
        by_key = {
            key: self._presence.known(key) or self._presence.establish(key, until=until)
            for key in {_alive_key(each) for each in requests if each.grace_ms is not None}
        }
        presences = [by_key[_alive_key(each)] if each.grace_ms else None for each in requests]
        return presences, max(1, total_ms - int((clock.monotonic() - started) * 1000))

    def heartbeat(
        self, waiters: Mapping[Resource, Sequence[str]], *, waiter_ttl_ms: int
    ) -> list[WaitersReply | CoordinationError]:
        """Call one Lua script for each shard."""
        shards: dict[str, _ShardHeartbeat] = {}
        for index, (resource, ids) in enumerate(waiters.items()):
            keys = keys_of(resource)
            if (shard := shards.get(keys[-1])) is None:
                first_keys, arguments = self._call(resource, "", waiter_ttl_ms)
                shard = shards[keys[-1]] = _ShardHeartbeat([], [*first_keys], [*arguments])
            shard.indexes.append(index)
            shard.keys.extend(keys[:3])
            shard.arguments.append("\n".join((resource.kind, resource.name, *ids)))
        calls = [(shard.keys, shard.arguments) for shard in shards.values()]
        results: dict[int, WaitersReply | CoordinationError] = {}
        for shard, reply in zip(
            shards.values(), self._scripts["heartbeat"].many(calls), strict=True
        ):
            if isinstance(reply, CoordinationError):
                results |= dict.fromkeys(shard.indexes, reply)
                continue
            now_us = int(reply[0])
            for index, lines in zip(shard.indexes, reply[1:], strict=True):
                left, *to_wake = lines.decode().split("\n")
                results[index] = WaitersReply(set(to_wake) if to_wake else (), _ms(left), now_us)
        return [results[index] for index in range(len(waiters))]

    def force_release(
        self, resource: Resource, *, call: str, result_ttl_ms: int, actor: str, reason: str
    ) -> list[int]:
        details = json.dumps({"actor": actor, "reason": reason})

        def force(deadline_ms: int) -> Any:
            return self._run(
                "force",
                resource,
                call,
                details,
                result_ttl_ms,
                result_ttl_ms=result_ttl_ms,
                deadline_ms=deadline_ms,
            )

        return [int(token) for token in retry_if_unknown(force, deadline_ms=self.deadline_ms)]

    def request_revoke(self, resource: Resource, *, grace_ms: int, actor: str, reason: str) -> int:
        details = json.dumps({"actor": actor, "reason": reason})
        count: int = self._run("revoke", resource, "", grace_ms, details)
        return count

    def info(self, resource: Resource) -> LockInfo:
        return self._info(resource, self._run("info", resource, ""))

    def contended(self) -> list[LockInfo]:
        members = self._store.pipeline([("SMEMBERS", f"{each}contended") for each in _SHARDS])
        resources = [_resource(member) for shard_members in members for member in shard_members]
        if not resources:
            return []
        replies = self._scripts["info"].many([self._call(each, "") for each in resources])
        infos = [
            self._info(each, reply)
            for each, reply in zip(resources, replies, strict=True)
            if not isinstance(reply, CoordinationError)
        ]
        return [each for each in infos if each.waiters]

    def highest_token(self) -> int:
        last = [("XREVRANGE", f"{each}events", "+", "-", "COUNT", 1) for each in _SHARDS]
        last_ids = [
            int(entries[0][0].split(b"-")[0]) for entries in self._store.pipeline(last) if entries
        ]
        return max(last_ids, default=0)

    def raise_tokens(self, above: int) -> None:
        raise_batch_error(self._raise.many([((f"{each}events",), (above,)) for each in _SHARDS]))

    def wakeup(self, request: LockRequest) -> AbstractContextManager[Wakeup]:
        return self._notifier.register(request.id)

    def accept_handover(
        self, request: LockRequest, message: bytes, last_poll: LastPoll
    ) -> AcquiredLease | None:
        """Accept a released lock that Redis passed to this waiter, and return its initial short
        lease.

        `message` is the notification that contains the lease. This also sends a renewal, which
        confirms the handover and extends the lease, without waiting for its reply. Return None if
        the lease is unusable or the renewal cannot be sent; the waiter must then call `acquire()`.
        """
        sent_at = clock.monotonic()
        presence = self._known_presence(request)
        lease = parse_handover(message, last_poll, now=sent_at, presence=presence)
        if lease is None:
            return None
        try:
            spare_ms = max(1, int((seconds_left(lease, now=sent_at) - MIN_SECONDS_LEFT) * 1000))
            pending_reply = self._scripts["renew"].begin(
                *self._renewal(request, presence), deadline_ms=spare_ms
            )
        except CoordinationError:
            return None  # the caller now polls the store and gets the error from that call
        if seconds_left(lease, now=clock.monotonic()) < MIN_SECONDS_LEFT:
            pending_reply.drop()
            return None
        confirmation = RedisConfirmation(pending_reply, sent_at=sent_at, presence=presence)
        return lease._replace(confirmation=confirmation)

    def _renewal(self, request: LockRequest, presence: str | None) -> tuple[Command, Command]:
        arguments = (request.id, request.ttl_ms, request.result_ttl_ms)
        grace = _grace_arguments(request, presence)
        return self._call(request.resource, request.id, *arguments, *grace)

    def _run(
        self,
        operation: str,
        resource: Resource,
        call: str,
        *arguments: Any,
        result_ttl_ms: int = 0,
        deadline_ms: int | None = None,
    ) -> Any:
        keys, given = self._call(resource, call, *arguments)
        scripts = self._op_id_scripts if result_ttl_ms > RESULT_TTL_MS else self._scripts
        return scripts[operation](keys, given, deadline_ms=deadline_ms)

    def _call(self, resource: Resource, call: str, *arguments: Any) -> tuple[Command, Command]:
        """Return the KEYS and ARGV for a lock's Lua script, in the order that `prelude.lua`
        expects.
        """
        held, queue, waiting, result_prefix, *shared = keys_of(resource)
        keys = (held, queue, waiting, result_prefix + call, *shared)
        return keys, (resource.kind, resource.name, self._node, *arguments)

    def _info(self, resource: Resource, reply: Any) -> LockInfo:
        info = parse_info(self.alias, resource, reply)
        return replace(
            info,
            holders=tuple(each for each in info.holders if each.until > info.at),
            waiters=tuple(each for each in info.waiters if each.until > info.at),
        )


def shard_of(name: str) -> int:
    """Return the number of the shard that holds this lock name's Redis keys and events."""
    # CRC-32 only spreads names over the shards. It has no security role.
    return zlib.crc32(name.encode()) % SHARDS


def shard_prefix(number: int) -> str:
    """Return the prefix of a shard's keys."""
    return f"concord:{{lock-{number}}}:"


_SHARDS = tuple(shard_prefix(number) for number in range(SHARDS))
_ALIVE_KEYS = tuple(f"{shard}alive" for shard in _SHARDS)


@lru_cache(maxsize=4096)
def keys_of(resource: Resource) -> tuple[str, ...]:
    """Return a resource's Redis keys in the order that `prelude.lua` expects.

    The fourth key is only a prefix. The caller appends a request id to get the key that stores that
    request's result.
    """
    shard = _SHARDS[shard_of(resource.name)]
    name = f"{resource.kind}:{resource.name}"
    own = (f"{shard}held:{name}", f"{shard}queue:{name}", f"{shard}waiting:{name}")
    return (*own, f"{shard}answer:", f"{shard}events", f"{shard}contended", f"{shard}alive")


def _alive_key(request: LockRequest) -> str:
    return _ALIVE_KEYS[shard_of(request.resource.name)]


def _grace_arguments(request: LockRequest, presence: str | None) -> tuple[Argument, ...]:
    return () if presence is None else (str(request.grace_ms), presence)


def _resource(member: bytes) -> Resource:
    kind, _, name = member.decode().partition(" ")
    return Resource(ResourceKind(kind), name)


def _ms(microseconds: bytes | str) -> int:
    return -(-int(microseconds) // 1_000)


def parse_info(alias: str, resource: Resource, reply: Any) -> LockInfo:
    """Parse the reply of `info.lua`, including expired entries that have not been removed yet."""
    now, held, waiting, _stamp = reply
    return LockInfo(
        resource=resource,
        store=alias,
        at=from_us(int(now)),
        holders=tuple(sorted(parse_claimants(held), key=lambda each: each.token or 0)),
        waiters=tuple(parse_claimants(waiting)),
    )


def parse_claimants(flat: Sequence[bytes]) -> Iterator[Claimant]:
    """Parse alternating request ids and records of holders or waiters."""
    for name, packed in zip(flat[::2], flat[1::2], strict=True):
        state, mode, limit, token, since, until, _ttl, revoke, _index, _channel, requester_json = (
            packed.decode().split("\n", 10)
        )
        requester = json.loads(requester_json)
        yield Claimant(
            id=name.decode(),
            mode=LockMode(mode),
            limit=int(limit),
            state=ClaimState(state),
            owner=requester["owner"],
            token=int(token) or None,
            since=from_us(int(since)),
            until=from_us(int(until)),
            context=requester["context"],
            node=requester.get("node", ""),
            metadata=MappingProxyType(requester["metadata"]),
            revoked_at=from_us(int(revoke)) if revoke else None,
        )
