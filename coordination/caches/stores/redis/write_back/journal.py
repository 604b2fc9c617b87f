"""The flushers' access to a write-back cache's journal, the Redis streams of unflushed changes.

The journal has one stream for each shard (group of keys). A flusher leases shards, reads their
oldest entries, and removes the entries once they are in the database.
"""

import uuid
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from coordination.caches.core.field_changes import Fields, parse_fields
from coordination.caches.core.journal_check import ShardCounts, Watermark
from coordination.caches.stores.redis.store import LUA, SHARDS
from coordination.caches.stores.redis.write_back.store import JournalValueStore
from coordination.exceptions import CoordinationError


class JournalEntry(NamedTuple):
    """One write or deletion of a cache key, logged in Redis until it is written to the database."""

    shard: int
    number: int
    at_us: int
    """The time of the write on the Redis clock."""
    written: int
    """How many changes this shard (group of keys) has ever logged, including this one."""
    key: bytes
    payload: bytes | None
    """The serialized new value, or None if the change is a deletion."""
    is_update: bool = False
    """Whether the key already had a value, so that this change must not create a row."""
    fields: Fields = None
    is_skipped: bool = False
    """Whether the flusher leaves this damaged change out, because a later change replaces it."""


class ShardLeases(NamedTuple):
    """The journal shards (groups of cache keys) that one flusher has leased.

    A flusher writes the pending changes of its leased shards to the database.
    """

    journal: str
    """The journal's id. A journal that is recreated gets a new one."""
    tokens: Mapping[int, int]
    """The fencing token of each leased journal shard, by shard number.

    The next flusher that leases a shard gets a higher token.
    """


