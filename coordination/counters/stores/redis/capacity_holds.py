"""Amounts that distributed transactions have reserved on Redis counters (holds).

Each operation is one Lua script. `hold_totals.lua` describes the keys.
"""

from collections.abc import Callable
from typing import Any

from coordination import conf
from coordination.connections.redis.hash_scan import scan_hashes
from coordination.connections.redis.server_clock import deadline_us, expire_key
from coordination.connections.redis.store import Script
from coordination.counters.core.bounds import enforced_bounds
from coordination.counters.core.capacity_holds import bound_exceeded_error
from coordination.counters.core.events import event_note, json_prefix
from coordination.counters.core.types import CounterRules
from coordination.counters.stores.redis.store import (
    LUA,
    RedisCounterStore,
    encode_rules,
    parse_bounds,
    shard_of,
    shard_prefix,
)
from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.kernel.names import quote_name
from coordination.runtime.retry import retry_if_unknown


class RedisCounterHolds:
    """Implements `CounterHolds` for Redis."""

    def __init__(self, counters: RedisCounterStore) -> None:
        self._counters = counters
        self._hold, self._apply, self._cancel = (
            counters.redis.script(LUA.source(name))
            for name in ("create_hold", "apply_hold", "cancel_hold")
        )

    def hold(
        self, rules: CounterRules, amount: int, *, branch: str, remaining_ms: Callable[[], int]
    ) -> HoldState:
        """Judge the transaction's deadline by the Redis server's clock."""
        self._counters.durability.verify()
        key = self._keys(rules, branch)[0]
        until_us = deadline_us(self._counters.redis, remaining_ms, of=key)
        reply = self._run(self._hold, rules, branch, amount, encode_rules(rules), until_us)
        if reply.startswith("exceeded"):
            _, value, saved = reply.split(" ")
            bounds = enforced_bounds(rules, parse_bounds(saved))
            raise bound_exceeded_error(
                rules.name, amount, value=int(value), bounds=bounds, store=self._counters.alias
            )
        return HoldState(reply)

    def apply(self, rules: CounterRules, amount: int, *, branch: str) -> HoldState:
        note = json_prefix(event_note(rules))
        return HoldState(self._run(self._apply, rules, branch, encode_rules(rules), note))

    def cancel(self, rules: CounterRules, *, branch: str) -> HoldState:
        return HoldState(self._run(self._cancel, rules, branch, conf.current().op_id_ttl_ms))

    def forget(self, rules: CounterRules, *, branch: str) -> None:
        """Set a TTL on the key that records whether the branch's reservation was applied.

        The key is not deleted at once, because it is what rejects a delayed duplicate of the
        request to reserve.
        """
        outcome_key = self._keys(rules, branch)[1]
        expire_key(self._counters.redis, outcome_key, conf.current().op_id_ttl_ms)

    def kept(self) -> list[ActiveHold]:
        return [
            ActiveHold(key.partition("}:holds:")[2], branch.decode(), int(amount))
            for key, fields in scan_hashes(self._counters.redis, "concord:{counter-*}:holds:*")
            for branch, amount in fields
        ]

    def _run(self, script: Script, rules: CounterRules, branch: str, *extra: Any) -> str:
        keys = self._keys(rules, branch)
        arguments = (rules.name, self._counters.node, branch, *extra)
        reply: bytes = retry_if_unknown(
            lambda deadline_ms: script(keys, arguments, deadline_ms=deadline_ms),
            deadline_ms=self._counters.deadline_ms,
        )
        return reply.decode()

    def _keys(self, rules: CounterRules, branch: str) -> tuple[str, ...]:
        shard, name = shard_prefix(shard_of(rules.name)), rules.name
        return (
            f"{shard}value:{name}",
            f"{shard}ended:{quote_name(name)} {branch}",
            f"{shard}events",
            f"{shard}held:{name}",
            f"{shard}bounds:{name}",
            f"{shard}holds:{name}",
        )
