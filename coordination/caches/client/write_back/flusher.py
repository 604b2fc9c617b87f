"""Flushes the journal of a write-back cache to the database: each change once, in order per key.

A batch is one transaction that writes the rows, the dead letters (rejected changes) and each
journal shard's *watermark*, the position of its last flushed entry. After a crash, the watermark
shows the next flusher which entries are already written. It also stores a fencing token, so a
flusher whose shard lease has expired writes nothing.

    lease shards ─▶ read entries ─▶ latest per key ─▶ [ fence │ rows │ dead letters │ watermarks ]
         ▲                                                            │ commit
         └─────────────────────── trim the journal ◀──────────────────┘
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import connections, transaction
from django.db.models import QuerySet

from coordination import failpoints
from coordination.caches.client.write_back.source_adapter import Evictions, KeyChange, SourceAdapter
from coordination.caches.client.write_back.undecryptable import DecryptionFilter, decryption_error
from coordination.caches.core.field_changes import Fields, format_fields, parse_fields, union
from coordination.caches.core.types import cache_context
from coordination.caches.stores.redis.store import SHARDS
from coordination.caches.stores.redis.write_back.journal import (
    JournalEntry,
    ShardLeases,
    WriteBackJournal,
)
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.exceptions import ConflictError, CoordinationError
from coordination.kernel.text_sanitizer import storable
from coordination.runtime import clock
from coordination.runtime.attempt_context import attempt_in_worker
from coordination.runtime.process_identity import identity
from coordination.security.encryption import encrypt_json

if TYPE_CHECKING:
    from coordination.caches.stores.tables import CacheDeadLetter, CacheWatermark

logger = logging.getLogger(__name__)

LEASE_MS = 10_000
"""The duration of a flusher's lease on its journal shards (partitions of the journal).

If the flusher does not renew the lease in time, other flushers can take the shards.
"""
RENEW_S = LEASE_MS / 3000
WAIT_MS = 1_000
"""The longest that an idle flusher blocks on Redis, and so delays its shutdown."""
ROWS_MIN, ROWS_MAX = 50, 2_000
BATCH_S, BATCH_BYTES = 1.0, 16 * 1024 * 1024
"""The limits on the duration and the payload size of one flush batch.

After a batch that exceeds either limit, the number of journal entries in a batch is halved.
"""
ROW_ERRORS = (
    ConflictError,
    ValidationError,
    ObjectDoesNotExist,
    ValueError,
    TypeError,
    LookupError,
    ArithmeticError,
    AttributeError,
)
"""The errors, besides the database's own, that mean that one row cannot be written."""


ATTEMPTS_MAX = 10
"""The maximum number of attempts to write a change that the cache's SOURCE keeps rejecting."""
_SET_TIMEOUTS = """
SELECT set_config('lock_timeout', %s, true), set_config('statement_timeout', %s, true)
"""
_DEAD_LETTER_KEYS = (
    "SELECT d.key FROM concord_cache_dead_letter d WHERE journal = %s AND shard IN ({shards})"
)


class ShardLeaseLost(Exception):
    """This flusher's lease on a journal shard has passed to another flusher.

    The batch that this flusher was writing to the database is rolled back.
    """


class RetriedChange(NamedTuple):
    """A change that the cache's SOURCE rejected earlier (a dead letter), now being retried."""

    key: bytes
    payload: bytes | None
    is_update: bool
    fields: Fields


class RejectedChange[C: KeyChange](NamedTuple):
    """A cache write that could not be saved to the database (the cache's SOURCE), and the error."""

    change: C
    error: Exception

    @property
    def reason(self) -> Any:
        """The error text to store in the dead letter, encrypted if encryption is on."""
        text = storable(f"{type(self.error).__name__}: {self.error}")
        return encrypt_json(text, cache_context(self.change.key))


class Unwritten[C: KeyChange](NamedTuple):
    """The changes of a batch whose values the database does not have afterwards."""

    rejected: Sequence[RejectedChange[C]] = ()
    discarded: Sequence[bytes] = ()
    """The keys of updates whose rows have been deleted."""
    outdated: Sequence[bytes] = ()
    """The keys whose values lack other writers' changes to their rows."""


