"""Writes and prunes the inbox's records.

A record is inserted before the handler runs, in its transaction. The unique key therefore admits
one attempt at a time, and none after a commit. Until the message's ack is confirmed, the message
may come back at any time, so the record is kept for `UNACKED_DAYS`. The ack shortens that to
`OP_ID_TTL`, for which the stores themselves recognize a repeated publish.
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from enum import StrEnum, auto
from hashlib import blake2b
from typing import Final
from uuid import UUID

from django.db import IntegrityError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Q
from django.db.models.functions import Now

from coordination import conf
from coordination.connections.django_db import atomic_blocks, database
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.exceptions import CoordinationError
from coordination.queues.inbox.tables import InboxRecord

logger = logging.getLogger(__name__)

UNACKED_DAYS: Final = 400
"""Longer than the longest delay of a retry."""
BATCH_SIZE: Final = 1_000

_CLAIM: Final = f"SELECT concord_inbox_claim(%s, %s, %s, %s, {UNACKED_DAYS})"
_CLAIM_IF_NEW: Final = f"""
INSERT INTO concord_inbox (key, published_us, forget_at)
SELECT %s::uuid, %s::bigint, now() + interval '{UNACKED_DAYS} days'
WHERE pg_try_advisory_xact_lock(%s::bigint) ON CONFLICT DO NOTHING RETURNING true"""
_MARK_ATTEMPT: Final = "SELECT pg_try_advisory_xact_lock_shared(%s)"
# Sessions belong to the login role, which a role that was assumed may neither see nor end.
_END_ATTEMPT: Final = """
SELECT CASE WHEN set_config('role', 'none', true) IS NULL THEN false
    WHEN (SELECT xact_start FROM pg_stat_get_activity(l.pid))
        < clock_timestamp() - %(age_ms)s::bigint * interval '1 ms'
    THEN pg_terminate_backend(l.pid) ELSE false END
FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
WHERE locktype = 'advisory' AND granted AND objsubid = 1
    AND classid::bigint = %(lock)s::bigint >> 32
    AND objid::bigint = %(lock)s::bigint & 4294967295"""
_SHORTEN: Final = """
UPDATE concord_inbox SET forget_at = now() + %s::bigint * interval '1 ms'
WHERE key = ANY(%s::uuid[])"""


class Claim(StrEnum):
    """The result of inserting a message's record."""

    NEW = auto()
    DONE = auto()
    """The message has already taken effect."""
    BUSY = auto()
    """Another attempt has its transaction open."""
    AMBIGUOUS = auto()
    """This message has taken effect under Concord 0.7, or another one with its id has."""


def key_of(queue: str, message: str) -> UUID:
    """Return the key of a message's record."""
    digest = blake2b(f"{queue}\n{message}".encode(), digest_size=16).digest()
    return UUID(bytes=digest, version=4)  # MariaDB's UUID type rejects some other bit patterns


def claim(
    key: UUID, *, published_us: int, replaces_us: int, using: str, is_session_brief: bool = False
) -> Claim:
    """Insert a record in the open transaction.

    A record of a message that was published at `replaces_us` or earlier is of another message with
    the same id, and is replaced. With `is_session_brief`, a plain INSERT is tried first, because
    loading PL/pgSQL costs a new session more than the function saves.
    """
    if database.is_postgresql(using):
        new = (key.hex, published_us, _lock_id(key))
        if is_session_brief and database.value(using, _CLAIM_IF_NEW, new):
            return Claim.NEW
        params = (key.hex, _lock_id(key), published_us, replaces_us)
        return Claim(database.value(using, _CLAIM, params))
    records = InboxRecord.objects.using(using)
    fields = {"published_us": published_us, "forget_at": Now() + timedelta(days=UNACKED_DAYS)}
    try:
        with transaction.atomic(using=using):
            records.create(key=key, **fields)
    except IntegrityError:
        is_obsolete = Q(forget_at__lt=Now()) | Q(published_us__lte=replaces_us)
        if not records.filter(is_obsolete, key=key).update(**fields, result=None):
            return Claim.DONE
    return Claim.NEW


