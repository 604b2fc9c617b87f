"""Finds the changes that concern resting loops, and renews their timestamps, in one statement.

Unlike the sweeper's `DuePoller`, it writes: a resting observer must still prove that it is alive.
"""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, NamedTuple

from coordination import runtime
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.connections.shared_connections import close_idle
from coordination.exceptions import CoordinationError
from coordination.kernel.timestamps import from_us
from coordination.observing.cursors import FEED_CURSOR
from coordination.observing.idle.rest import Rest
from coordination.observing.idle.viewers import HAS_VIEWER
from coordination.observing.work_share import LIVE_OBSERVERS
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

INTERVAL_S, VIEWED_INTERVAL_S = 1.0, 0.25
SLACK_S: Final = 0.25
"""How long a due poll waits for a caller that would send it together with its own write."""
LATE_S = 1.5
"""How late a poll or a recheck may be before nothing relies on it any more."""

# A locked row is being written anyway. Skipping it also rules out a deadlock with its writer.
_POLL: Final = f"""
WITH renewed_cursors AS (
    UPDATE concord_cursor c SET updated_at = due.at FROM (
        SELECT name, dated.at
        FROM jsonb_to_recordset($1::jsonb) AS x(name text, at timestamptz, others text[])
        JOIN concord_cursor c USING (name), LATERAL (
            SELECT least(now(), x.at, (SELECT min(updated_at) FROM concord_cursor
                WHERE cardinality(x.others) > 0 AND name = ANY(x.others))) AS at) dated
        WHERE c.updated_at < dated.at - interval '0.8 s' FOR UPDATE OF c SKIP LOCKED
    ) due WHERE c.name = due.name
), renewed_verdicts AS (
    UPDATE concord_verdict v SET checked_at = due.at, evidence = v.evidence || due.news FROM (
        SELECT x.* FROM jsonb_to_recordset($2::jsonb) AS x(name text, at timestamptz, news jsonb)
        JOIN concord_verdict v USING (name)
        WHERE v.checked_at < x.at - interval '0.8 s' FOR UPDATE OF v SKIP LOCKED
    ) due WHERE v.name = due.name
), {{write}}
SELECT (extract(epoch FROM now()) * 1000000)::bigint, {HAS_VIEWER}, EXISTS (SELECT FROM written),
    ROW({LIVE_OBSERVERS}, pg_postmaster_start_time(),
        (SELECT epoch FROM concord_cursor WHERE name = '{FEED_CURSOR}'),
        (SELECT sum(id) FROM concord_loss WHERE acknowledged_at IS NULL),
        (SELECT sum(id) FROM concord_violation WHERE acknowledged_at IS NULL),
        (SELECT count(*) FROM concord_verdict), (SELECT sum(events) FROM concord_event_gap))
    {{watched}}
"""  # noqa: S608


class OngoingRest(NamedTuple):
    """A loop's current rest. `ends_at` and `recheck_at` are monotonic seconds."""

    rest: Rest
    value: object
    """The subscription's value from before the loop's last step."""
    ends_at: float
    recheck_at: float
    rechecked: datetime | None = None
    """A time on the database's clock from before the last recheck."""


@dataclass(eq=False)
class ChangeSubscription:
    """What one loop and the poller share. Only the poller sets `value`."""

    sql: str
    value: object = None
    ongoing: OngoingRest | None = None
    is_asleep: bool = False
    """False during the pause that follows a step, which a change must not shorten."""
    wakeup: Wakeup = field(default_factory=Wakeup)

    def valid_rest(self) -> OngoingRest | None:
        """Return the loop's rest, unless its time is up or a change has ended it."""
        ongoing = self.ongoing
        is_valid = ongoing and ongoing.value == self.value and clock.monotonic() < ongoing.ends_at
        return ongoing if is_valid else None


class ChangePoller:
    """Polls the coordinator's database for all loops of one observer. Thread-safe."""

    def __init__(self, using: str, pool: PostgreSQLPool) -> None:
        self._using, self._pool, self._mutex = using, pool, runtime.mutex()
        self._subscriptions: list[ChangeSubscription] = []
        self._due_at = -math.inf
        self.has_viewer = False
        self.polled_at = from_us(0)
        """The time of the last poll, on the database's clock."""

    @property
    def is_late(self) -> bool:
        """Whether a poll has failed or hangs. The loops then step as if there were no poller."""
        return self.due_in() < -LATE_S

    def due_in(self) -> float:
        """Return the seconds until the next poll."""
        return self._due_at - clock.monotonic()

    def subscribe(self, expressions: Sequence[str]) -> ChangeSubscription:
        """Watch these SQL values, and those that concern every loop. Call before the first poll."""
        self._subscriptions.append(ChangeSubscription(f"ROW({', '.join(expressions)})"))
        return self._subscriptions[-1]

    def step(self) -> int:
        """Poll if that is due, and return 0. Raises StoreUnavailable or OutcomeUnknown."""
        with self._mutex:
            if self.due_in() <= 0:
                self._poll("written AS (SELECT)", (), INTERVAL_S)
        return 0

    def poll_with(self, write: str, *values: str | int) -> bool:
        """Poll now, and run the WITH queries `write`, whose `values` start at $3, along with it.

        Return whether the query named `written` had a row. Raises like `step`.
        """
        with self._mutex:
            return self._poll(write, values, INTERVAL_S + SLACK_S)

    def _poll(self, write: str, values: Sequence[str | int], pause_s: float) -> bool:
        watched = "".join(f", {each.sql}" for each in self._subscriptions)
        sql = _POLL.format(write=write, watched=watched)
        try:
            (row,) = self._pool.run(sql, (*self._renewals(), *values), deadline_ms=DEADLINE_MS)
        except CoordinationError:
            self._due_at = -math.inf
            close_idle(self._using)  # they may lead to the same silent server
            raise
        now_us, has_viewer, was_written, common, *own = row
        self.has_viewer, self.polled_at = has_viewer == "t", from_us(int(now_us or 0))
        self._due_at = clock.monotonic() + (VIEWED_INTERVAL_S if self.has_viewer else pause_s)
        for each, value in zip(self._subscriptions, own, strict=True):
            previous, each.value = each.value, (common, value)
            if each.is_asleep and each.value != previous:
                each.wakeup.notify()
        return was_written == "t"

    def _renewals(self) -> tuple[str, str]:
        """Return the cursors and verdicts to renew, each dated when it was last known to hold."""
        cursors, verdicts = list[dict[str, Any]](), list[dict[str, Any]]()
        for subscription in self._subscriptions:
            ongoing = subscription.valid_rest()
            if ongoing is None or clock.monotonic() > ongoing.recheck_at + LATE_S:
                continue
            rest, at, news = ongoing.rest, ongoing.rechecked, {}
            cursors += [{"name": name} for name in rest.heartbeats]
            if at is not None:
                cursors += [{"name": n, "at": at, "others": o} for n, o in rest.progress.items()]
                if rest.evidence_at is not None:
                    news = dict(rest.evidence_at(at))
            if rest.verdict:
                verdicts.append({"name": rest.verdict, "at": self.polled_at, "news": news})
        return json.dumps(cursors, default=str), json.dumps(verdicts, default=str)
