"""A Paxos acceptor in Redis. A Lua script handles the requests, and each call verifies durability.

An acceptor needs `appendfsync always`, so that Redis replies only after its log is on disk. An
operator can change that setting at any time, so each round trip reads the settings right after the
script. If they are not durable, the acceptor's reply does not count as a vote.

An acceptor must neither have a replica nor be one, because a promoted replica could lack recent
writes.
"""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from coordination.connections.redis.errors import RedisReplyError, raise_batch_error
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.pending_replies import PendingCommands
from coordination.connections.redis.script_guard import guarded
from coordination.connections.redis.store import Argument, Command, RedisStore
from coordination.consensus.core.messages import (
    AcceptorRequest,
    AcceptRequest,
    PrepareRequest,
    ReadRequest,
    ballot_of,
)
from coordination.consensus.core.types import (
    BALLOT_LENGTH,
    AcceptedReply,
    AcceptedValue,
    AcceptorInfo,
    AcceptorReply,
    BallotNumber,
    Forgotten,
    NonVoterReply,
    PromiseReply,
    QuorumView,
    ReadReply,
    RejectedReply,
    RequestStamp,
    ViewMismatchReply,
)
from coordination.consensus.stores.protocol import PendingAcceptorRequest
from coordination.exceptions import CoordinationError, StoreUnavailable

PREFIX = "concord:{consensus}:"
# Stored key names: "seat" is the acceptor's identity, and "cells" are its registers.
IDENTITY_KEY, PERIODS_KEY, REGISTERS_PREFIX = f"{PREFIX}seat", f"{PREFIX}periods", f"{PREFIX}cells:"
SCAN_COUNT = 1_000
OPERATIONS = {PrepareRequest: "prepare", AcceptRequest: "accept", ReadRequest: "look"}
REQUIRED_CONFIG = {
    b"appendonly": b"yes",
    b"appendfsync": b"always",
    # With yes, Redis skips fsync while it rewrites the log.
    b"no-appendfsync-on-rewrite": b"no",
    # An evicted key would be a lost promise.
    b"maxmemory-policy": b"noeviction",
}
DURABILITY_COMMANDS: tuple[Command, ...] = (
    # Redis 6.2 accepts only one pattern in each CONFIG GET.
    ("CONFIG", "GET", "*append*"),
    ("CONFIG", "GET", "maxmemory-policy"),
    ("ROLE",),
)
LUA = LuaFolder(Path(__file__).parent)


@cache
def _load_script(name: str) -> tuple[str, str]:
    """Return a script's source and its SHA-1 digest."""
    text = guarded(LUA.source(name))
    # Redis identifies scripts by SHA-1. The hash is not used for security.
    return text, hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


