"""Counters in PostgreSQL. Each call runs one SQL function.

Inside the caller's `atomic()`, the call uses Django's connection and joins that transaction: a
rollback undoes it, and other writers of an unsharded counter wait for the transaction to end.
Otherwise it is its own transaction on a separate connection, with a deadline that includes
connecting.
"""

import json
import os
import threading
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from random import random
from typing import Any

from django.db import connections, transaction

from coordination import conf
from coordination.connections.django_db import (
    database,
    row_waits,
    stray_writes,
    testcase,
    transaction_events,
)
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.row_waits import Subject
from coordination.connections.postgresql.joined_call import JoinedCall
from coordination.connections.postgresql.pool import CONNECT_MS, DEADLINE_MS, PostgreSQLPool
from coordination.connections.statements import Params
from coordination.counters.core.bounds import encode_bounds, enforced_bounds
from coordination.counters.core.events import (
    counter_key,
    event_note,
    history_entry,
)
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
from coordination.counters.stores.tombstones import PAGE_TOMBSTONES, unobserved_age_ms
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel.settings.values import StoreSettings
from coordination.kernel.text_sanitizer import storable
from coordination.runtime.retry import retry_if_unknown

SHARDED = "sharded"
"""The status that the SQL function `concord_counter_change` returns when the counter is sharded but
the caller declared it without `shards`.
"""
WAIT_SHARE = 0.8
"""The fraction of its timeout that a call outside a transaction may wait for the row lock."""
CLEANUP_SHARE = 0.01
"""The probability, for each change, that its call also deletes expired results.

One cleanup deletes twice as many results as the largest batch adds, so it keeps up.
"""

# Shard 0 includes the initial value, but another shard may be committed before it.
READ = """
SELECT coalesce(sum(value), 0)::bigint + CASE WHEN min(shard) = 0 THEN 0 ELSE %s::bigint END,
    coalesce(max(version), 0), concord_counter_is_deleted(%s)
FROM concord_counter WHERE name = %s
"""
# The keys are those of `counter_key`. A counter may have more rows than it declares shards.
HISTORY = """
SELECT kind, version, (extract(epoch FROM at) * 1000000)::bigint, node, data::text
FROM concord_recent_counter_events(ARRAY(
    SELECT concat_ws(' ', %s::text, nullif(shard, 0))
    FROM (SELECT 0 AS shard UNION SELECT shard FROM concord_counter WHERE name = %s) shards), %s)
ORDER BY at DESC, version DESC LIMIT %s
"""
ADD = """
SELECT *, CASE ending WHEN 'exceeded' THEN concord_counter_bounds(%(name)s) END
FROM concord_counter_add(
    p_node => %(node)s, p_name => %(name)s, p_limits => %(limits)s, p_wait_ms => %(wait_ms)s,
    p_kind => %(kind)s, p_number => %(number)s, p_call => %(op_id)s, p_said => %(signature)s,
    p_kept_ms => %(result_ttl_ms)s, p_note => %(note)s)
"""
CHANGE = """
SELECT *, CASE ending WHEN 'exceeded' THEN concord_counter_bounds(%(name)s) END
FROM concord_counter_change(
    p_node => %(node)s, p_name => %(name)s, p_shards => %(shards)s, p_limits => %(limits)s,
    p_wait_ms => %(wait_ms)s, p_shard => %(shard)s, p_verb => %(operation)s,
    p_kind => %(kind)s, p_number => %(number)s, p_expected => %(expected)s,
    p_call => %(op_id)s, p_said => %(signature)s, p_kept_ms => %(result_ttl_ms)s,
    p_note => %(note)s)
"""
CHANGE_MANY = """
SELECT *, CASE o_ending WHEN 'exceeded' THEN concord_counter_bounds(%(name)s) END
FROM concord_counter_change_many(
    p_node => %(node)s, p_name => %(name)s, p_shards => %(shards)s, p_limits => %(limits)s,
    p_wait_ms => %(wait_ms)s, p_changes => %(changes)s)
"""
DELETE = """
SELECT *, NULL FROM concord_counter_delete(
    p_node => %(node)s, p_name => %(name)s, p_shards => %(shards)s, p_limits => %(limits)s,
    p_wait_ms => %(wait_ms)s, p_kind => %(kind)s, p_expected => %(expected)s,
    p_call => %(op_id)s, p_said => %(signature)s, p_kept_ms => %(result_ttl_ms)s,
    p_held_kept_ms => %(held_ttl_ms)s, p_note => %(note)s)
"""
CLEAN_UP = "SELECT concord_counter_clean_up()"
CLEAN_UP_WITH_TOMBSTONES = f"{CLEAN_UP}, concord_counter_remove_unobserved(%s, %s, %s)"

