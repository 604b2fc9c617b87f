"""Types for the state of a lock as saved for monitoring in a `LockRecord` row.

The observer updates them in place. Times are in microseconds by the store's clock, and are stored
in ISO 8601.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from itertools import islice
from operator import attrgetter
from typing import Any, TypedDict

from coordination.kernel.timestamps import iso_to_us, to_us, us_to_iso

FEED_WAITERS_MAX = 50
"""The maximum number of waiters per resource in the dashboard's change feed. The `waiting` column
counts them all.
"""
HOLD_TIMES_MAX = 50
"""How many recent durations of holding a lock are kept, to compute their 95th percentile."""
FORMER_HOLDERS_MAX = 8


@dataclass(slots=True)
class RecordedRequest:
    """The fields that a lock's holders and waiters share."""

    id: str
    mode: str
    limit: int
    owner: str
    context: str
    node: str
    metadata: Mapping[str, Any]
    since_us: int

    def as_json(self) -> dict[str, Any]:
        """Return the request as JSON values."""
        return {
            "id": self.id,
            "mode": self.mode,
            "limit": self.limit,
            "owner": self.owner,
            "context": self.context,
            "node": self.node,
            "metadata": self.metadata,
            "since": us_to_iso(self.since_us),
        }


@dataclass(slots=True)
class RecordedWaiter(RecordedRequest):
    """A request in the wait queue."""

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> RecordedWaiter:
        """Rebuild a waiter from the output of `as_json()`."""
        return cls(**_request_fields(values))


class WaiterTimeouts(TypedDict):
    """How many waiters have timed out behind one holder, and when, in epoch milliseconds."""

    count: int
    first_ms: int
    last_ms: int


@dataclass(slots=True)
class RecordedHolder(RecordedRequest):
    """A lock's holder, as recorded in its `LockRecord` row.

    This may also be a waiter that was handed the lock and has not confirmed it yet.
    """

    state: str
    token: int
    until_us: int
    waited_ms: int | None = None
    """How long the holder waited for the lock, or None if the start of its wait is unknown."""
    renewed_us: int | None = None
    renewals: int = 0
    revoked_us: int | None = None
    revoke_reason: str = ""
    timeouts: WaiterTimeouts | None = None

    @property
    def requested_us(self) -> int | None:
        """When the holder requested the lock, or None if that is unknown."""
        return None if self.waited_ms is None else self.since_us - self.waited_ms * 1_000

    def as_json(self) -> dict[str, Any]:
        """Return the holder as JSON values."""
        return RecordedRequest.as_json(self) | {
            "state": self.state,
            "token": self.token,
            "until": us_to_iso(self.until_us),
            "waited_ms": self.waited_ms,
            "renewed_at": optional_iso(self.renewed_us),
            "renewals": self.renewals,
            "revoked_at": optional_iso(self.revoked_us),
            "revoke_reason": self.revoke_reason,
            **({"timeouts": self.timeouts} if self.timeouts else {}),
        }

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> RecordedHolder:
        """Rebuild a holder from the output of `as_json()`."""
        return cls(
            **_request_fields(values),
            state=values.get("state", "held"),
            token=values.get("token", 0),
            until_us=iso_to_us(values["until"]),
            waited_ms=values.get("waited_ms"),
            renewed_us=_optional_us(values.get("renewed_at")),
            renewals=values.get("renewals", 0),
            revoked_us=_optional_us(values.get("revoked_at")),
            revoke_reason=values.get("revoke_reason", ""),
            timeouts=values.get("timeouts"),
        )


@dataclass(slots=True)
class FormerHolder:
    """A holder whose grant has ended. The field names are stored as JSON keys.

    The lock's record keeps recent former holders. When the store rejects a release that arrives too
    late, the history can then show which holder sent it.
    """

    id: str
    token: int
    owner: str


