"""Counters in Redis. Each call is one Lua script, which writes the value and its event atomically.

Redis runs one script at a time, so splitting one counter would gain nothing: a counter declared
with `shards` is still one key. Independently of that option, the store spreads different counters
over 16 groups of keys, also called shards. The keys of each group share a Redis Cluster hash slot.
"""

import json
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from coordination import conf
from coordination.connections.redis.durability import UNCHECKED, StoreDurability
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.store import Command, RedisStore, Script
from coordination.counters.core.bounds import encode_bounds, enforced_bounds
from coordination.counters.core.events import event_note, json_prefix, parse_packed
from coordination.counters.core.types import (
    EVENT_KINDS,
    RETRY_TTL_MS,
    Bounds,
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterHistoryEntry,
    CounterOperation,
    CounterReading,
    CounterRules,
)
from coordination.counters.stores.tombstones import unobserved_age_ms
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.kernel.names import quote_name
from coordination.runtime import clock

SHARDS = 16
EVENTS_KEPT = 10_000
"""The minimum number of events that a Redis stream keeps when a change trims it.

Must match the number in emit_event.lua.
"""
PAGE = 1_000
RETRY_MARKER = f"-{RETRY_TTL_MS}"
UNKNOWN = b"unknown"
TOMBSTONE_SIGN = b"+"
"""Precedes the stored version of a deleted counter. See delete.lua."""
LUA = LuaFolder(Path(__file__).parent)

_STATUSES = {status.encode(): status for status in ChangeStatus}


class RedisCounterStore:
    """Implements `CounterStore` for Redis."""

    def __init__(
        self, store: RedisStore, *, node: str, durability: StoreDurability = UNCHECKED
    ) -> None:
        self.alias = store.alias
        self.durability = durability
        self.deadline_ms = store.deadline_ms
        self.redis = store
        self.node = node
        self.add = store.script(LUA.source("add"))
        next_id = LUA.source("next_event_id")
        self.add_many = store.script(LUA.source("add_many", next_id=next_id))
        self.write = store.script(LUA.source("set"))
        self.delete = store.script(LUA.source("delete"))

    def cell(self, rules: CounterRules) -> RedisCounter:
        return RedisCounter(self, rules)


