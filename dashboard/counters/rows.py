"""Immutable rows that describe a counter, built from its record or from a feed message.

Timestamps are milliseconds since the epoch on the store's clock. The displayed state depends on the
row and on the current time.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, Final

from django.utils.translation import gettext as _

from coordination.counters.core.events import change_kind, counter_key
from coordination.counters.core.types import DELETED
from coordination.security.redaction import redact_text

from ..format import labels
from ..format.timestamps import epoch_ms
from ..limits import COUNTING_MS
from ..lists.filters import FilterGrammar, FilterTerm, TimeSource
from ..lists.globs import matches_any_glob

RATE_MS = 60_000
"""The time window, in milliseconds, over which a counter's changes per second are computed."""


class CounterState(StrEnum):
    """The state that the pages display for a counter."""

    DISPUTED = "disputed"
    """An auditor found a violation that has not been acknowledged."""
    UNKNOWN = "unknown"
    """The displayed value may be wrong, because events were lost since the counter's last full
    snapshot.
    """
    DELETED = "deleted"
    """The counter was deleted. Its record stays for as long as its history."""
    AT_BOUND = "at_bound"
    """The counter is at its minimum or maximum."""
    COUNTING = "counting"
    STILL = "still"

    @property
    def rank(self) -> int:
        """The state's group in the list: violations come first, and deleted counters last."""
        return {CounterState.DISPUTED: 0, CounterState.DELETED: 2}.get(self, 1)