class WriteBackJournal:
    """The log in Redis of one cache's changes that are waiting to be written to the database.

    Every method can raise StoreUnavailable or OutcomeUnknown.
    """

    def __init__(self, values: JournalValueStore) -> None:
        self._store = values.store
        self._values = values
        self._leases = f"{values.prefix}leases"
        self._flushers = f"{values.prefix}flushers"
        self._assign_shards = self._store.script(LUA.source("write_back/assign_shards"))
        self._acknowledge = self._store.script(LUA.source("write_back/acknowledge"))
        self._count_entries = self._store.script(LUA.source("write_back/count_entries"))

    def name(self) -> str:
        """Return the id of the cache's journal, or "" if the journal has no id yet.

        The id is assigned when a flusher or the auditor first reads the journal.
        """
        return (self._store.call("HGET", self._leases, "journal") or b"").decode()

    def header(self) -> tuple[str, int, int]:
        """Return the `name`, `forgotten` and `rewinds` of a `JournalState`."""
        fields = ("journal", "forgotten", "rewinds")
        name, forgotten, rewinds = self._store.call("HMGET", self._leases, *fields)
        return (name or b"").decode(), int(forgotten or 0), int(rewinds or 0)

    def save_forgotten(self, changes: int) -> None:
        """Save the auditor's total of the changes that Redis has lost without a trace."""
        self._store.call("HSET", self._leases, "forgotten", changes)

    def report_rewind(self) -> None:
        """Tell the auditor that a shard's count went back, which the next flush would hide."""
        with suppress(CoordinationError):  # A full Redis must not stop the flush that frees it.
            self._store.call("HINCRBY", self._leases, "rewinds", 1)

    def acquire_shards(
        self, owner: str, *, lease_ms: int, shards: Collection[int], guest: bool
    ) -> ShardLeases:
        """Acquire or renew the leases on this flusher's share of the journal shards.

        The shards are divided evenly among the running flushers. A `guest` (a temporary flusher)
        takes only unleased shards, and is not counted in that division. `lease_ms=0` releases the
        flusher's leases.
        """
        name = f"{self._values.prefix}{uuid.uuid4().hex}"
        arguments = (owner, lease_ms, "1" if guest else "", name, *shards)
        journal, *pairs = self._assign_shards((self._flushers, self._leases), arguments)
        tokens = {
            int(shard): int(token) for shard, token in zip(pairs[::2], pairs[1::2], strict=True)
        }
        return ShardLeases(journal.decode(), tokens)

    def read_oldest(
        self, shards: Collection[int], *, limit: int, deadline_ms: int
    ) -> list[JournalEntry]:
        """Return the oldest entries of each shard, about `limit` in total."""
        per_shard = max(1, limit // max(1, len(shards)))
        journals = self._values.journals
        replies = self._store.pipeline(
            [("XRANGE", journals[shard], "-", "+", "COUNT", per_shard) for shard in shards],
            deadline_ms=deadline_ms,
        )
        return [
            _entry(shard, fields)
            for shard, entries in zip(shards, replies, strict=True)
            for _, fields in entries
        ]

    def wait_for_entry(self, shards: Collection[int], *, wait_ms: int) -> None:
        """Block until one of the shards has an entry, for at most `wait_ms`."""
        streams = [self._values.journals[shard] for shard in shards]
        options = ("COUNT", 1, "BLOCK", wait_ms, "STREAMS")
        self._store.blocking("XREAD", *options, *streams, *[0] * len(streams), block_ms=wait_ms)

    def read_from(self, shard: int, number: int, *, limit: int) -> list[JournalEntry]:
        """Return up to `limit` entries of one shard, starting at a sequence number."""
        journal = self._values.journals[shard]
        entries = self._store.call("XRANGE", journal, number, "+", "COUNT", limit)
        return [_entry(shard, fields) for _, fields in entries]

    def latest_change(self, entry: JournalEntry) -> JournalEntry:
        """Return the newest entry for the key of `entry`, which may be `entry` itself."""
        number = self._store.call("HGET", self._values.dirty[entry.shard], entry.key)
        found = self.read_from(entry.shard, int(number), limit=1) if number else []
        return found[0] if found and found[0].key == entry.key else entry

    def acknowledge(self, leases: ShardLeases, entries: Sequence[JournalEntry]) -> bool:
        """Remove entries from the journal after they have been flushed to the database.

        `entries` must be ordered oldest first. Return False if this flusher has lost its lease on
        one of the entries' shards.
        """
        numbers: dict[int, dict[bytes, int]] = {entry.shard: {} for entry in entries}
        for entry in entries:
            numbers[entry.shard][entry.key] = entry.number
        calls = []
        for shard, last in numbers.items():
            pairs = [part for pair in last.items() for part in pair]
            journal, dirty = self._values.journals[shard], self._values.dirty[shard]
            arguments = (shard, leases.tokens[shard], max(last.values()), *pairs)
            calls.append(((self._leases, journal, dirty), arguments))
        replies = self._acknowledge.many(calls)
        for reply in replies:
            if isinstance(reply, CoordinationError):
                raise reply
        return all(replies)

    def evict(self, keys: Sequence[bytes]) -> None:
        """Delete cached values from Redis only, without recording a deletion for the database."""
        self._values.evict(keys)

    def last_numbers(self, shards: Collection[int]) -> dict[int, int]:
        """Return the sequence number of the last entry of each non-empty shard."""
        replies = self._store.pipeline(
            [("XREVRANGE", self._values.journals[shard], "+", "-", "COUNT", 1) for shard in shards]
        )
        return {
            shard: _number(entries[0][0])
            for shard, entries in zip(shards, replies, strict=True)
            if entries
        }

    def has_unflushed(self, last_numbers: Mapping[int, int]) -> bool:
        """Return whether any entry that was in the journal at an earlier time is still unflushed.

        `last_numbers` is the result of `last_numbers()` at that time: the sequence number of each
        shard's newest entry. Later entries are ignored.
        """
        if not last_numbers:
            return False
        replies = self._store.pipeline(
            [
                ("XRANGE", self._values.journals[shard], "-", "+", "COUNT", 1)
                for shard in last_numbers
            ]
        )
        return any(
            entries and _number(entries[0][0]) <= end
            for entries, end in zip(replies, last_numbers.values(), strict=True)
        )

    def some_keys(self, limit: int) -> set[bytes]:
        """Return the keys with unflushed changes: all of them, or else at least `limit`."""
        keys: set[bytes] = set()
        cursors = dict.fromkeys(self._values.dirty, 0)
        while cursors and len(keys) < limit:
            scans = [("HSCAN", dirty, cursor, "COUNT", limit) for dirty, cursor in cursors.items()]
            replies = dict(zip(cursors, self._store.pipeline(scans), strict=True))
            keys.update(key for _, pairs in replies.values() for key in pairs[::2])
            cursors = {dirty: int(cursor) for dirty, (cursor, _) in replies.items() if int(cursor)}
        return keys

    def count_entries(self, watermarks: Mapping[int, Watermark]) -> list[ShardCounts]:
        """Count the entries of each journal shard, given how far each has been flushed."""
        journals, written = self._values.journals, self._values.written
        calls = [
            ((journals[shard], written[shard]), watermarks.get(shard, Watermark())[:2])
            for shard in range(SHARDS)
        ]
        counts = []
        for reply in self._count_entries.many(calls):
            if isinstance(reply, CoordinationError):
                raise reply
            counts.append(ShardCounts(*reply))
        return counts


def _number(entry_id: bytes) -> int:
    return int(entry_id.partition(b"-")[0])


def _entry(shard: int, fields: Sequence[bytes]) -> JournalEntry:
    number, seconds, micros, written, _ = fields[3].split(b" ")
    at_us = int(seconds) * 1_000_000 + int(micros)
    optional = dict(zip(fields[4::2], fields[5::2], strict=True))
    names = optional.get(b"f")
    return JournalEntry(
        shard=shard,
        number=int(number),
        at_us=at_us,
        written=int(written),
        key=fields[1],
        payload=optional.get(b"v"),
        is_update=b"u" in optional,
        fields=parse_fields(None if names is None else names.decode()),
    )