class RedisCounter:
    """Implements `StoredCounter` for Redis."""

    def __init__(self, store: RedisCounterStore, rules: CounterRules) -> None:
        shard = shard_prefix(shard_of(rules.name))
        self._store = store
        self._rules = rules
        self._value = f"{shard}value:{rules.name}"
        # The result key includes the counter's name, so one op id can be used on two counters.
        self._result_prefix = f"{shard}answer:{quote_name(rules.name)} "
        self._events = f"{shard}events"
        self._held = f"{shard}held:{rules.name}"
        self._bounds = f"{shard}bounds:{rules.name}"
        self._rules_text = encode_rules(rules)
        self._note = json_prefix(event_note(rules))
        self._op_id_ttl_ms = conf.current().op_id_ttl_ms

    def read(self) -> CounterReading:
        stored = self._store.redis.call("GET", self._value)
        if stored is None:
            return CounterReading(self._rules.initial, 0)
        value, version = stored.split(b" ")
        if version.startswith(TOMBSTONE_SIGN):
            value = self._rules.initial
        return CounterReading(int(value), int(version))

    def change(self, change: CounterChange) -> ChangeResult:
        if not change.actor:  # an operator may repair a counter on any server
            self._store.durability.verify()
        started_at = clock.monotonic()
        try:
            reply = self._script(change)(*self._script_arguments(change))
        except OutcomeUnknown as unknown:
            retry_arguments = self._script_arguments(change, is_retry=True)
            reply = self._retry(
                started_at,
                unknown,
                lambda left_ms: self._script(change)(*retry_arguments, deadline_ms=left_ms),
            )
        return self._parse_result(reply)

    def change_many(
        self, changes: Sequence[CounterChange]
    ) -> list[ChangeResult | CoordinationError]:
        if any(change.operation is not CounterOperation.ADD or change.actor for change in changes):
            return [self.change(change) for change in changes]
        self._store.durability.verify()
        add, started_at = self._store.add, clock.monotonic()
        try:
            replies = self._store.add_many(*self._batch_arguments(changes))
        except OutcomeUnknown as unknown:
            # One script for each, because together their searches could block the server.
            retry_arguments = [self._script_arguments(change, is_retry=True) for change in changes]
            replies = self._retry(
                started_at, unknown, lambda left_ms: add.many(retry_arguments, deadline_ms=left_ms)
            )
            # A change that failed on the retry may have been applied by the first attempt.
            replies = [
                unknown if isinstance(reply, StoreUnavailable) else reply for reply in replies
            ]
        return [self._result_or_error(reply) for reply in replies]

    def history(self, limit: int) -> list[CounterHistoryEntry]:
        """Return the counter's latest changes that are still in the Redis stream, newest first."""
        entries: list[CounterHistoryEntry] = []
        for packed in self._newest_first():
            name, entry = parse_packed(packed.decode())
            if name == self._rules.name:
                entries.append(entry)
                if len(entries) == limit:
                    break
        return entries

    def _newest_first(self) -> Iterator[bytes]:
        end = b"+"
        while True:
            entries = self._store.redis.call("XREVRANGE", self._events, end, "-", "COUNT", PAGE)
            for _, fields in entries:
                yield fields[1]
            if len(entries) < PAGE:
                return
            end = b"(" + entries[-1][0]

    def _script(self, change: CounterChange) -> Script:
        if change.operation is CounterOperation.ADD:
            return self._store.add
        if change.operation is CounterOperation.DELETE:
            return self._store.delete
        return self._store.write

    def _script_arguments(
        self, change: CounterChange, *, is_retry: bool = False
    ) -> tuple[Command, Command]:
        """Return the keys and arguments that add.lua, set.lua and delete.lua expect."""
        result_ttl: int | str
        if change.op_id:
            result_ttl = self._op_id_ttl_ms
        elif is_retry:
            result_ttl = RETRY_MARKER
        else:
            result_ttl = ""
        keys = (
            self._value,
            self._result_prefix + change.id,
            self._events,
            self._held,
            self._bounds,
        )
        common = (self._rules.name, self._store.node, change.id, result_ttl)
        if change.operation is CounterOperation.ADD:
            note = json_prefix(event_note(self._rules, change)) if change.actor else self._note
            return keys, (*common, change.number, self._rules_text, note)
        expected = "" if change.expected is None else change.expected
        own = (
            EVENT_KINDS[change.operation],
            change.number,
            expected,
            change.signature,
            self._rules_text,
            json_prefix(event_note(self._rules, change)),
        )
        if change.operation is CounterOperation.DELETE:
            shard = shard_of(self._rules.name)
            holds = f"{shard_prefix(shard)}holds:{self._rules.name}"
            return (*keys, holds, tombstones_key(shard)), (*common, *own, unobserved_age_ms())
        return keys, (*common, *own)

    def _batch_arguments(self, changes: Sequence[CounterChange]) -> tuple[Command, Command]:
        """Return the keys and arguments that add_many.lua expects."""
        keys = (self._value, self._result_prefix, self._events, self._held, self._bounds)
        arguments: list[str | int] = [
            self._rules.name,
            self._store.node,
            self._rules_text,
            self._note,
        ]
        for change in changes:
            arguments += change.id, self._op_id_ttl_ms if change.op_id else "", change.number
        return keys, arguments

    def _retry[T](self, started_at: float, unknown: OutcomeUnknown, call: Callable[[int], T]) -> T:
        """Retry a call whose reply was lost, within the time left of the store's deadline.

        Raise `unknown`, the first attempt's error, if no time is left or the store is unavailable.
        """
        left_ms = self._store.deadline_ms - int((clock.monotonic() - started_at) * 1000)
        if left_ms <= 0 or unknown.failed_midway:
            raise unknown
        try:
            return call(left_ms)
        except StoreUnavailable as later:
            # the retry was not applied, but the first attempt may have been
            raise unknown from later

    def _parse_result(self, reply: bytes) -> ChangeResult:
        status, value, version, signature, *saved = reply.split(b" ")
        if status == UNKNOWN:
            raise OutcomeUnknown(
                f"Store {self._store.alias!r}: it is unknown whether counter {self._rules.name!r} "
                "was changed. The reply was lost, and the store's history of changes no longer "
                "goes back far enough to check. Pass an op_id to make retries safe.",
                name=self._rules.name,
                store=self._store.alias,
            )
        result = ChangeResult(_STATUSES[status], int(value), int(version), signature.decode())
        if result.status is ChangeStatus.EXCEEDED:
            bounds = enforced_bounds(self._rules, parse_bounds(saved[0].decode()))
            return result._replace(bounds=bounds)
        return result

    def _result_or_error(self, reply: Any) -> ChangeResult | CoordinationError:
        if isinstance(reply, CoordinationError):
            return reply
        try:
            return self._parse_result(reply)
        except OutcomeUnknown as unknown:
            return unknown


def encode_rules(rules: CounterRules) -> str:
    """Return the text RULES of bounds.lua."""
    if rules == CounterRules(rules.name, shards=rules.shards):
        return ""
    return " ".join(map(str, (rules.initial, *encode_bounds(rules))))


def parse_bounds(saved: str) -> Bounds:
    """Parse the saved bounds in a script's reply."""
    return Bounds(*json.loads(f"[{saved}]"))


def shard_of(name: str) -> int:
    """Return the number of the key group (one Redis Cluster hash tag) that holds the counter."""
    # CRC-32 only spreads names over shards. It is not used for security.
    return zlib.crc32(name.encode()) % SHARDS


def shard_prefix(number: int) -> str:
    """Return the Redis key prefix, with its Cluster hash tag, of the key group `number`."""
    return f"concord:{{counter-{number}}}:"


def tombstones_key(number: int) -> str:
    """Return the key that lists the deleted counters of the key group `number`."""
    return f"{shard_prefix(number)}tombstones"
