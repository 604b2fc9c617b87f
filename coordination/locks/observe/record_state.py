"""Immutable types for the state of a lock as saved for monitoring in a `LockRecord` row.

Their field names are stored as JSON keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from typing import Any

FEED_WAITERS_MAX = 50
"""The maximum number of waiters per resource in the dashboard's change feed. The `waiting` column
counts them all.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedHolder:
    """A lock's holder, as recorded in its `LockRecord` row.

    This may also be a waiter that was handed the lock and has not confirmed it yet.
    """

    id: str
    mode: str
    limit: int = 1
    state: str = "held"
    owner: str = ""
    context: str = ""
    node: str = ""
    metadata: Mapping[str, Any] = field(default_factory=dict)
    token: int = 0
    since: datetime
    until: datetime
    renewed_at: datetime | None = None
    renewals: int = 0
    waited_ms: int | None = None
    """How long the holder waited for the lock, or None if the start of its wait is unknown."""
    revoked_at: datetime | None = None
    revoke_reason: str = ""

    def as_json(self) -> dict[str, Any]:
        """Return the holder as JSON values, with times in ISO 8601."""
        return _as_json(self, HOLDER_COLUMNS, HOLDER_TIMES)

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> RecordedHolder:
        """Rebuild a holder from the output of `as_json()`."""
        return cls(**_parse_times(values, HOLDER_COLUMNS, HOLDER_TIMES))


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedWaiter:
    """A request in the wait queue."""

    id: str
    mode: str
    limit: int = 1
    owner: str = ""
    context: str = ""
    node: str = ""
    metadata: Mapping[str, Any] = field(default_factory=dict)
    since: datetime

    def as_json(self) -> dict[str, Any]:
        """Return the waiter as JSON values, with times in ISO 8601."""
        return _as_json(self, WAITER_COLUMNS, WAITER_TIMES)

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> RecordedWaiter:
        """Rebuild a waiter from the output of `as_json()`."""
        return cls(**_parse_times(values, WAITER_COLUMNS, WAITER_TIMES))


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerHolder:
    """A holder whose grant has ended.

    The lock's record keeps recent former holders. When the store rejects a release that arrives too
    late, the history can then show which holder sent it.
    """

    id: str
    token: int
    owner: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecordState:
    """The state of a lock, semaphore, election or barrier, as computed from its events.

    It corresponds to one row of `concord_lock_record`.
    """

    key: str
    feed_seq: int = 0
    version: int = 0
    holders: tuple[RecordedHolder, ...] = ()
    waiters: tuple[RecordedWaiter, ...] = ()
    token: int = 0
    last_end: str = ""
    changed_at: datetime
    disputed: str = ""
    gap: bool = False
    era: int = 0
    held_ms: tuple[int, ...] = ()
    former: tuple[FormerHolder, ...] = ()

    def holder(self, id_: str) -> RecordedHolder | None:
        """Return the holder with this request id, or None."""
        return next((each for each in self.holders if each.id == id_), None)

    def waiter(self, id_: str) -> RecordedWaiter | None:
        """Return the waiter with this request id, or None."""
        return next((each for each in self.waiters if each.id == id_), None)

    def without_waiter(self, id_: str) -> LockRecordState:
        """Return a copy without the waiter that has this request id."""
        if self.waiter(id_) is None:
            return self
        return replace(self, waiters=tuple(each for each in self.waiters if each.id != id_))

    def with_holder(self, changed: RecordedHolder) -> LockRecordState:
        """Return a copy with the holder added or replaced. Holders are sorted by token."""
        others = [each for each in self.holders if each.id != changed.id]
        ordered = sorted((*others, changed), key=lambda each: each.token)
        return replace(self, holders=tuple(ordered))

    @property
    def idle(self) -> bool:
        """Whether the resource has no holders and no waiters."""
        return not self.holders and not self.waiters

    def as_row(self) -> dict[str, Any]:
        """Return the full database row as JSON values."""
        store, kind, name = self.key.split(" ", 2)
        return {
            "key": self.key,
            "store": store,
            "kind": kind,
            "name": name,
            "feed_seq": self.feed_seq,
            "version": self.version,
            "holders": [each.as_json() for each in self.holders],
            "waiters": [each.as_json() for each in self.waiters],
            "holding": len(self.holders),
            "waiting": len(self.waiters),
            "owner": self.holders[0].owner if self.holders else "",
            "token": self.token,
            "until": _iso(max((each.until for each in self.holders), default=None)),
            "waiting_since": _iso(self.waiters[0].since if self.waiters else None),
            "last_end": self.last_end,
            "changed_at": _iso(self.changed_at),
            "hold_ms_p95": _p95(self.held_ms),
            "disputed": self.disputed,
            "gap": self.gap,
            "era": self.era,
            "held_ms": list(self.held_ms),
            "former": [{"id": e.id, "token": e.token, "owner": e.owner} for e in self.former],
        }

    def as_feed_row(self) -> dict[str, Any]:
        """Return the row for the dashboard's change feed: no internal columns, and at most
        `FEED_WAITERS_MAX` waiters.
        """
        row = self.as_row()
        row["waiters"] = row["waiters"][:FEED_WAITERS_MAX]
        for column in ("held_ms", "former", "era"):
            del row[column]
        return row

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> LockRecordState:
        """Build the state from a database row whose times are aware datetimes."""
        return cls(
            key=row["key"],
            feed_seq=row["feed_seq"],
            version=row["version"],
            holders=tuple(map(RecordedHolder.from_json, row["holders"])),
            waiters=tuple(map(RecordedWaiter.from_json, row["waiters"])),
            token=row["token"],
            last_end=row["last_end"],
            changed_at=row["changed_at"],
            disputed=row["disputed"],
            gap=row["gap"],
            era=row["era"],
            held_ms=tuple(row["held_ms"]),
            former=tuple(FormerHolder(**each) for each in row["former"]),
        )


HOLDER_COLUMNS = tuple(column.name for column in fields(RecordedHolder))
HOLDER_TIMES = ("since", "until", "renewed_at", "revoked_at")
WAITER_COLUMNS = tuple(column.name for column in fields(RecordedWaiter))
WAITER_TIMES = ("since",)


def snapshot_data(record: LockRecordState) -> dict[str, Any]:
    """Return a lock's recorded state as the payload of a `lock.resynced` event.

    That event is a snapshot, which stands in for all earlier events of the lock.
    """
    row = record.as_row()
    columns = ("token", "holders", "waiters", "last_end", "changed_at", "gap", "held_ms", "former")
    era = {"era": record.era} if record.era else {}
    return {column: row[column] for column in columns} | era


def _as_json(value: object, columns: tuple[str, ...], times: tuple[str, ...]) -> dict[str, Any]:
    parsed = {column: getattr(value, column) for column in columns}
    for column in times:
        parsed[column] = _iso(parsed[column])
    return parsed


def _parse_times(
    values: Mapping[str, Any], columns: tuple[str, ...], times: tuple[str, ...]
) -> dict[str, Any]:
    parsed = {column: values[column] for column in columns if column in values}
    for column in times:
        if (text := parsed.get(column)) is not None:
            parsed[column] = datetime.fromisoformat(text)
    return parsed


def _iso(at: datetime | None) -> str | None:
    return None if at is None else at.isoformat()


def _p95(held_ms: tuple[int, ...]) -> int | None:
    """Return the 95th percentile by nearest rank, or None if there are no values."""
    if not held_ms:
        return None
    return sorted(held_ms)[-(-len(held_ms) * 95 // 100) - 1]
