"""Tracks in Redis each RabbitMQ message's attempts, its lease and whether it is completed.

Each message has one small Redis hash, and each operation is one Lua script.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import compress
from pathlib import Path
from typing import NamedTuple

from coordination import conf
from coordination.connections.redis.hash_scan import field_pairs
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.queues.core import declarations
from coordination.queues.core.types import BATCH_MAX, Declaration, SavedOptions
from coordination.queues.stores.option_resolution import decode_declaration
from coordination.queues.stores.rabbitmq.delivery_state import (
    ATTEMPTS_TTL_MS,
    AttemptOutcome,
    AttemptRef,
    AttemptStart,
    DeliveredCopy,
    Disposition,
    EarlierStart,
    MessageDelay,
)

LUA = LuaFolder(Path(__file__).parent / "lua")
_GRACE_MS = 500
"""How long a message still counts as delayed in the statistics after its retry is due.

RabbitMQ needs this time to move the message from the delay queue back to its own queue.
"""
_REMOVAL_GRACE_MS = {"untracked": 5_000, "browsed": 30_000}
"""How long after an operation's deadline the broker may take to process its acks and requeues."""


class Outflow(NamedTuple):
    """What is known about the messages that have left a queue. See `outflow.lua`."""

    at_us: int
    received: int
    prefetch: int
    died: int
    untracked_until_us: int
    browsed_until_us: int
    duplicates: int


class RedisDeliveryState:
    """Keeps the attempts, lease and completion of RabbitMQ messages in Redis. `DeliveryState`
    documents the operations.
    """

    def __init__(self, store: RedisStore, *, alias: str) -> None:
        """Use the Redis `store` to keep the per-message state of the RabbitMQ store named
        `alias`.
        """
        self._store = store
        self._alias = alias
        names = (
            "declare",
            "begin_attempt",
            "extend",
            "settle",
            "in_flight",
            "is_done",
            "mark_done",
            "count_delayed",
            "count_returning",
            "outflow",
            "delays",
            "end_delays",
            "reset_attempts",
        )
        self._scripts = {name: store.script(LUA.source(name)) for name in names}

    def declare(
        self, queue: Declaration, *, replace: bool, deadline_ms: int | None = None
    ) -> SavedOptions:
        # Add the name first. If the declaration then fails, the next caller completes it.
        names = f"{key_stem(self._alias)}}}:names"
        self._store.call("SADD", names, queue.name, deadline_ms=deadline_ms)
        text = json.dumps(declarations.to_fields(queue))
        keys, args = (self._key(queue.name, "is"),), (text, int(replace))
        reply = self._scripts["declare"](keys, args, deadline_ms=deadline_ms)
        return declarations.from_fields(json.loads(reply))

    def names(self) -> list[str]:
        reply = self._store.call("SMEMBERS", f"{key_stem(self._alias)}}}:names")
        return sorted(name.decode() for name in reply)

    def first_digest(
        self, queue: str, op: str, content: str, result_ttl_ms: int, *, deadline_ms: int | None
    ) -> str:
        key = self._key(queue, f"op:{op}")
        _, first = self._store.pipeline(
            [("SET", key, content, "NX", "PX", result_ttl_ms), ("GET", key)],
            deadline_ms=deadline_ms,
        )
        return str(first, "utf-8")

    def start_attempts(
        self,
        queue: str,
        messages: Sequence[DeliveredCopy],
        *,
        op: str,
        max_attempts: int,
        lease_ms: int,
        prefetch: int = 0,
        deadline_ms: int | None,
    ) -> list[AttemptStart]:
        args: list[str | int] = [op, max_attempts, ATTEMPTS_TTL_MS, lease_ms]
        for each in messages:
            args += each
        records = self._records(queue, [each.id for each in messages])
        reply = self._scripts["begin_attempt"](
            [self._key(queue, "delayed"), *records, self._key(queue, "outflow")],
            [*args, prefetch],
            deadline_ms=deadline_ms,
        )
        return [_attempt_start(*each) for each in reply]

    def extend(
        self,
        queue: str,
        attempts: Sequence[AttemptRef],
        *,
        lease_ms: int,
        deadline_ms: int | None,
    ) -> list[bool]:
        args: list[str | int] = [lease_ms]
        for each in attempts:
            args += (each.number, each.reserved_by)
        reply = self._scripts["extend"](
            self._records(queue, [each.id for each in attempts]), args, deadline_ms=deadline_ms
        )
        return [valid == 1 for valid in reply]

    def settle(
        self, queue: str, outcomes: Sequence[AttemptOutcome], *, op: str, deadline_ms: int | None
    ) -> list[bool]:
        args: list[str | int] = [op, conf.current().op_id_ttl_ms]
        for each in outcomes:
            args += (
                each.id,
                each.attempt,
                each.reserved_by,
                each.action,
                each.error,
                each.delay_ms,
            )
        reply = self._scripts["settle"](
            [self._key(queue, "delayed"), *self._records(queue, [each.id for each in outcomes])],
            args,
            deadline_ms=deadline_ms,
        )
        return [valid == 1 for valid in reply]

    def in_flight(self, queue: str, ids: Sequence[str]) -> list[bool]:
        reply = self._scripts["in_flight"](self._records(queue, ids), []) if ids else ()
        return [each == 1 for each in reply]

    def delays(self, queue: str, ids: Sequence[str]) -> dict[str, MessageDelay]:
        reply = self._scripts["delays"](self._records(queue, ids), [])
        return {
            id_: MessageDelay(is_leased == 1, attempts, op.decode(), due_ms)
            for id_, (is_leased, attempts, op, due_ms) in zip(ids, reply, strict=True)
        }

    def end_delays(self, queue: str, delays: Mapping[str, MessageDelay]) -> None:
        keys = [self._key(queue, "delayed"), *self._records(queue, list(delays))]
        args = [item for id_, delay in delays.items() for item in (id_, delay.due_ms)]
        self._scripts["end_delays"](keys, args)

    def mark_done(self, queue: str, ids: Sequence[str], *, op: str, died: bool = False) -> None:
        if ids:
            keys = [self._key(queue, "outflow"), *self._records(queue, ids)]
            self._scripts["mark_done"](keys, [op, conf.current().op_id_ttl_ms, int(died)])

    def done(self, queue: str, ids: Sequence[str]) -> set[str]:
        done: set[str] = set()
        for start in range(0, len(ids), BATCH_MAX):
            page = ids[start : start + BATCH_MAX]
            done.update(compress(page, self._scripts["is_done"](self._records(queue, page), [])))
        return done

    def reset_attempts(self, queue: str, ids: Sequence[str]) -> None:
        self._scripts["reset_attempts"](self._records(queue, ids), [])

    def count_delayed(self, queue: str) -> int:
        return int(self._scripts["count_delayed"]([self._key(queue, "delayed")], [_GRACE_MS]))

    def count_leased(self, queue: str) -> int:
        return sum(sum(self._scripts["in_flight"](page, ())) for page in self._scan(queue))

    def count_returning(self, queue: str) -> int:
        return sum(self._scripts["count_returning"](page, ()) for page in self._scan(queue))

    def announce_removal(self, queue: str, *, deadline_ms: int, browses: bool = False) -> None:
        field = "browsed" if browses else "untracked"
        keys, args = [self._key(queue, "outflow")], (field, deadline_ms + _REMOVAL_GRACE_MS[field])
        try:
            self._scripts["outflow"](keys, args, deadline_ms=deadline_ms)
        except OutcomeUnknown as error:  # No message has been removed yet.
            raise StoreUnavailable(str(error), name=queue, store=self._alias) from error

    def may_be_browsed(self, queue: str) -> bool:
        outflow = self.outflow(queue)
        return outflow.at_us < outflow.browsed_until_us

    def totals(self, queue: str) -> dict[str, int]:
        outflow = self.outflow(queue)
        return {"died": outflow.died, "duplicates": outflow.duplicates}

    def add_duplicates(self, queue: str, count: int, *, deadline_ms: int) -> None:
        key = self._key(queue, "outflow")
        self._store.call("HINCRBY", key, "duplicates", count, deadline_ms=deadline_ms)

    def outflow(self, queue: str) -> Outflow:
        """Return how many deliveries the consumers have received, and how reliable that is."""
        return Outflow(*self._scripts["outflow"]([self._key(queue, "outflow")], []))

    def dead_letter_queue(self, queue: str) -> str | None:
        """Return the name of a queue's dead-letter queue, without declaring either."""
        text = self._store.call("GET", self._key(queue, "is"))
        return decode_declaration(self._alias, queue, text).dead_letter if text else None

    def _scan(self, queue: str) -> Iterator[list[bytes]]:
        pattern = re.sub(r"[?\[\]]", r"\\\g<0>", record_key(self._alias, queue, "")) + "*"
        for page in self._store.keys(pattern):
            if records := [key for key in page if not key.endswith(pin_key("").encode())]:
                yield records

    def permits(self, queue: str) -> dict[str, str]:
        pairs = field_pairs(self._store.call("HGETALL", self._key(queue, "permits")))
        return {source.decode(): permit.decode() for source, permit in pairs}

    def save_permit(self, queue: str, source: str, permit: str) -> None:
        self._store.call("HSET", self._key(queue, "permits"), source, permit)

    def _key(self, queue: str, suffix: str) -> str:
        return f"{key_stem(self._alias)}:{queue}}}:{suffix}"

    def _records(self, queue: str, ids: Sequence[str]) -> list[str]:
        return [record_key(self._alias, queue, each) for each in ids]