def exists(key: UUID, *, using: str) -> bool:
    """Return whether a record with this key counts."""
    return InboxRecord.objects.using(using).filter(key=key, forget_at__gte=Now()).exists()


def mark_attempt(key: UUID, connection: BaseDatabaseWrapper) -> None:
    """Let `end_attempt` find an attempt's transaction in another database than the inbox's."""
    if connection.vendor == "postgresql":
        atomic_blocks.run_unobserved(connection, _MARK_ATTEMPT, _lock_id(key))


def end_attempt(key: UUID, *, older_than_ms: int, using: str) -> bool:
    """End the sessions in which an attempt has had its transaction open for that long.

    Return whether any attempt had its transaction open. Only PostgreSQL can tell.
    """
    ended = _end_sessions(key, older_than_ms, using)
    listed = conf.current().atomic_databases
    others = [alias for alias in listed if alias != using] if using in listed else []
    for other in others:
        try:
            # A database that joined later has a younger transaction.
            _end_sessions(key, 0 if any(ended) else older_than_ms, other)
        except CoordinationError as error:
            logger.warning("Could not end an attempt's transaction in %r: %s", other, error)
    return bool(ended)


def _end_sessions(key: UUID, older_than_ms: int, using: str) -> list[bool]:
    """Return, for each of the attempt's transactions in one database, whether it was ended."""
    if not database.is_postgresql(using):
        return []
    params = {"lock": _lock_id(key), "age_ms": older_than_ms}
    return [row[0] for row in _pool(using).rows(_END_ATTEMPT, params, deadline_ms=DEADLINE_MS)]


def shorten(keys: Sequence[UUID], *, using: str, extra_ms: int = 0) -> None:
    """Let the records of up to `BATCH_SIZE` acked messages expire after `OP_ID_TTL` + `extra_ms`.

    Any thread may call this. It leaves none of Django's connections open that was closed.
    """
    if database.is_postgresql(using):
        array = f"{{{','.join(key.hex for key in keys)}}}"
        params = (conf.current().op_id_ttl_ms + extra_ms, array)
        _pool(using).rows(_SHORTEN, params, deadline_ms=DEADLINE_MS)
        return
    with brief_session(using):
        shorten_in_session(keys, using=using, extra_ms=extra_ms)


def shorten_in_session(keys: Sequence[UUID], *, using: str, extra_ms: int = 0) -> None:
    """Like `shorten`, on the caller's Django connection and in its transaction."""
    ttl = timedelta(milliseconds=conf.current().op_id_ttl_ms + extra_ms)
    InboxRecord.objects.using(using).filter(key__in=keys).update(forget_at=Now() + ttl)


@contextmanager
def brief_session(using: str) -> Iterator[None]:
    """Give the block's queries a deadline, and close Django's connection if the block opens it."""
    connection = connections[using]
    was_closed = connection.connection is None
    try:
        with statement_deadline(using):
            yield
    finally:
        if was_closed and not connection.in_atomic_block:
            connection.close()


def prune(using: str) -> int:
    """Delete up to `BATCH_SIZE` expired records, and return their number."""
    expired = InboxRecord.objects.using(using).filter(forget_at__lt=Now())
    oldest = expired.order_by("forget_at").values_list("pk", flat=True)
    if not connections[using].features.has_select_for_update_skip_locked:
        # SQLite fails a transaction that reads first and then finds another writer.
        keys = list(oldest[:BATCH_SIZE])
        return expired.filter(pk__in=keys).delete()[0]
    with read_committed(using):
        keys = list(oldest.select_for_update(skip_locked=True)[:BATCH_SIZE])
        return expired.filter(pk__in=keys).delete()[0]


def _lock_id(key: UUID) -> int:
    return key.int >> 65


@conf.cached
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store=using)
