"""Immutable rows that describe a queue, built from its record and its latest rates.

Timestamps are milliseconds since the epoch. The statistics are sampled from the store, so the
displayed state also depends on the age of the last sample.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, Self

from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX

from ..format import labels
from ..format.timestamps import epoch_ms
from ..limits import BACKING_UP_MS, QUEUE_BUSY_MS, QUEUE_SILENT_MS
from ..lists.filters import FilterGrammar, FilterTerm, TimeSource
from ..lists.globs import matches_any_glob

TOTALS: Final = (
    "published",
    "acked",
    "died",
    "expired",
    "purged",
    "moved_in",
    "moved_out",
    "redriven",
    "delivered",
    "lapsed",
)
INCOMING_TOTALS: Final = ("published", "moved_in", "redriven")
OUTGOING_TOTALS: Final = ("acked", "died", "expired", "purged", "moved_out")
BUCKET_MS: Final = 10_000
"""The length of one rate bucket. It must match `BUCKET_S` of the queue sampler."""
_SEEN_STEP_MS: Final = 4_000


class QueueState(StrEnum):
    """The state that the pages display for a queue."""

    DISPUTED = "disputed"
    """An auditor found a violation that has not been acknowledged."""
    UNKNOWN = "unknown"
    """There is no recent sample, because the store or the observer is not responding."""
    PAUSED = "paused"
    FAILING = "failing"
    """Most of the recent attempts have failed."""
    DEAD = "dead"
    """The queue has dead letters that need an operator."""
    BACKING_UP = "backing_up"
    """The oldest ready message has waited longer than `BACKING_UP_MS`."""
    FLOWING = "flowing"
    IDLE = "idle"
    """The queue is empty and has not been used recently."""
    LETTERS = "letters"
    """The queue is the dead-letter queue of another queue."""


QUEUE_STATES: Final = tuple(state.value for state in QueueState)
QUEUE_GRAMMAR: Final = FilterGrammar(
    keys=("state", "name", "store", "dead", "ready"),
    choices={"state": QUEUE_STATES},
    labels={"state": labels.state_labels(labels.QUEUE_STATES)},
    aliases={"queue": "name"},
    counts=("dead", "ready"),
    time=TimeSource(column="event_at", attribute="event_ms"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueBucketRow:
    """The traffic and depth of a queue during one time bucket. None means unknown."""

    at_ms: int
    incoming: int | None = None
    acked: int | None = None
    died: int | None = None
    ready: int | None = None
    in_flight: int | None = None
    oldest_ms: int | None = None

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> Self:
        """Build the row from the columns of a `QueueBucket`."""
        return cls(
            at_ms=epoch_ms(row["start"]) or 0,
            incoming=row["published"],
            acked=row["acked"],
            died=row["died"],
            ready=row["ready"],
            in_flight=row["in_flight"],
            oldest_ms=row["oldest_ms"],
        )

    def to_json(self) -> list[int | None]:
        """Return this object as JSON-serializable data."""
        return [self.at_ms, self.incoming, self.acked, self.died, self.ready, self.in_flight]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDisplayRow:
    """One queue as the pages display it, with the statistics last sampled from its store."""

    key: str
    store: str
    name: str
    sampled_ms: int | None
    seen_ms: int | None
    """When the statistics were last known to be current."""
    ready: int
    grouped: int
    delayed: int
    in_flight: int
    dead: int
    oldest_ms: int | None
    publishing_paused: bool
    consuming_paused: bool
    max_length: int | None
    dead_letter: str
    options: Mapping[str, Any]
    extra: Mapping[str, Any]
    totals: Mapping[str, int] | None
    """The cumulative message counts, or None if the store does not count messages."""
    event_ms: int | None
    retried: int
    refused: int
    gap_ms: int | None
    disputed: str
    is_failing: bool
    incoming: tuple[int | None, ...] = ()
    """The number of messages that arrived in each recent ten-second interval. None if unknown."""
    acked: tuple[int | None, ...] = ()

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> Self:
        """Build the row from a record's columns."""
        has_totals = all(row[name] is not None for name in TOTALS)
        return cls(
            key=row["key"],
            store=row["store"],
            name=row["name"],
            sampled_ms=epoch_ms(row["sampled_at"]),
            seen_ms=epoch_ms(row["current_at" if row["is_dormant"] else "seen_at"]),
            ready=row["ready"],
            grouped=row["grouped"],
            delayed=row["delayed"],
            in_flight=row["in_flight"],
            dead=row["dead"],
            oldest_ms=epoch_ms(row["oldest_at"]),
            publishing_paused=row["publishing_paused"],
            consuming_paused=row["consuming_paused"],
            max_length=row["max_length"],
            dead_letter=row["dead_letter"],
            options=row["options"],
            extra=row["extra"],
            totals={name: row[name] for name in TOTALS} if has_totals else None,
            event_ms=epoch_ms(row["event_at"]),
            retried=row["retried"],
            refused=row["refused"],
            gap_ms=epoch_ms(row["gap_at"]),
            disputed=row["disputed"],
            is_failing=row["is_failing"],
        )

    def with_rates(self, buckets: Sequence[QueueBucketRow]) -> Self:
        """Return a copy of the row with the incoming and acked message counts of each time
        bucket.
        """
        return replace(
            self,
            incoming=tuple(each.incoming for each in buckets),
            acked=tuple(each.acked for each in buckets),
        )

    @property
    def id(self) -> str:
        """The row's unique id within its list."""
        return self.key

    @property
    def version(self) -> int:
        """The time in epoch milliseconds at which the queue's statistics were last sampled, used as
        the row's version.
        """
        return self.seen_ms or 0

    @property
    def fingerprint(self) -> object:
        """A value that changes whenever the row must be resent to the browser.

        That is when a displayed value changes, and every few seconds while the queue is being
        sampled.
        """
        return replace(
            self,
            sampled_ms=None,
            seen_ms=None if self.seen_ms is None else self.seen_ms // _SEEN_STEP_MS,
            options={},
            extra={},
            totals=None,
        )

    @property
    def held(self) -> int:
        """The number of messages in the queue, in any state."""
        return self.ready + self.delayed + self.in_flight

    @property
    def paused(self) -> bool:
        """Whether publishing or consuming is paused."""
        return self.publishing_paused or self.consuming_paused

    @property
    def is_dead_letter_queue(self) -> bool:
        """Whether the queue's name marks it as a dead-letter queue."""
        return self.name.endswith(DEAD_LETTER_SUFFIX)

    @property
    def rank(self) -> int:
        """The sort group: queues that need attention first, dead-letter queues last."""
        if self.disputed:
            return 0
        if self.is_failing:
            return 1
        if self.is_dead_letter_queue:
            return 3
        return 1 if self.paused or self.dead else 2

    @property
    def sort_key(self) -> tuple[int, str, str]:
        """The sort key: by `rank` (queues that need attention first), then by name."""
        return (self.rank, self.name, self.key)

    @property
    def missing(self) -> int | None:
        """The number of messages that are unaccounted for, or None if the store keeps no totals.

        That is the messages that entered the queue, minus those that left it and those still in it.
        """
        if self.totals is None:
            return None
        outgoing = sum(self.totals[name] for name in OUTGOING_TOTALS)
        return sum(self.totals[name] for name in INCOMING_TOTALS) - outgoing - self.held

    def state_at(self, now_ms: int) -> QueueState:
        """Return the state to display at `now_ms`."""
        if self.disputed:
            return QueueState.DISPUTED
        if self.seen_ms is None or now_ms - self.seen_ms > QUEUE_SILENT_MS:
            return QueueState.UNKNOWN
        if self.paused:
            return QueueState.PAUSED
        if self.is_dead_letter_queue:
            return QueueState.LETTERS
        if self.is_failing:
            return QueueState.FAILING
        if self.dead:
            return QueueState.DEAD
        if self.oldest_ms is not None and now_ms - self.oldest_ms > BACKING_UP_MS:
            return QueueState.BACKING_UP
        recently_used = self.event_ms is not None and now_ms - self.event_ms <= QUEUE_BUSY_MS
        is_busy = self.ready or self.in_flight or recently_used
        return QueueState.FLOWING if is_busy else QueueState.IDLE

    def matches_term(self, term: FilterTerm, now_ms: int) -> bool:
        """Return whether the row matches a filter term, ignoring the term's negation."""
        match term.key:
            case "state":
                return self.state_at(now_ms) in term.values
            case "store":
                return self.store in term.values
            case "name":
                return matches_any_glob(self.name, term.values)
            case "dead" | "ready":
                return term.accepts(getattr(self, term.key))
            case _:
                return any(value.casefold() in self.key.casefold() for value in term.values)

    def to_json(self) -> dict[str, Any]:
        """Return the row as the list page receives it."""
        return {
            "id": self.key,
            "v": self.version,
            "rank": self.rank,
            "store": self.store,
            "name": self.name,
            "seen": self.seen_ms,
            "ready": self.ready,
            "delayed": self.delayed,
            "in_flight": self.in_flight,
            "dead": self.dead,
            "oldest": self.oldest_ms,
            "publishing_paused": self.publishing_paused,
            "consuming_paused": self.consuming_paused,
            "letters": self.is_dead_letter_queue,
            "event": self.event_ms,
            "disputed": self.disputed,
            "failing": self.is_failing,
            "counts": self.totals is not None,
            "came": self.incoming,
            "acked": self.acked,
        }

    def to_detail_json(self) -> dict[str, Any]:
        """Return the row as the detail page receives it."""
        return self.to_json() | {
            "sampled": self.sampled_ms,
            "grouped": self.grouped,
            "max_length": self.max_length,
            "dead_letter": self.dead_letter,
            "extra": dict(self.extra),
            "totals": self.totals and dict(self.totals),
            "missing": self.missing,
            "retried": self.retried,
            "refused": self.refused,
            "gap": self.gap_ms,
        }