Value = str | int | None
Rows = Sequence[tuple[Any, ...]]


class PostgresCounterStore:
    """Implements `CounterStore` for PostgreSQL."""

    def __init__(self, settings: StoreSettings, *, node: str) -> None:
        limits: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self.using = settings.using
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self.node = f"{self.alias} {node}"
        self._pool = PostgreSQLPool(
            self.using, store=self.alias, connect_ms=limits.get("connect_ms", CONNECT_MS)
        )

    def cell(self, rules: CounterRules) -> PostgresCounter:
        return PostgresCounter(self, rules)

    def run(self, sql: str, params: Params = (), *, name: str | None = None) -> Rows:
        """Run a statement, in the caller's transaction if one is open, and return its rows.

        `name` is the counter that the statement may have to wait for.
        """
        if self.joined:
            subject = Subject("Counter", name) if name else None
            call = JoinedCall(self._pool, subject, store=self.alias, deadline_ms=self.deadline_ms)
            return call.run(Statement(sql, params))
        return retry_if_unknown(
            lambda deadline_ms: self._pool.rows(sql, params, deadline_ms=deadline_ms),
            deadline_ms=self.deadline_ms,
        )

    def tidy(self) -> None:
        """Delete a batch of expired op id results, old tombstones and excess counter events.

        An op id result is the result of a change, saved for retries. The cleanup runs on a separate
        connection, outside the caller's transaction.
        """
        params = (self.alias, unobserved_age_ms(), PAGE_TOMBSTONES)
        # The caller's change has succeeded. If the cleanup fails, a later call repeats it.
        with suppress(CoordinationError):
            self._pool.rows(CLEAN_UP_WITH_TOMBSTONES, params, deadline_ms=self.deadline_ms)

    @property
    def joined(self) -> bool:
        """Whether the caller has a transaction open on this database."""
        return database.in_transaction(self.using)

    def wait_ms(self, *, joined: bool) -> int:
        """Return how long a call may wait for a counter's row lock."""
        if joined:
            return row_waits.limit_ms(self.deadline_ms)
        return max(1, int(self.deadline_ms * WAIT_SHARE))


