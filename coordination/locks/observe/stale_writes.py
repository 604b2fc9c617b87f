"""Records writes that a fenced model or value rejected because their fencing token was stale.

Lock stores emit no event for such a write, so the process that attempted it saves a `LockRefusal`
row itself. The row is written on a separate connection, because the StaleToken exception usually
rolls back the caller's transaction. The row is only informational, so it is skipped if it cannot be
written within `DEADLINE_MS`.
"""

import logging
from dataclasses import dataclass
from functools import cache
from itertools import count

from django.db import connections

from coordination import conf, runtime
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.locks.client.grant import Grant
from coordination.locks.observe.projection import key_of
from coordination.locks.observe.records import REFUSED_COMMIT, LockGrant
from coordination.runtime import clock

logger = logging.getLogger(__name__)

DEADLINE_MS = 250
"""The time limit for saving one rejected write, including the time to connect.

The caller's StaleToken exception is delayed by at most this long.
"""
DEDUPLICATE_S = 60.0
"""The same rejection is recorded at most once in this period."""
WRITES_PER_SECOND_MAX = 10
"""The most rejected writes that one process records per second, so that a loop over many rows
cannot flood the table.
"""
PAUSE_S = 10.0
"""How long to stop recording rejected writes after one could not be saved.

Otherwise each further StaleToken exception could be delayed by another failing attempt.
"""
REMEMBERED_MAX = 1_000
WHAT_CHARS_MAX = 200

_commits = count(1)

_GRANTS_NEAR_TOKEN = LockGrant.packing.select_all(
    ("key", "owner", "token", "granted_at"),
    "highest >= %(token)s::bigint - 10000000 AND lowest - 10000000 <= %(token)s::bigint",
)
# A bare token does not identify its lock. If tokens come from the clock, look for a grant recorded
# at about that time. Otherwise (ZooKeeper) the row is saved without a lock.
INSERT_REFUSAL = f"""
INSERT INTO concord_lock_refusal (key, at, what, token, newer, owner)
SELECT coalesce(nullif(%(key)s::text, ''), g.key, ''), clock_timestamp(), %(what)s,
    %(token)s::bigint, %(newer)s::bigint, coalesce(nullif(%(owner)s::text, ''), g.owner, '')
FROM (VALUES (1)) one LEFT JOIN LATERAL (
    SELECT key, owner FROM ({_GRANTS_NEAR_TOKEN}) grants
    WHERE %(key)s::text = '' AND token = %(token)s::bigint
        AND granted_at BETWEEN to_timestamp(%(token)s::bigint / 1e6) - interval '10 s'
            AND to_timestamp(%(token)s::bigint / 1e6) + interval '10 s'
    LIMIT 1
) g ON true
WHERE NOT EXISTS (
    SELECT FROM concord_lock_refusal
    WHERE at > statement_timestamp() - %(within_s)s::int * interval '1 s'
        AND what = %(what)s AND token = %(token)s::bigint
)
"""  # noqa: S608


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleWrite:
    """A write that was rejected because a newer token had already been used."""

    what: str
    """The protected object, such as ``shop.Order 88197``."""
    token: int
    newer: int | None
    key: str = ""
    """The key of the lock's LockRecord, or empty if the caller passed an integer token instead of a
    Grant.
    """
    owner: str = ""


class StaleWriteThrottle:
    """Deduplicates and rate-limits the recording of stale writes. Times are monotonic seconds.

    There is no mutex: a race between threads costs at most one row or a short delay.
    """

    def __init__(self) -> None:
        self._recorded_at: dict[tuple[str, int], float] = {}
        self._second, self._in_second = 0, 0
        self._not_before = float("-inf")

    def allows(self, write: StaleWrite, now: float) -> bool:
        """Return whether to record this rejected write, and if so count it against the rate limit.

        Return False for a recent duplicate, above the rate limit, and during the pause that follows
        a failure to record.
        """
        what = (write.what, write.token)
        if (
            now < self._not_before
            or now - self._recorded_at.get(what, float("-inf")) < DEDUPLICATE_S
        ):
            return False
        if self._second != int(now):
            self._second, self._in_second = int(now), 0
        if self._in_second >= WRITES_PER_SECOND_MAX:
            return False
        self._in_second += 1
        if len(self._recorded_at) >= REMEMBERED_MAX:
            self._recorded_at.clear()  # The INSERT also checks for duplicates.
        self._recorded_at[what] = now
        return True

    def failed(self, write: StaleWrite, now: float) -> None:
        """Note that saving the history row for a rejected write failed, and pause further saves."""
        self._recorded_at.pop((write.what, write.token), None)
        self._not_before = now + PAUSE_S


def record_stale_write(write: StaleWrite) -> None:
    """Save a `LockRefusal` row for a write that was rejected for its stale fencing token.

    This takes at most `DEADLINE_MS`. Duplicates and writes above the rate limit are skipped. It
    never raises, because the caller is about to raise its own exception. It does nothing unless the
    coordinator's database is PostgreSQL, since other databases have no lock records.
    """
    try:
        runtime.check_fork()
        using = conf.current().transactions.using
        if connections[using].vendor == "postgresql" and _throttle.allows(write, _now()):
            _write(using, write)
    except Exception as error:  # noqa: BLE001 - must not hide the caller's StaleToken
        _throttle.failed(write, _now())
        logger.warning("Could not record the rejected stale write to %s: %s", write.what, error)


def record_refused_commit(grant: Grant) -> None:
    """Like `record_stale_write`, for a transaction that ran under a lost lock."""
    key = key_of(grant.store, grant.resource.kind, grant.resource.name)
    what = f"{REFUSED_COMMIT}{next(_commits)}"  # the number keeps it from counting as a duplicate
    record_stale_write(
        StaleWrite(what=what, token=grant.token, newer=None, key=key, owner=grant.owner)
    )


def _write(using: str, write: StaleWrite) -> None:
    values = {
        "key": write.key,
        "what": write.what[:WHAT_CHARS_MAX],
        "token": write.token,
        "newer": write.newer,
        "owner": write.owner,
        "within_s": int(DEDUPLICATE_S),
    }
    _pool(using).rows(INSERT_REFUSAL, values, deadline_ms=DEADLINE_MS)


@cache
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store=using, connect_ms=DEADLINE_MS)


def _now() -> float:
    return clock.monotonic()


_throttle = StaleWriteThrottle()


def _reset_after_fork() -> None:
    global _throttle  # noqa: PLW0603 - a child's refusals are its own
    _throttle = StaleWriteThrottle()


runtime.register(after_fork=_reset_after_fork)