@conf.cached
def key_stem(alias: str) -> str:
    """Return the start of a RabbitMQ store's Redis keys, which ends inside their hash tag.

    It includes that store's prefix, because the Redis store may have none.
    """
    store = conf.current().stores.get(alias)
    return f"concord:{{rabbitmq:{alias}" + (f"@{store.prefix}" if store and store.prefix else "")


def record_key(alias: str, queue: str, id_: str) -> str:
    """Return the key of the Redis hash that holds one RabbitMQ message's delivery state."""
    return f"{key_stem(alias)}:{queue}}}:message:{id_}"


def pin_key(record: str) -> str:
    """Return the name of the Redis key that stops the delivery state at `record` from expiring.

    The key exists while a transaction may still publish the message again. The delivery state is
    needed to recognise that duplicate.
    """
    return f"{record}:held"


def _attempt_start(
    code: bytes, attempts: int, suspect: int, detail: bytes, left_ms: int, earlier: bytes = b""
) -> AttemptStart:
    disposition, text = Disposition(code.decode()), detail.decode()
    if disposition is Disposition.EARLY:
        return AttemptStart(
            disposition, attempts, suspect=False, error="", reserved_by=text, left_ms=left_ms
        )
    return AttemptStart(
        disposition,
        attempts,
        suspect == 1,
        text,
        left_ms=left_ms,
        earlier=EarlierStart(earlier.decode()),
    )