class PostgresCounter:
    """Implements `StoredCounter` for PostgreSQL."""

    def __init__(self, store: PostgresCounterStore, rules: CounterRules) -> None:
        self._store = store
        self._rules = rules
        self._common: dict[str, Value] = {
            "node": store.node,
            "name": rules.name,
            "shards": rules.shards,
            "limits": encode_limits(rules),
        }

    def read(self) -> CounterReading:
        rules = self._rules
        ((value, version, is_deleted),) = self._store.run(
            READ, (rules.initial, rules.name, rules.name), name=rules.name
        )
        return CounterReading(rules.initial if is_deleted else value, version)

    def change(self, change: CounterChange) -> ChangeResult:
        joined = self._store.joined
        arguments = self._arguments(change, joined=joined)
        if change.operation is CounterOperation.DELETE:
            sql = DELETE
            arguments["held_ttl_ms"] = 0 if change.op_id else arguments["result_ttl_ms"]
        elif change.operation is CounterOperation.ADD and self._rules.shards == 1:
            sql = ADD
        else:
            sql = CHANGE
        (row,) = self._write(sql, arguments, joined=joined)
        self._maybe_clean_up(1)
        return self._parse_result(row)

    def change_many(
        self, changes: Sequence[CounterChange]
    ) -> list[ChangeResult | CoordinationError]:
        """Apply the changes in order, in one statement. Each succeeds or is rejected on its own."""
        joined = self._store.joined
        requests = [list(self._arguments(change, joined=joined).values()) for change in changes]
        rows = self._write(CHANGE_MANY, {"changes": json.dumps(requests)}, joined=joined)
        self._maybe_clean_up(len(changes))
        return [self._parse_result(row) for row in rows]

    def history(self, limit: int) -> list[CounterHistoryEntry]:
        """Return the latest changes in the event log, newest first."""
        name = self._rules.name
        key = counter_key(self._store.alias, name)
        rows = self._store.run(HISTORY, (key, name, limit, limit), name=name)
        return [
            history_entry(
                json.loads(data),
                kind=kind,
                version=version,
                at_us=at_us,
                node=node,
            )
            for kind, version, at_us, node, data in rows
        ]

    def _write(self, sql: str, arguments: dict[str, Value], *, joined: bool) -> Rows:
        stray_writes.require_joined(self._store.using, "This change of a counter")
        params = {**self._common, **arguments, "wait_ms": self._store.wait_ms(joined=joined)}
        return self._store.run(sql, params, name=self._rules.name)

    def _arguments(self, change: CounterChange, *, joined: bool) -> dict[str, Value]:
        """Return a change's arguments, in the order that `concord_counter_change_many` reads."""
        return {
            "shard": self._preferred_shard(change),
            "operation": change.operation.value,
            "kind": EVENT_KINDS[change.operation],
            "number": change.number,
            "expected": change.expected,
            "op_id": change.id,
            "signature": change.signature,
            "result_ttl_ms": _result_ttl_ms(change, joined=joined),
            "note": json.dumps(_storable(event_note(self._rules, change))),
        }

    def _preferred_shard(self, change: CounterChange) -> int:
        if self._rules.shards == 1 or change.operation is not CounterOperation.ADD:
            return 0
        # Before migration 0052, the server uses exactly this shard, and detects a concurrent
        # repeat of an op id only there.
        shard_key = change.id if change.op_id else f"{os.getpid()} {threading.get_ident()}"
        return zlib.crc32(shard_key.encode()) % self._rules.shards

    def _parse_result(self, row: tuple[Any, ...]) -> ChangeResult:
        status, value, version, signature, saved = row
        if status == SHARDED:
            raise sharded_error(self._rules.name, store=self._store.alias)
        result = ChangeResult(ChangeStatus(status), value, version, signature)
        if result.status is ChangeStatus.EXCEEDED:
            return result._replace(bounds=enforced_bounds(self._rules, parse_bounds(saved)))
        return result

    def _maybe_clean_up(self, changes: int) -> None:
        using = self._store.using
        if random() >= CLEANUP_SHARE * changes or testcase.is_open(using):  # noqa: S311
            return
        # Wait until the caller's transaction has released the counter.
        if transaction_events.accepts_hooks(connections[using]):
            transaction.on_commit(self._store.tidy, using=using, robust=True)
        else:
            self._store.tidy()


def encode_limits(rules: CounterRules) -> str:
    """Return the argument `p_limits` of the SQL functions."""
    numbers = ",".join(map(str, (rules.initial, *encode_bounds(rules))))
    return f"{{{numbers}}}"


def parse_bounds(saved: str | None) -> Bounds:
    """Parse the result of the SQL function `concord_counter_bounds`."""
    return Bounds(*json.loads(saved or "[]"))


def sharded_error(name: str, *, store: str) -> InvalidArgument:
    """Return the error for a sharded counter that the caller declared without shards."""
    return InvalidArgument(
        f"Counter {name!r} is sharded in the store, but was declared here without shards. Pass "
        "the same shards= to counter() everywhere. Nothing was written.",
        name=name,
        store=store,
    )


def _result_ttl_ms(change: CounterChange, *, joined: bool) -> int:
    if change.op_id:
        return conf.current().op_id_ttl_ms
    return 0 if joined else RETRY_TTL_MS


def _storable(note: Mapping[str, object]) -> dict[str, object]:
    """Return an event's extra data without the characters that jsonb rejects."""
    return {key: storable(each) if isinstance(each, str) else each for key, each in note.items()}
