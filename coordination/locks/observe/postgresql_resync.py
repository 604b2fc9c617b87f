"""Repairs `LockRecord` rows after PostgreSQL's event table was capped before it was observed.

A record whose release was dropped would show its holder for good. So each lock that is active,
according to its record or to the store, gets a `lock.resynced` event with its current state.
"""

from __future__ import annotations

from coordination import conf
from coordination.base.observer.idle.rest import Rest
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.settings.values import DATABASE
from coordination.runtime import clock

PAGE = 100
PASS_INTERVAL_S = 60.0
"""The minimum time between two passes. Snapshots add to the load of an observer that is behind."""

DROPPED = "SELECT coalesce(sum(events), 0) FROM concord_event_gap WHERE object = 'lock'"
ACTIVE = """
SELECT store, kind, name FROM concord_lock_record
WHERE store = ANY(%s::text[]) AND (gap OR holding > 0 OR waiting > 0)
UNION SELECT %s, kind, name FROM concord_lock WHERE sole IS DISTINCT FROM ''
"""
# The lock's row is locked first, so that the next statement sees all of its claims.
LOCK_ROW = "SELECT FROM concord_lock_open(%s, %s, %s)"
EMIT_SNAPSHOT = """
SELECT concord_lock_settle(concord_lock_tell(l, 'lock.resynced', %s, (
    SELECT jsonb_build_object(
        'holders', coalesce(jsonb_agg(claim || jsonb_build_object(
            'state', c.state, 'token', c.token,
            'until', to_timestamp(c.until_us / 1e6),
            'revoked_at', to_timestamp(c.revoked_at_us / 1e6),
            'renewed_at', NULL, 'renewals', 0, 'waited_ms', NULL, 'revoke_reason', ''
        ) ORDER BY c.token) FILTER (WHERE c.state <> 'waiting'), '[]'),
        'waiters',
        coalesce(jsonb_agg(claim ORDER BY c.position) FILTER (WHERE c.state = 'waiting'), '[]'))
    FROM concord_lock_claim c, jsonb_build_object(
        'id', c.call, 'mode', c.mode, 'limit', c.capacity, 'owner', c.owner, 'context', c.context,
        'node', '', 'metadata', c.metadata::jsonb, 'since', to_timestamp(c.since_us / 1e6)) claim
    WHERE c.lock_id = l.id)), concord_now_us())
FROM concord_lock l WHERE l.kind = %s AND l.name = %s
"""


def local_aliases(using: str) -> list[str]:
    """Return the aliases of the stores that keep their locks in the database `using`."""
    stores = conf.current().stores.values()
    return [store.alias for store in stores if (store.backend, store.using) == (DATABASE, using)]


def emit_snapshot(using: str, alias: str, kind: str, name: str) -> None:
    """Emit an event with one lock's current state."""
    database.run(
        using,
        Statement(LOCK_ROW, (kind, name, alias)),
        Statement(EMIT_SNAPSHOT, (alias, kind, name)),
    )


class PostgresLockResync:
    """Emits snapshots of the locks in the database `using` after some of their events were lost."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._aliases = local_aliases(using)
        self._dropped, self._has_checked = 0, False
        self._next_pass_at = clock.monotonic()
        self._pending: list[tuple[str, ...]] = []

    def step(self) -> int:
        """Write snapshot events, which replace lost events, for up to `PAGE` locks.

        Return the number of locks handled. Raises the errors of `database.run`.
        """
        self._has_checked = not self._pending and clock.monotonic() >= self._next_pass_at
        if self._aliases and self._has_checked:
            self._begin_pass()
        count = min(PAGE, len(self._pending))
        for _ in range(count):
            emit_snapshot(self._using, *self._pending[-1])
            self._pending.pop()
        return count

    def rest(self) -> Rest | None:
        """Rest until events are dropped, unless the last step was too early to check for that."""
        return Rest() if self._has_checked else None

    def _begin_pass(self) -> None:
        ((dropped,),) = database.rows(self._using, DROPPED)
        if dropped != self._dropped:
            params = (self._aliases, self._aliases[0])
            self._pending = database.rows(self._using, ACTIVE, params)
            self._dropped, self._next_pass_at = dropped, clock.monotonic() + PASS_INTERVAL_S