@dataclass(slots=True, kw_only=True)
class LockRecordState:
    """The state of a lock, semaphore, election or barrier, as computed from its events.

    It corresponds to one row of `concord_lock_record`.
    """

    key: str
    feed_seq: int = 0
    version: int = 0
    holders: dict[str, RecordedHolder] = field(default_factory=dict)
    """The holders, by request id."""
    waiters: dict[str, RecordedWaiter] = field(default_factory=dict)
    """The waiters in order of arrival, by request id."""
    token: int = 0
    last_end: str = ""
    changed_us: int
    disputed: str = ""
    gap: bool = False
    era: int = 0
    held_ms: deque[int] = field(default_factory=lambda: deque(maxlen=HOLD_TIMES_MAX))
    former: deque[FormerHolder] = field(default_factory=lambda: deque(maxlen=FORMER_HOLDERS_MAX))

    def holders_by_token(self) -> list[RecordedHolder]:
        """Return the holders, sorted by fencing token."""
        return sorted(self.holders.values(), key=attrgetter("token"))

    def as_row(self) -> dict[str, Any]:
        """Return the full database row as JSON values."""
        timeouts_us = (e.timeouts["last_ms"] * 1_000 for e in self.holders.values() if e.timeouts)
        return self._visible_columns(waiters_max=None) | {
            "timed_out_at": optional_iso(max(timeouts_us, default=None)),
            "era": self.era,
            "held_ms": list(self.held_ms),
            "former": [{"id": e.id, "token": e.token, "owner": e.owner} for e in self.former],
        }

    def as_feed_row(self) -> dict[str, Any]:
        """Return the row for the dashboard's change feed: no internal columns, and at most
        `FEED_WAITERS_MAX` waiters.
        """
        return self._visible_columns(waiters_max=FEED_WAITERS_MAX)

    def _visible_columns(self, *, waiters_max: int | None) -> dict[str, Any]:
        store, kind, name = self.key.split(" ", 2)
        holders = self.holders_by_token()
        waiters = [each.as_json() for each in islice(self.waiters.values(), waiters_max)]
        return {
            "key": self.key,
            "store": store,
            "kind": kind,
            "name": name,
            "feed_seq": self.feed_seq,
            "version": self.version,
            "holders": [each.as_json() for each in holders],
            "waiters": waiters,
            "holding": len(holders),
            "waiting": len(self.waiters),
            "owner": holders[0].owner if holders else "",
            "token": self.token,
            "until": us_to_iso(max(each.until_us for each in holders)) if holders else None,
            "waiting_since": waiters[0]["since"] if waiters else None,
            "last_end": self.last_end,
            "changed_at": us_to_iso(self.changed_us),
            "hold_ms_p95": _p95(self.held_ms),
            "disputed": self.disputed,
            "gap": self.gap,
        }

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> LockRecordState:
        """Build the state from a database row whose times are aware datetimes."""
        return cls(
            key=row["key"],
            feed_seq=row["feed_seq"],
            version=row["version"],
            holders={each["id"]: RecordedHolder.from_json(each) for each in row["holders"]},
            waiters={each["id"]: RecordedWaiter.from_json(each) for each in row["waiters"]},
            token=row["token"],
            last_end=row["last_end"],
            changed_us=to_us(row["changed_at"]),
            disputed=row["disputed"],
            gap=row["gap"],
            era=row["era"],
            held_ms=deque(row["held_ms"], HOLD_TIMES_MAX),
            former=deque([FormerHolder(**each) for each in row["former"]], FORMER_HOLDERS_MAX),
        )


def snapshot_data(record: LockRecordState) -> dict[str, Any]:
    """Return a lock's recorded state as the payload of a `lock.resynced` event.

    That event is a snapshot, which stands in for all earlier events of the lock.
    """
    row = record.as_row()
    columns = ("token", "holders", "waiters", "last_end", "changed_at", "gap", "held_ms", "former")
    era = {"era": record.era} if record.era else {}
    return {column: row[column] for column in columns} | era


def optional_iso(microseconds: int | None) -> str | None:
    """Return a timestamp in ISO 8601, or None for None."""
    return None if microseconds is None else us_to_iso(microseconds)


def _optional_us(text: str | None) -> int | None:
    return None if text is None else iso_to_us(text)


def _request_fields(values: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "id": values["id"],
        "mode": values["mode"],
        "limit": values.get("limit", 1),
        "owner": values.get("owner", ""),
        "context": values.get("context", ""),
        "node": values.get("node", ""),
        "metadata": values.get("metadata", {}),
        "since_us": iso_to_us(values["since"]),
    }


def _p95(held_ms: Collection[int]) -> int | None:
    """Return the 95th percentile by nearest rank, or None if there are no values."""
    if not held_ms:
        return None
    return sorted(held_ms)[-(-len(held_ms) * 95 // 100) - 1]