class RedisAcceptor:
    """A Redis store that implements the `Acceptor` protocol."""

    def __init__(self, store: RedisStore) -> None:
        self.alias = store.alias
        self._store = store

    def request(
        self, stamp: RequestStamp, messages: Sequence[AcceptorRequest], *, deadline_ms: int
    ) -> list[AcceptorReply]:
        keys, arguments = _script_arguments(stamp, messages)
        raw, *durability = self._run(
            "acceptor", keys, arguments, DURABILITY_COMMANDS, deadline_ms=deadline_ms
        )
        return _parse_replies(raw, durability, messages)

    def start_request(
        self,
        stamp: RequestStamp,
        messages: Sequence[AcceptorRequest],
        *,
        notify: Callable[[], None],
    ) -> PendingAcceptorRequest | None:
        """Return None if no connection is idle."""
        keys, arguments = _script_arguments(stamp, messages)
        script = ("EVALSHA", _load_script("acceptor")[1], len(keys), *keys, *arguments)
        sent = self._store.begin((script, *DURABILITY_COMMANDS))
        return None if sent is None else _PendingRedisRequest(sent, messages)

    def read_info(self, *, deadline_ms: int) -> AcceptorInfo:
        fields, *durability = self._store.pipeline(
            [
                ("HMGET", IDENTITY_KEY, "incarnation", "view", "floor"),
                *DURABILITY_COMMANDS,
                ("INFO",),
            ],
            deadline_ms=deadline_ms,
        )
        incarnation, view, floor = (each and each.decode() for each in fields)
        return AcceptorInfo(
            incarnation or "",
            QuorumView.parse(view) if view else None,
            int(floor or 0),
            _cluster_error(durability[-1])
            or durability_error(durability)
            or _aof_error(durability[-1]),
        )

    def initialize(self, incarnation: str, view: QuorumView, *, deadline_ms: int) -> bool:
        """Raise StoreUnavailable if the server could lose acknowledged writes.

        The server must not be an acceptor yet.
        """
        if error := self.read_info(deadline_ms=deadline_ms).error:
            raise StoreUnavailable(
                f"Redis store {self.alias!r} cannot be an acceptor: {error}.",
                store=self.alias,
                reason=error,
            )
        return self._update_identity(
            "initialize", incarnation, view.version, view.to_json(), deadline_ms=deadline_ms
        )

    def install_view(self, incarnation: str, view: QuorumView, *, deadline_ms: int) -> None:
        self._update_identity(
            "install", incarnation, view.version, view.to_json(), deadline_ms=deadline_ms
        )

    def raise_floor(self, incarnation: str, period: int, *, deadline_ms: int) -> None:
        self._update_identity("floor", incarnation, period, deadline_ms=deadline_ms)

    def wipe(self, *, deadline_ms: int) -> None:
        self._update_identity("wipe", "", 0, deadline_ms=deadline_ms)

    def keys(self, *, deadline_ms: int) -> Iterator[tuple[int, str]]:
        """Scan with HSCAN, which can return the same register twice."""
        call = self._store.call
        for period in call("SMEMBERS", PERIODS_KEY, deadline_ms=deadline_ms):
            cursor = b"0"
            while True:
                key_name = REGISTERS_PREFIX + period.decode()
                cursor, fields = call(
                    "HSCAN", key_name, cursor, "COUNT", SCAN_COUNT, deadline_ms=deadline_ms
                )
                for key, state in zip(fields[::2], fields[1::2], strict=True):
                    if len(state) > BALLOT_LENGTH:
                        yield int(period), key.decode()
                if cursor == b"0":
                    break

    def _update_identity(
        self, operation: str, incarnation: str, number: int, view: str = "", *, deadline_ms: int
    ) -> bool:
        keys = (IDENTITY_KEY, REGISTERS_PREFIX, PERIODS_KEY)
        arguments = (operation, incarnation, number, view)
        (done,) = self._run("acceptor_identity", keys, arguments, (), deadline_ms=deadline_ms)
        return bool(done)

    def _run(
        self,
        name: str,
        keys: Sequence[Argument],
        arguments: Sequence[Argument],
        extra_commands: Sequence[Command],
        *,
        deadline_ms: int,
    ) -> list[Any]:
        text, digest = _load_script(name)
        tail = (len(keys), *keys, *arguments)
        try:
            return self._store.pipeline(
                [("EVALSHA", digest, *tail), *extra_commands], deadline_ms=deadline_ms
            )
        except RedisReplyError as error:
            # NOSCRIPT means that nothing ran, so it is safe to send the script's source.
            if error.error_code != "NOSCRIPT":
                raise
        return self._store.pipeline(
            [("EVAL", text, *tail), *extra_commands], deadline_ms=deadline_ms
        )


def durability_error(durability: Sequence[Any]) -> str:
    """Return why this server could lose acknowledged writes, or an empty string if it cannot."""
    append_config, memory_config, role, *_ = durability
    settings = dict(zip(append_config[::2], append_config[1::2], strict=True))
    settings |= dict(zip(memory_config[::2], memory_config[1::2], strict=True))
    for name, required in REQUIRED_CONFIG.items():
        if settings.get(name) != required:
            actual = settings.get(name, b"hidden").decode()
            return f"its {name.decode()} is {actual}, not {required.decode()}"
    if role[0] != b"master":
        return f"it is a replica of another server (role {role[0].decode()})"
    if role[2]:
        return f"it has {len(role[2])} replicas, and a failover to one could lose writes"
    return ""