COUNTER_STATES: Final = tuple(state.value for state in CounterState)
COUNTER_GRAMMAR: Final = FilterGrammar(
    keys=("state", "name", "value", "store", "window"),
    choices={"state": COUNTER_STATES},
    labels={"state": labels.state_labels(labels.COUNTER_STATES)},
    time=TimeSource(column="changed_at", attribute="changed_ms"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LastChange:
    """A counter's most recent change, or its most recent batch of consecutive changes."""

    kind: str
    op_id: str
    before: int
    after: int
    node: str
    actor: str
    reason: str
    count: int

    @classmethod
    def from_record(cls, data: Mapping[str, Any]) -> LastChange:
        """Build the change from a record's `last` column."""
        return cls(
            kind=data.get("kind") or "",
            op_id=data.get("op_id") or "",
            before=int(data.get("before") or 0),
            after=int(data.get("after") or 0),
            node=data.get("node") or "",
            actor=data.get("actor") or "",
            reason=redact_text(data.get("reason") or ""),
            count=int(data.get("count") or 1),
        )

    @property
    def amount(self) -> int:
        """The difference between the new and the old value."""
        return self.after - self.before


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterDisplayRow:
    """One counter as the pages display it.

    `seq` is the position of the counter's latest event in the live event feed.
    """

    key: str
    seq: int
    version: int
    store: str
    name: str
    shard: int
    value: int
    writes: int
    changes: int
    changed_ms: int
    last: LastChange | None
    rates: tuple[tuple[int, int], ...]
    """Pairs of a five-second bucket's start (epoch seconds) and its number of changes."""
    rows: int
    initial: int
    minimum: int | None
    maximum: int | None
    shards: int
    disputed: str
    gap: bool

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> CounterDisplayRow:
        """Build the row from a record's columns, with datetimes or ISO 8601 strings."""
        last = row["last"]
        return cls(
            key=row["key"],
            seq=int(row["feed_seq"]),
            version=int(row["edition"]),
            store=row["store"],
            name=row["name"],
            shard=int(row["shard"]),
            value=int(row["value"]),
            writes=int(row["writes"]),
            changes=int(row["changes"]),
            changed_ms=epoch_ms(row["changed_at"]) or 0,
            last=None if last is None else LastChange.from_record(last),
            rates=tuple((int(at), int(count)) for at, count in row["rates"]),
            rows=int(row["rows"]),
            initial=int(row["initial"]),
            minimum=row["minimum"],
            maximum=row["maximum"],
            shards=int(row["shards"]),
            disputed=row["disputed"],
            gap=bool(row["gap"]),
        )

    @property
    def id(self) -> str:
        """The row's unique id within its list."""
        return self.key

    @property
    def counter(self) -> str:
        """The key of the whole counter, of which this row may be one shard."""
        return counter_key(self.store, self.name)

    @property
    def partial(self) -> bool:
        """Whether this row may be just one shard of its counter.

        If so, the counter's total must be read from the database.
        """
        return self.shards > 1 or self.shard > 0

    @property
    def fingerprint(self) -> object:
        """A value that changes whenever the displayed row changes.

        `version` is not enough: it stays the same when the counter is found to violate a guarantee.
        """
        return (self.version, self.disputed, self.gap)

    @property
    def sort_key(self) -> tuple[int, str, str]:
        """The sort key: the rank of the state, which is the same at any time, then the name."""
        return (self.state_at(self.changed_ms).rank, self.name, self.key)

    @property
    def search_text(self) -> str:
        """The text that free-text filter terms are matched against."""
        last = self.last
        last_change = "" if last is None else f" {last.op_id} {last.actor}"
        return f"{self.key}{last_change}".casefold()

    @property
    def bounds(self) -> str:
        """The bounds as text, such as `from 0 to 100`, `from 0` or `to 100`. Empty if unbounded."""
        if self.minimum is None:
            message = "" if self.maximum is None else _("to {maximum}")
        else:
            message = (
                _("from {minimum}") if self.maximum is None else _("from {minimum} to {maximum}")
            )
        return message.format(minimum=f"{self.minimum or 0:,}", maximum=f"{self.maximum or 0:,}")

    def rate_at(self, now_ms: int) -> float:
        """Return the number of changes per second over the last minute."""
        since_s = (now_ms - RATE_MS) // 1_000
        return sum(count for at, count in self.rates if at >= since_s) * 1_000 / RATE_MS

    def state_at(self, now_ms: int) -> CounterState:
        """Return the state to display at `now_ms`."""
        if self.disputed:
            return CounterState.DISPUTED
        if self.gap:
            return CounterState.UNKNOWN
        if self.last is not None and self.last.kind == DELETED:
            return CounterState.DELETED
        if self.value in (self.minimum, self.maximum):
            return CounterState.AT_BOUND
        counting = self.last is not None and now_ms - self.changed_ms < COUNTING_MS
        return CounterState.COUNTING if counting else CounterState.STILL

    def matches_term(self, term: FilterTerm, now_ms: int) -> bool:
        """Return whether the row matches a filter term, ignoring the term's negation."""
        match term.key:
            case "state":
                return self.state_at(now_ms) in term.values
            case "store":
                return self.store in term.values
            case "name":
                return matches_any_glob(self.name, term.values)
            case "value":
                return term.accepts(self.value)
            case _:
                return any(value.casefold() in self.search_text for value in term.values)

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON data for the list page.

        Its integers are small enough for JavaScript to represent exactly.
        """
        return {
            "id": self.key,
            "seq": self.seq,
            "v": self.version,
            "store": self.store,
            "name": self.name,
            "value": self.value,
            "writes": self.writes,
            "changes": self.changes,
            "changed": self.changed_ms,
            "last": None if self.last is None else asdict(self.last),
            "amount": self.last.amount if self.last else None,
            "source": (self.last.actor or self.last.node) if self.last else "",
            "rates": [list(each) for each in self.rates],
            "rows": self.rows,
            "minimum": self.minimum,
            "maximum": self.maximum,
            "shards": self.shards,
            "is_sharded": self.shards > 1,
            "disputed": self.disputed,
            "gap": self.gap,
        }

    def to_detail_json(self) -> dict[str, Any]:
        """Return the row for the detail page, which needs the same fields as the list."""
        return self.to_json()


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterChangeRow:
    """One entry of a counter's history: a single change or a batch of consecutive changes."""

    seq: int
    kind: str
    version: int
    first: int
    shard: int
    at_ms: int
    op_id: str
    before: int
    after: int
    node: str
    actor: str
    reason: str

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> CounterChangeRow | None:
        """Build the row from an event. Return None if the event does not describe a change."""
        data = row["data"]
        try:
            version = int(data.get("v", row["version"]))
            return cls(
                seq=int(row["seq"] or 0),
                kind=change_kind(row["kind"], data).removeprefix("counter."),
                version=version,
                first=int(data.get("first", version)),
                shard=int(data.get("shard", 0)),
                at_ms=epoch_ms(row["at"]) or 0,
                op_id=str(data["id"]),
                before=int(data["before"]),
                after=int(data["after"]),
                node=row["node"],
                actor=row["actor"],
                reason=redact_text(str(data.get("reason", ""))),
            )
        except KeyError, TypeError, ValueError:
            return None

    @property
    def amount(self) -> int:
        """The difference between the new and the old value."""
        return self.after - self.before

    @property
    def count(self) -> int:
        """The number of changes that this entry covers."""
        return self.version - self.first + 1

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return asdict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardRow:
    """One shard of a sharded counter."""

    shard: int
    value: int
    writes: int

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return asdict(self)