class Flusher:
    """Flushes one cache's journal to the database. Any number of flushers can run concurrently."""

    def __init__(
        self, journal: WriteBackJournal, source_adapter: SourceAdapter, *, guest: bool = False
    ) -> None:
        """Create a flusher that has not leased any journal shards yet.

        A `guest` is a temporary flusher, as in `cache.flush()`. It leases only shards that are
        free.
        """
        self._journal = journal
        self._source_adapter = source_adapter
        self._guest = guest
        self._filter = DecryptionFilter(journal)
        self._owner = f"{identity()}:{uuid.uuid4().hex[:8]}"
        self._leases = ShardLeases("", {})
        self._renew_at = 0.0
        self._batch_size = ROWS_MIN
        self._next_shard = 0
        self._failed_writes = 0
        self.statement_timeout_ms = LEASE_MS
        """The database's timeout for one statement."""

    def step(self, shards: Collection[int] = range(SHARDS)) -> int:
        """Flush one batch and return the number of journal entries in it.

        Database and Redis errors propagate. No change is lost in that case: the next step retries
        the batch.
        """
        now = clock.monotonic()
        if now >= self._renew_at or not self._leases.tokens:
            self._leases = self._journal.acquire_shards(
                self._owner, lease_ms=LEASE_MS, shards=shards, guest=self._guest
            )
            self._renew_at = now + RENEW_S
        if not self._leases.tokens:
            return 0
        entries = self._journal.read_oldest(
            self._next_shards(), limit=self._batch_size, deadline_ms=LEASE_MS
        )
        if not (entries := self._filter.flushable(entries)):
            return 0
        failpoints.hit("cache-flush.read")
        try:
            rejected, discarded, outdated = self._write(entries)
        except ShardLeaseLost:
            self._renew_at = 0.0
            return 0
        except Exception:
            self._batch_size = max(1, self._batch_size // 2)
            raise
        failpoints.hit("cache-flush.commit.after")
        if not self._journal.acknowledge(self._leases, entries):
            self._renew_at = 0.0
        self._evict([*_conflicting_keys(rejected), *discarded, *outdated])
        _log_discarded(discarded)
        self._adjust_batch_size(entries, clock.monotonic() - now)
        for each in rejected:
            self._capture(each, attempt=1)
        return len(entries)

    def wait_for_changes(self) -> None:
        """Block until a leased shard has a change, for at most `WAIT_MS`."""
        wait_ms = min(WAIT_MS, int((self._renew_at - clock.monotonic()) * 1000))
        if self._leases.tokens and wait_ms > 0:
            with suppress(CoordinationError):  # the next step reports an outage
                self._journal.wait_for_entry(self._leases.tokens, wait_ms=wait_ms)

    def retry(self) -> None:
        """Try again to write the dead letters (rejected changes) of this flusher's journal shards.

        A change may succeed now, for example because a row that it refers to has been created
        since. Each change gets at most `ATTEMPTS_MAX` attempts. A change that cannot be decrypted
        is skipped until its encryption key is available, and does not use up an attempt.
        """
        from coordination.caches.stores.tables import CacheDeadLetter

        if not self._leases.tokens:
            return
        dead_letter_rows = CacheDeadLetter.objects.using(self._source_adapter.using).filter(
            journal=self._leases.journal, shard__in=self._leases.tokens, attempts__lt=ATTEMPTS_MAX
        )
        if not dead_letter_rows.exists():
            return
        with read_committed(self._source_adapter.using):
            try:
                self._fence(self._leases.tokens)
            except ShardLeaseLost:
                return
            # Read them again, now that the watermark lock keeps other flushers from deleting them.
            retried = {row.key.encode(): row for row in _decryptable(dead_letter_rows)}
            changes = [_retried_change(row) for row in retried.values()]
            rejections, discarded, outdated = self._apply(changes, isolate_errors=True)
            rejected_keys = {rejection.change.key for rejection in rejections}
            for key, row in retried.items():
                if key in rejected_keys:
                    row.attempts += 1
                    row.save(using=dead_letter_rows.db, update_fields=["attempts"])
                else:
                    row.delete(using=dead_letter_rows.db)
        exhausted = [key for key in rejected_keys if retried[key].attempts >= ATTEMPTS_MAX]
        # Evict conflicts again, because the flusher that found them may have died before it did so.
        self._evict([*_conflicting_keys(rejections), *exhausted, *discarded, *outdated])
        _log_discarded(discarded)
        for each in rejections:
            self._capture(each, attempt=retried[each.change.key].attempts)

    def leave(self) -> None:
        """Release this flusher's leases on journal shards, so that others can take them at once."""
        if not self._leases.tokens:
            return
        self._journal.acquire_shards(
            self._owner, lease_ms=0, shards=range(SHARDS), guest=self._guest
        )
        self._leases, self._renew_at = ShardLeases("", {}), 0.0

    def _next_shards(self) -> list[int]:
        """Return the leased journal shards from which to read the next batch.

        If the batch size is smaller than the number of shards, the shards take turns.
        """
        shards = sorted(self._leases.tokens)
        first = self._next_shard % len(shards)
        self._next_shard = first + self._batch_size
        return [*shards[first:], *shards[:first]][: self._batch_size]

    def _adjust_batch_size(self, entries: Sequence[JournalEntry], seconds: float) -> None:
        size = sum(len(entry.payload or b"") for entry in entries)
        if seconds > BATCH_S or size > BATCH_BYTES:
            self._batch_size = max(1, self._batch_size // 2)
        elif len(entries) >= self._batch_size // 2:
            self._batch_size = min(ROWS_MAX, self._batch_size * 2)

    def _evict(self, keys: Sequence[bytes]) -> None:
        """Evict keys whose values differ from the database's, so that reads load their rows again.

        Does nothing if the cache's SOURCE has no `load` method.
        """
        if keys and self._source_adapter.can_load:
            self._journal.evict(keys)

    def _write(self, entries: Sequence[JournalEntry]) -> Unwritten[JournalEntry]:
        try:
            return self._commit(entries, isolate_errors=False)
        except Exception as error:
            if not _is_row_error(error):
                raise
            # Find the failing rows by bisecting with savepoints, which is slower.
            return self._commit(entries, isolate_errors=True)

    def _commit(
        self, entries: Sequence[JournalEntry], *, isolate_errors: bool
    ) -> Unwritten[JournalEntry]:
        """Write a batch of journal entries to the database in one transaction.

        Return the changes that were rejected or discarded. Raises ShardLeaseLost if another
        flusher has taken over one of the entries' shards.

        With `isolate_errors`, a rejected change does not keep the others from being written.
        """
        with read_committed(self._source_adapter.using):
            watermark_rows = self._fence({entry.shard for entry in entries})
            unflushed = [
                entry for entry in entries if not _is_flushed(entry, watermark_rows[entry.shard])
            ]
            unwritten: Unwritten[JournalEntry] = Unwritten()
            if unflushed:
                latest = self._absorb_dead_letters(_latest_changes(unflushed))
                unwritten = self._apply(latest, isolate_errors=isolate_errors)
                self._save_dead_letters(unwritten.rejected)
                self._advance_watermarks(watermark_rows, unflushed)
            failpoints.hit("cache-flush.commit.before")
        return unwritten

    def _fence(self, shards: Collection[int]) -> dict[int, CacheWatermark]:
        """Lock and return the rows that record how far each journal shard is flushed (watermarks).

        Raises ShardLeaseLost if a row has a newer fencing token than this flusher's.
        """
        from coordination.caches.stores.database import watermarks

        using, journal = self._source_adapter.using, self._leases.journal
        if connections[using].vendor == "postgresql":
            with connections[using].cursor() as cursor:
                lock_timeout_ms = min(self.statement_timeout_ms, LEASE_MS // 2)
                cursor.execute(
                    _SET_TIMEOUTS, [str(lock_timeout_ms), str(self.statement_timeout_ms)]
                )
        locked_rows = watermarks.lock_rows(using, journal, shards)
        for shard, watermark in locked_rows.items():
            if watermark.token > self._leases.tokens[shard]:
                raise ShardLeaseLost
        return locked_rows

    def _apply[C: KeyChange](self, changes: Sequence[C], *, isolate_errors: bool) -> Unwritten[C]:
        """Write changes, at most one per key, to the cache's SOURCE. Return the unwritten ones.

        Without `isolate_errors`, any error propagates. With it, a failing batch is split in half
        repeatedly to find the changes that fail, and the other changes are written.
        """
        if not isolate_errors:
            discarded, outdated = self._call_source(changes)
            return Unwritten(discarded=discarded, outdated=outdated)
        using = self._source_adapter.using
        try:
            with transaction.atomic(using=using):
                discarded, outdated = self._call_source(changes)
                # Django's foreign keys are deferred, so they would only be checked at the commit.
                connections[using].check_constraints()
        except Exception as error:
            if not _is_row_error(error):
                raise
            if len(changes) == 1:
                return Unwritten(rejected=[RejectedChange(changes[0], error)])
            middle = len(changes) // 2
            first = self._apply(changes[:middle], isolate_errors=True)
            second = self._apply(changes[middle:], isolate_errors=True)
            return Unwritten(
                rejected=[*first.rejected, *second.rejected],
                discarded=[*first.discarded, *second.discarded],
                outdated=[*first.outdated, *second.outdated],
            )
        return Unwritten(discarded=discarded, outdated=outdated)

    @attempt_in_worker
    def _call_source(self, changes: Sequence[KeyChange]) -> Evictions:
        try:
            evictions = self._source_adapter.write(changes)
        except Exception as error:
            if _is_row_error(error):
                raise  # captured once the failing change is found
            self._failed_writes += 1
            self._source_adapter.capture_failure(error, "flush", attempt=self._failed_writes)
            raise
        self._failed_writes = 0
        return evictions

    def _capture(self, rejected: RejectedChange[Any], *, attempt: int) -> None:
        key = storable_key(rejected.change.key)
        self._source_adapter.capture_failure(rejected.error, "flush", attempt=attempt, key=key)

    def _absorb_dead_letters(self, latest: Sequence[JournalEntry]) -> Sequence[JournalEntry]:
        """Delete the dead letters of these changes' keys, and add their work to the changes."""
        from coordination.caches.stores.tables import CacheDeadLetter

        journal = self._leases.journal
        dead_letter_rows = CacheDeadLetter.objects.using(self._source_adapter.using).filter(
            journal=journal
        )
        with connections[self._source_adapter.using].cursor() as cursor:
            cursor.execute(
                _DEAD_LETTER_KEYS.format(shards=", ".join(map(str, self._leases.tokens))), [journal]
            )
            dead_keys = {key for (key,) in cursor.fetchall()}
        if not dead_keys:
            return latest
        changes = {storable_key(entry.key): entry for entry in latest}
        superseded = dead_letter_rows.filter(key__in=dead_keys & changes.keys())
        for row in superseded:
            rejected, entry = _retried_change(row), changes[row.key]
            is_creation = rejected.payload is not None and not rejected.is_update
            fields = self._source_adapter.surviving_fields(rejected, entry)
            changes[row.key] = entry._replace(
                is_update=entry.is_update and not is_creation, fields=union(entry.fields, fields)
            )
        superseded.delete()
        return list(changes.values())

    def _save_dead_letters(self, rejected: Iterable[RejectedChange[JournalEntry]]) -> None:
        from coordination.caches.stores.tables import CacheDeadLetter

        CacheDeadLetter.objects.using(self._source_adapter.using).bulk_create(
            CacheDeadLetter(
                journal=self._leases.journal,
                shard=each.change.shard,
                key=storable_key(each.change.key),
                number=each.change.number,
                payload=each.change.payload,
                is_update=each.change.is_update,
                changed_fields=format_fields(each.change.fields),
                reason=CacheDeadLetter.reason_column(each.reason),
                # A key with NUL is stored escaped, and a retry would write to that other key.
                attempts=ATTEMPTS_MAX if b"\0" in each.change.key else 1,
            )
            for each in rejected
        )

    def _advance_watermarks(
        self, watermark_rows: Mapping[int, CacheWatermark], entries: Iterable[JournalEntry]
    ) -> None:
        from coordination.caches.stores.database import watermarks

        for entry in entries:
            watermark = watermark_rows[entry.shard]
            # After a crash, Redis may count from a lower number. That does not mean entries were
            # lost.
            if entry.written > watermark.written + 1:
                watermark.lost += entry.written - watermark.written - 1
            elif entry.written <= watermark.written:
                self._journal.report_rewind()
            watermark.number, watermark.at_us, watermark.written = (
                entry.number,
                entry.at_us,
                entry.written,
            )
            watermark.token = self._leases.tokens[entry.shard]
        changed = [watermark_rows[shard] for shard in {entry.shard for entry in entries}]
        watermarks.save_rows(self._source_adapter.using, changed)


def _latest_changes(entries: Sequence[JournalEntry]) -> list[JournalEntry]:
    """Return each key's last change, which takes over the work of the changes that it replaces.

    It writes their fields too, and may create the row if one of them could.
    """
    latest: dict[bytes, JournalEntry] = {}
    for entry in entries:
        if entry.is_skipped:
            continue
        if (earlier := latest.get(entry.key)) is None:
            latest[entry.key] = entry
        else:
            latest[entry.key] = entry._replace(
                is_update=earlier.is_update and entry.is_update,
                fields=union(earlier.fields, entry.fields),
            )
    return list(latest.values())


def _log_discarded(keys: Sequence[bytes]) -> None:
    if keys:
        logger.warning(
            "Discarded the write-back changes of %d deleted rows, such as that of %r.",
            len(keys),
            storable_key(keys[0]),
        )


def _is_flushed(entry: JournalEntry, watermark: CacheWatermark) -> bool:
    """Return whether a journal entry has already been written to the database.

    `watermark` is the row that records the last flushed entry of the entry's shard. A flushed entry
    is still in the journal if a flusher died between committing the entry and removing it from
    Redis.
    """
    # Compare the time too: a Redis that lost its last second of writes reuses sequence numbers.
    return entry.number <= watermark.number and entry.at_us <= watermark.at_us


def _decryptable(dead_letter_rows: QuerySet[CacheDeadLetter]) -> list[CacheDeadLetter]:
    """Return the first `ROWS_MIN` dead letters that this process can decrypt."""
    rows = dead_letter_rows.iterator(chunk_size=ROWS_MIN)
    readable = (row for row in rows if decryption_error(_retried_change(row)) is None)
    return list(islice(readable, ROWS_MIN))


def _retried_change(row: CacheDeadLetter) -> RetriedChange:
    payload = None if row.payload is None else bytes(row.payload)
    return RetriedChange(row.key.encode(), payload, row.is_update, parse_fields(row.changed_fields))


def _conflicting_keys(rejected: Iterable[RejectedChange[Any]]) -> list[bytes]:
    """Return the keys that were rejected because another writer changed their rows."""
    return [each.change.key for each in rejected if isinstance(each.error, ConflictError)]


def storable_key(key: bytes) -> str:
    """Return a key as text that PostgreSQL can store."""
    return key.decode(errors="replace").replace("\0", "\\0")


def _is_row_error(error: Exception) -> bool:
    """Return whether one row cannot be written, so that its change is rejected.

    Any other error is treated as a temporary database problem, and the whole batch is retried.
    """
    is_refused = classify(error) in (ErrorKind.BAD_VALUE, ErrorKind.CONSTRAINT)
    return is_refused or isinstance(error, ROW_ERRORS)
