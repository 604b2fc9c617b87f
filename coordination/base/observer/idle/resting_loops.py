"""Ends the rest of the observer's loops after a change, and renews their timestamps until then.

A resting observer must still prove that it is alive, so each of its polls also writes.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any, Final, NamedTuple

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.idle.rest import Rest
from coordination.base.observer.idle.viewers import HAS_VIEWER
from coordination.base.observer.poller import Poller, Writes
from coordination.base.observer.work_share import LIVE_OBSERVERS
from coordination.kernel.timestamps import from_us
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

INTERVAL_S = 1.0
VIEWED_INTERVAL_S = 0.25
LATE_S = 1.5
"""How late a loop's recheck may be before its timestamps are no longer renewed."""

# A locked row is being written anyway. Skipping it also rules out a deadlock with its writer.
_RENEW: Final = """
renewed_cursors AS (
    UPDATE concord_cursor c SET updated_at = due.at FROM (
        SELECT name, dated.at
        FROM jsonb_to_recordset(%(cursors)s::jsonb) AS x(name text, at timestamptz, others text[])
        JOIN concord_cursor c USING (name), LATERAL (
            SELECT least(now(), x.at, (SELECT min(updated_at) FROM concord_cursor
                WHERE cardinality(x.others) > 0 AND name = ANY(x.others))) AS at) dated
        WHERE c.updated_at < dated.at - interval '0.8 s' FOR UPDATE OF c SKIP LOCKED
    ) due WHERE c.name = due.name
), renewed_verdicts AS (
    UPDATE concord_verdict v SET checked_at = due.at, evidence = v.evidence || due.news FROM (
        SELECT x.*
        FROM jsonb_to_recordset(%(verdicts)s::jsonb) AS x(name text, at timestamptz, news jsonb)
        JOIN concord_verdict v USING (name)
        WHERE v.checked_at < x.at - interval '0.8 s' FOR UPDATE OF v SKIP LOCKED
    ) due WHERE v.name = due.name
)"""
_CONCERNS_ALL: Final = f"""
    ROW({LIVE_OBSERVERS}, pg_postmaster_start_time(),
        (SELECT epoch FROM concord_cursor WHERE name = '{FEED_CURSOR}'),
        (SELECT sum(id) FROM concord_loss WHERE acknowledged_at IS NULL),
        (SELECT sum(id) FROM concord_violation WHERE acknowledged_at IS NULL),
        (SELECT count(*) FROM concord_verdict), (SELECT sum(events) FROM concord_event_gap))::text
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


class RestingLoops:
    """The subscriptions of one observer's loops to its poller."""

    def __init__(self, using: str) -> None:
        self._subscriptions: list[ChangeSubscription] = []
        self._common_value = ""
        self.has_viewer = False
        self.polled_at = from_us(0)
        """The time of the last poll, on the database's clock."""
        self.poller = Poller(using, INTERVAL_S, writes=self._renewals)
        self.poller.watch("(extract(epoch FROM now()) * 1000000)::bigint", self._set_time)
        self.poller.watch(HAS_VIEWER, self._set_pace)
        self.poller.watch(_CONCERNS_ALL, self._set_common_value)

    def subscribe(self, expressions: Sequence[str]) -> ChangeSubscription:
        """Watch these SQL values, and those that concern every loop. Call before the first poll."""
        subscription = ChangeSubscription()
        self._subscriptions.append(subscription)
        self.poller.watch(
            f"ROW({', '.join(expressions)})::text", partial(self._update, subscription)
        )
        return subscription

    def _set_time(self, now_us: int) -> None:
        self.polled_at = from_us(now_us)

    def _set_pace(self, has_viewer: bool | None) -> None:
        self.has_viewer = bool(has_viewer)
        self.poller.interval_s = VIEWED_INTERVAL_S if has_viewer else INTERVAL_S

    def _set_common_value(self, value: str) -> None:
        self._common_value = value

    def _update(self, subscription: ChangeSubscription, value: str) -> None:
        previous = subscription.value
        subscription.value = (self._common_value, value)
        if subscription.is_asleep and subscription.value != previous:
            subscription.wakeup.notify()

    def _renewals(self) -> Writes:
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
        params = {
            "cursors": json.dumps(cursors, default=str),
            "verdicts": json.dumps(verdicts, default=str),
        }
        return Writes(_RENEW, params)
