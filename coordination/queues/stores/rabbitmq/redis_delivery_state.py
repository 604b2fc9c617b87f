"""Tracks in Redis each RabbitMQ message's attempts, its lease and whether it is completed.

Each message has one small Redis hash, and each operation is one Lua script.
"""

import json
import re
from collections.abc import Sequence
from functools import cache
from pathlib import Path

from coordination import conf
from coordination.connections.redis.hash_scan import field_pairs
from coordination.connections.redis.store import RedisStore
from coordination.queues.core import declarations
from coordination.queues.core.types import Declaration
from coordination.queues.stores.rabbitmq.delivery_state import (
    ATTEMPTS_TTL_MS,
    AttemptOutcome,
    AttemptRef,
    AttemptStart,
    DeliveredCopy,
    Disposition,
)

_HERE = Path(__file__).parent / "lua"
_GRACE_MS = 500
"""How long a message still counts as delayed in the statistics after its retry is due.

RabbitMQ needs this time to move the message from the delay queue back to its own queue.
"""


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
            "mark_done",
            "count_delayed",
        )
        self._scripts = {name: store.script(script_source(name)) for name in names}

    def declare(
        self, queue: Declaration, *, replace: bool, deadline_ms: int | None = None
    ) -> Declaration:
        # Add the name first. If the declaration then fails, the next caller completes it.
        names = f"concord:{{rabbitmq:{self._alias}}}:names"
        self._store.call("SADD", names, queue.name, deadline_ms=deadline_ms)
        text = json.dumps(declarations.to_fields(queue))
        keys, args = (self._key(queue.name, "is"),), (text, int(replace))
        reply = self._scripts["declare"](keys, args, deadline_ms=deadline_ms)
        return declarations.from_fields(queue.name, json.loads(reply))

    def names(self) -> list[str]:
        reply = self._store.call("SMEMBERS", f"concord:{{rabbitmq:{self._alias}}}:names")
        return sorted(name.decode() for name in reply)

    def first_digest(
        self, queue: str, op: str, content: str, result_ttl_ms: int, *, deadline_ms: int | None
    ) -> str:
        key = self._key(queue, f"op:{op}")
        first: bytes
        _, first = self._store.pipeline(
            [("SET", key, content, "NX", "PX", result_ttl_ms), ("GET", key)],
            deadline_ms=deadline_ms,
        )
        return first.decode()

    def start_attempts(
        self,
        queue: str,
        messages: Sequence[DeliveredCopy],
        *,
        op: str,
        max_attempts: int,
        lease_ms: int,
        deadline_ms: int | None,
    ) -> list[AttemptStart]:
        args: list[str | int] = [op, max_attempts, ATTEMPTS_TTL_MS, lease_ms]
        for each in messages:
            args += each
        reply = self._scripts["begin_attempt"](
            [self._key(queue, "delayed"), *self._records(queue, [each.id for each in messages])],
            args,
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

    def mark_done(self, queue: str, ids: Sequence[str], *, op: str) -> None:
        if ids:
            self._scripts["mark_done"](self._records(queue, ids), [op, conf.current().op_id_ttl_ms])

    def reset_attempts(self, queue: str, ids: Sequence[str]) -> None:
        self._store.call("DEL", *self._records(queue, ids))

    def count_delayed(self, queue: str) -> int:
        return int(self._scripts["count_delayed"]([self._key(queue, "delayed")], [_GRACE_MS]))

    def count_leased(self, queue: str) -> int:
        pattern = re.sub(r"[?\[\]]", r"\\\g<0>", record_key(self._alias, queue, "")) + "*"
        leased = 0
        for page in self._store.keys(pattern):
            if records := [key for key in page if not key.endswith(pin_key("").encode())]:
                leased += sum(self._scripts["in_flight"](records, ()))
        return leased

    def permits(self, queue: str) -> dict[str, str]:
        pairs = field_pairs(self._store.call("HGETALL", self._key(queue, "permits")))
        return {source.decode(): permit.decode() for source, permit in pairs}

    def save_permit(self, queue: str, source: str, permit: str) -> None:
        self._store.call("HSET", self._key(queue, "permits"), source, permit)

    def _key(self, queue: str, suffix: str) -> str:
        return f"concord:{{rabbitmq:{self._alias}:{queue}}}:{suffix}"

    def _records(self, queue: str, ids: Sequence[str]) -> list[str]:
        return [record_key(self._alias, queue, each) for each in ids]


def record_key(alias: str, queue: str, id_: str) -> str:
    """Return the key of the Redis hash that holds one RabbitMQ message's delivery state."""
    return f"concord:{{rabbitmq:{alias}:{queue}}}:message:{id_}"


def pin_key(record: str) -> str:
    """Return the name of the Redis key that stops the delivery state at `record` from expiring.

    The key exists while a transaction may still publish the message again. The delivery state is
    needed to recognise that duplicate.
    """
    return f"{record}:held"


def _attempt_start(
    code: bytes, attempts: int, suspect: int, detail: bytes, left_ms: int
) -> AttemptStart:
    disposition, text = Disposition(code.decode()), detail.decode()
    if disposition is Disposition.EARLY:
        return AttemptStart(
            disposition, attempts, suspect=False, error="", reserved_by=text, left_ms=left_ms
        )
    return AttemptStart(disposition, attempts, suspect == 1, text, left_ms=left_ms)


@cache
def script_source(name: str) -> str:
    """Return the source of a Lua script."""
    return (_HERE / f"{name}.lua").read_text()
