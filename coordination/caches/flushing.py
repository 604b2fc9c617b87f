"""Bring the journal of a write-back cache into the database: each change once, in order by key.

A batch is one transaction: the rows, what the source refused, and how far each shard has come. So
after a crash the next one knows what is there already; and of two who hold a shard, the one whose
lease has passed finds the other's token, and writes nothing.

    hold shards ─▶ read entries ─▶ last one of each key ─▶ [ tokens │ rows │ refusals │ watermarks ]
         ▲                                                               │ commit
         └────────────────────────── forget the entries ◀────────────────┘
"""

import uuid
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import DataError, IntegrityError, connections, transaction

from coordination import clock, failpoints
from coordination.caches.behind import Behind, Change
from coordination.caches.stores.journal import Entry, Held, Journal
from coordination.caches.stores.redis import SHARDS
from coordination.connections.database import in_transaction
from coordination.connections.deadlines import reaching, writing
from coordination.exceptions import ConflictError
from coordination.identity import identity
from coordination.kernel.texts import storable

if TYPE_CHECKING:
    from coordination.caches.tables import CacheWatermark

LEASE_MS = 10_000
"""How long a flusher that is not heard of keeps its shards."""
RENEW_S = LEASE_MS / 3000
ROWS_MIN, ROWS_MAX = 50, 2_000
BATCH_S, BATCH_BYTES = 1.0, 16 * 1024 * 1024
"""What a batch may take before the next one is made smaller."""
ROW_FAULTS = (
    *(ConflictError, DataError, IntegrityError, ValidationError, ObjectDoesNotExist),
    *(ValueError, TypeError, LookupError, ArithmeticError, AttributeError),
)
"""What is wrong with a row. Everything else is the database's own trouble, and will pass."""


ATTEMPTS_MAX = 10
"""How often a change is offered to a source that refuses it."""
C = TypeVar("C", bound=Change)
_LIMITS = """
SELECT set_config('application_name', 'concord flush', true), set_config('lock_timeout', %s, true),
    set_config('statement_timeout', %s, true)
"""
# PostgreSQL 15.18 was seen not to do so itself, at the end of idle_in_transaction_session_timeout.
_END_STOPPED = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE datname = current_database() AND application_name = 'concord flush'
    AND state = 'idle in transaction'
    AND state_change < clock_timestamp() - %s * interval '1 millisecond'