def _cluster_error(info: bytes) -> str:
    """Return an error text if Redis's INFO output shows cluster mode, or else an empty string.

    An acceptor cannot run in cluster mode, because its registers could move to a server that lacks
    some of them.
    """
    return "it is in cluster mode" if b"cluster_enabled:1" in info else ""


def _aof_error(info: bytes) -> str:
    """Return why Redis's append-only file (AOF) is incomplete, or "" if it is complete.

    `info` is the output of the INFO command.
    """
    # If appendonly is turned on at runtime, Redis logs nothing until its first rewrite finishes.
    for line in (b"aof_rewrite_in_progress:1", b"aof_rewrite_scheduled:1", b"aof_enabled:0"):
        if line in info:
            return f"its append-only file is not ready ({line.decode()})"
    return ""


class _PendingRedisRequest:
    """Paxos requests that were sent to a Redis acceptor and await their replies.

    Implements `PendingAcceptorRequest`.
    """

    def __init__(self, sent: PendingCommands, messages: Sequence[AcceptorRequest]) -> None:
        self._sent = sent
        self._messages = messages
        self.fileno = sent.fileno
        self.advance = sent.advance
        self.abandon = sent.abandon

    @property
    def has_unsent_data(self) -> bool:
        """Whether part of the request is still waiting to be written to the socket."""
        return self._sent.is_unsent

    def replies(self) -> list[AcceptorReply] | None:
        """Return the acceptor's replies, or None if the caller must resend the requests.

        None means that Redis did not have the Lua script cached (NOSCRIPT), so nothing ran.
        """
        raw, *durability = self._sent.replies()
        if isinstance(raw, RedisReplyError) and raw.error_code == "NOSCRIPT":
            return None
        errors = [each for each in durability if isinstance(each, CoordinationError)]
        raise_batch_error([raw, *errors])
        return _parse_replies(raw, durability, self._messages)


def _script_arguments(
    stamp: RequestStamp, messages: Sequence[AcceptorRequest]
) -> tuple[list[Argument], list[Argument]]:
    """Return KEYS and ARGV for the Lua script that handles these Paxos requests."""
    keys: list[Argument] = [IDENTITY_KEY, PERIODS_KEY]
    arguments: list[Argument] = [stamp.incarnation, stamp.version]
    for message in messages:
        register = message.register
        keys.append(f"{REGISTERS_PREFIX}{register.period}")
        arguments += (OPERATIONS[type(message)], register.period, register.key)
        arguments.append("" if isinstance(message, ReadRequest) else str(message.ballot))
        arguments.append(message.value if isinstance(message, AcceptRequest) else "")
    return keys, arguments


def _parse_replies(
    raw: list[list[bytes]], durability: Sequence[Any], messages: Sequence[AcceptorRequest]
) -> list[AcceptorReply]:
    if error := durability_error(durability):
        return [NonVoterReply(error)] * len(messages)
    if raw[0][0] in (b"unseated", b"outdated"):
        return [_parse_reply(raw[0], messages[0])] * len(messages)
    return [_parse_reply(each, message) for each, message in zip(raw, messages, strict=True)]


def _parse_reply(raw: list[bytes], message: AcceptorRequest) -> AcceptorReply:
    status, detail = raw[0], raw[1].decode() if len(raw) > 1 else ""
    match status:
        case b"unseated":
            return NonVoterReply(
                "its incarnation does not match the view" if detail else "it is not initialized"
            )
        case b"outdated":
            return ViewMismatchReply(int(detail))
        case b"forgotten":
            return Forgotten(int(detail))
        case b"seen":
            return ReadReply(_parse_accepted(detail))
    ballot = ballot_of(message)
    if status == b"refused":
        return RejectedReply(ballot, BallotNumber.parse(detail))
    return (
        PromiseReply(ballot, _parse_accepted(detail))
        if status == b"promised"
        else AcceptedReply(ballot)
    )


def _parse_accepted(text: str) -> AcceptedValue | None:
    if not text:
        return None
    return AcceptedValue(BallotNumber.parse(text[:BALLOT_LENGTH]), text[BALLOT_LENGTH:])