"""
_DEAD = "SELECT d.key FROM concord_cache_dead_letter d WHERE journal = %s AND shard IN ({shards})"


class Fenced(Exception):
    """Another flusher has a shard by now; nothing of the batch stands."""


class Again(NamedTuple):
    """A change that was refused before."""

    key: bytes
    payload: bytes | None


class Refused(NamedTuple, Generic[C]):
    """A change that the source does not take."""

    change: C
    fault: Exception

    @property
    def reason(self) -> str:
        """What the database is to keep of it."""
        return storable(f"{type(self.fault).__name__}: {self.fault}")


class Flusher:
    """One who brings the journal of a cache into the database; any number may, side by side."""

    def __init__(self, journal: Journal, behind: Behind, *, guest: bool = False) -> None:
        """Nothing is held yet. A `guest` takes only shards that no other flusher has."""
        self._journal = journal
        self._behind = behind
        self._guest = guest
        self._owner = f"{identity()}:{uuid.uuid4().hex[:8]}"
        self._held = Held("", {})
        self._renew_at = 0.0
        self._rows = ROWS_MIN
        self._next = 0
        self._failed = False
        self.patience_ms = LEASE_MS
        """How long the database may take for one statement."""

    def step(self, shards: Collection[int] = range(SHARDS)) -> int:
        """Bring one batch into the database; returns how many entries it was.

        Raises what the database raises, and those of the store; then nothing is lost, and the next
        step does it again.
        """
        now = clock.monotonic()
        if now >= self._renew_at or not self._held.tokens:
            self._held = self._journal.hold(
                self._owner, lease_ms=LEASE_MS, shards=shards, guest=self._guest
            )
            self._renew_at = now + RENEW_S
        if not self._held.tokens:
            return 0
        entries = self._journal.take(self._turn(), most=self._rows, deadline_ms=LEASE_MS)
        if not entries:
            return 0
        failpoints.hit("cache-flush.read")
        try:
            if self._failed:
                self._end_stopped()
            refused = self._write(entries)
        except Fenced:
            self._renew_at = 0.0
            return 0
        except Exception:
            self._rows = max(1, self._rows // 2)
            self._failed = True
            raise
        failpoints.hit("cache-flush.commit.after")
        if not self._journal.acknowledge(self._held, entries):
            self._renew_at = 0.0
        self._forget(_overtaken(refused))
        self._adapt(entries, clock.monotonic() - now)
        return len(entries)

    def retry(self) -> None:
        """Offer what the source refused to it again: a row may have come that was missing."""
        from coordination.caches.tables import CacheDeadLetter

        if not self._held.tokens:
            return
        letters = CacheDeadLetter.objects.using(self._behind.using).filter(
            journal=self._held.journal, shard__in=self._held.tokens, attempts__lt=ATTEMPTS_MAX
        )
        if not letters.exists():
            return
        with _transaction(self._behind.using):
            try:
                self._fence(self._held.tokens)
            except Fenced:
                return
            # As they are now that nobody else can end them.
            tried = {letter.key.encode(): letter for letter in letters.all()[:ROWS_MIN]}
            changes = [
                Again(key, None if letter.payload is None else bytes(letter.payload))
                for key, letter in tried.items()
            ]
            faults = self._apply(changes, careful=True)
            refused = {fault.change.key for fault in faults}
            for key, letter in tried.items():
                if key in refused:
                    letter.attempts += 1
                    letter.save(using=letters.db, update_fields=["attempts"])
                else:
                    letter.delete(using=letters.db)
        given_up = [key for key in refused if tried[key].attempts >= ATTEMPTS_MAX]
        # Who met the conflict may have died before he said so.
        self._forget([*_overtaken(faults), *given_up])

    def leave(self) -> None:
        """Give the shards to others at once."""
        if not self._held.tokens:
            return
        self._journal.hold(self._owner, lease_ms=0, shards=range(SHARDS), guest=self._guest)
        self._held, self._renew_at = Held("", {}), 0.0

    def _turn(self) -> list[int]:
        """Whose entries are next: if a batch is to be smaller than there are shards, a few."""
        shards = sorted(self._held.tokens)
        first = self._next % len(shards)
        self._next = first + self._rows
        return [*shards[first:], *shards[:first]][: self._rows]

    def _adapt(self, entries: Sequence[Entry], seconds: float) -> None:
        size = sum(len(entry.payload or b"") for entry in entries)
        if seconds > BATCH_S or size > BATCH_BYTES:
            self._rows = max(1, self._rows // 2)
        elif len(entries) >= self._rows // 2:
            self._rows = min(ROWS_MAX, self._rows * 2)

    def _forget(self, keys: Sequence[bytes]) -> None:
        """Let the next read find what the source has, instead of what it refused."""
        if keys and self._behind.loads:
            self._journal.forget(keys)

    def _write(self, entries: Sequence[Entry]) -> "list[Refused[Entry]]":
        try:
            return self._commit(entries, careful=False)
        except ROW_FAULTS:
            # Which row it was is found with a savepoint around each part, which costs more.
            return self._commit(entries, careful=True)

    def _commit(self, entries: Sequence[Entry], *, careful: bool) -> "list[Refused[Entry]]":
        """One transaction; what the source refuses. Raises Fenced where a shard is another's."""
        with _transaction(self._behind.using):
            marks = self._fence({entry.shard for entry in entries})
            new = [entry for entry in entries if not _is_known(entry, marks[entry.shard])]
            refused: list[Refused[Entry]] = []
            if new:
                last = {entry.key: entry for entry in new}
                refused = self._apply(list(last.values()), careful=careful)
                self._note(last, refused)
                self._mark(marks, new)
            failpoints.hit("cache-flush.commit.before")
        return refused

    def _end_stopped(self) -> None:
        """End the sessions of flushers that were stopped amid a transaction: they hold its rows."""
        connection = connections[self._behind.using]
        if connection.vendor == "postgresql":
            with reaching(connection.alias), connection.cursor() as cursor:
                cursor.execute(_END_STOPPED, [LEASE_MS])
        self._failed = False

    def _fence(self, shards: Collection[int]) -> "dict[int, CacheWatermark]":
        """How far each shard is, locked until the commit."""
        from coordination.caches import watermarks

        using, journal = self._behind.using, self._held.journal
        if connections[using].vendor == "postgresql":
            with connections[using].cursor() as cursor:
                locks_ms = min(self.patience_ms, LEASE_MS // 2)
                cursor.execute(_LIMITS, [str(locks_ms), str(self.patience_ms)])
        found = watermarks.locked(using, journal, shards)
        for shard, mark in found.items():
            if mark.token > self._held.tokens[shard]:
                raise Fenced
        return found

    def _apply(self, changes: Sequence[C], *, careful: bool) -> "list[Refused[C]]":
        """Write changes of different keys; returns those that the source refuses by themselves."""
        if not careful:
            self._behind.write(changes)
            return []
        using = self._behind.using
        try:
            with transaction.atomic(using=using):
                self._behind.write(changes)
                # Django's foreign keys are looked at only when the transaction ends.
                connections[using].check_constraints()
        except ROW_FAULTS as fault:
            if len(changes) == 1:
                return [Refused(changes[0], fault)]
            middle = len(changes) // 2
            return [
                *self._apply(changes[:middle], careful=True),
                *self._apply(changes[middle:], careful=True),
            ]
        return []

    def _note(self, last: Mapping[bytes, Entry], refused: "Iterable[Refused[Entry]]") -> None:
        """Keep what was refused; what is newer than a dead letter of its key ends it."""
        from coordination.caches.tables import CacheDeadLetter

        journal = self._held.journal
        letters = CacheDeadLetter.objects.using(self._behind.using).filter(journal=journal)
        with connections[self._behind.using].cursor() as cursor:
            cursor.execute(_DEAD.format(shards=", ".join(map(str, self._held.tokens))), [journal])
            dead = {key for (key,) in cursor.fetchall()}
        if dead and (ended := dead & {_text(key) for key in last}):
            letters.filter(key__in=ended).delete()
        letters.bulk_create(
            CacheDeadLetter(
                journal=journal,
                shard=each.change.shard,
                key=_text(each.change.key),
                number=each.change.number,
                payload=each.change.payload,
                reason=each.reason,
                # A key with NUL is stored escaped, and a retry would write to that other key.
                attempts=ATTEMPTS_MAX if b"\0" in each.change.key else 1,
            )
            for each in refused
        )

    def _mark(self, marks: "Mapping[int, CacheWatermark]", entries: Iterable[Entry]) -> None:
        from coordination.caches import watermarks

        for entry in entries:
            mark = marks[entry.shard]
            # After a crash Redis may count from an earlier number; then nothing is skipped.
            if entry.written > mark.written + 1:
                mark.lost += entry.written - mark.written - 1
            mark.number, mark.at_us, mark.written = entry.number, entry.at_us, entry.written
            mark.token = self._held.tokens[entry.shard]
        changed = [marks[shard] for shard in {entry.shard for entry in entries}]
        watermarks.move(self._behind.using, changed)


@contextmanager
def _transaction(using: str) -> Iterator[None]:
    """Run a batch at READ COMMITTED: at a stricter level, other writers of its rows abort it."""
    begins = connections[using].vendor == "postgresql" and not in_transaction(using)
    with writing(using):
        if begins:
            with connections[using].cursor() as cursor:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        yield


def _is_known(entry: Entry, mark: "CacheWatermark") -> bool:
    """Whether the database has it: it was committed, and then the flusher died."""
    # A Redis that lost its last second gives those numbers again, to later changes.
    return entry.number <= mark.number and entry.at_us <= mark.at_us


def _overtaken(refused: "Iterable[Refused[Any]]") -> list[bytes]:
    """The keys whose rows others have changed."""
    return [each.change.key for each in refused if isinstance(each.fault, ConflictError)]


def _text(key: bytes) -> str:
    """A key as PostgreSQL takes it."""
    return key.decode(errors="replace").replace("\0", "\\0")
