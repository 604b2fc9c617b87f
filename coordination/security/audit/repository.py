"""Appends and reads audit log entries, on connections outside the caller's transaction.

An append reads the end of the log, hashes the entry in this process, and inserts it under the next
number. If another writer took that number first, it starts again. Numbers therefore have no gaps,
no lock is held between two statements, and the key never reaches the database.
"""

import json
import logging
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Final

from django.db import connections

from coordination import conf
from coordination.connections import database_bans, sqlstates
from coordination.connections.database_errors import sqlstate_of
from coordination.connections.postgresql.pool import PostgreSQLPool, Row, Value
from coordination.exceptions import NotSupportedByStore, StoreUnavailable
from coordination.runtime import clock, testmode
from coordination.security.audit import chain
from coordination.security.audit.actions import EntryStatus
from coordination.security.audit.chain import Entry

logger = logging.getLogger("coordination.audit")

DEADLINE_MS: Final = 5_000
"""The default time limit for one append, including its retries, and for reading one page."""
PAGE_ENTRIES: Final = 500
REFUSALS_MAX: Final = 100
"""The most refused requests of one actor that are recorded in 24 hours.

A user needs no permission to be refused, and entries are never deleted.
"""
_REMOTE_ENTRY_POINTS: Final = ("dashboard", "admin", "task")

# Times are cut to milliseconds, because `dumpdata` keeps no more.
_READ_END: Final = """
SELECT (SELECT max(number) FROM concord_audit_entry), h.number, h.seal,
    to_jsonb(date_trunc('milliseconds', coalesce(%s::timestamptz, clock_timestamp()))
        AT TIME ZONE 'UTC') #>> '{}' || 'Z',
    (SELECT min(number) FROM concord_audit_entry WHERE source = %s::text)
FROM (VALUES (1)) AS one(id) LEFT JOIN concord_audit_head h USING (id)
"""
_COUNT_REFUSALS: Final = """
SELECT count(*) FROM concord_audit_entry
WHERE at > now() - interval '24 hours' AND actor = %s AND status = 'refused' AND intent_id IS NULL
"""
_COLUMNS: Final = ", ".join((*chain.HASHED_COLUMNS, "digest"))
_INSERT: Final = f"""
WITH entry AS (
    INSERT INTO concord_audit_entry ({_COLUMNS})
    SELECT {_COLUMNS} FROM jsonb_populate_record(NULL::concord_audit_entry, %s::jsonb)
    ON CONFLICT (number) DO NOTHING RETURNING number
)
INSERT INTO concord_audit_head (id, number, seal) SELECT 1, number, %s::text FROM entry
ON CONFLICT (id) DO UPDATE SET number = excluded.number, seal = excluded.seal RETURNING number
"""  # noqa: S608
_READ_PAGE: Final = f"""
SELECT to_jsonb(e) || jsonb_build_object('at', to_jsonb(at AT TIME ZONE 'UTC') #>> '{{}}' || 'Z')
FROM concord_audit_entry e WHERE number BETWEEN %s::bigint AND %s::bigint
ORDER BY number LIMIT {PAGE_ENTRIES}
"""  # noqa: S608


class NoAuditLog(NotSupportedByStore):
    """This project has no audit log; nothing was recorded."""


class TooManyRefusals(NoAuditLog):
    """The actor has reached `REFUSALS_MAX`; nothing was recorded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEnd:
    """The number of the audit log's last entry, and the contents of the `AuditHead` row.

    `last_number` is 0 if the log is empty, and `head_number` is 0 if that row is missing.
    """

    last_number: int
    head_number: int
    seal: str


def append(fields: Entry) -> int:
    """Append an entry to the audit log, and return its number once it is durable.

    `fields` has every column except `number`, `key_id`, `previous` and `digest`, which are computed
    here. If its `at` is None, the database's clock is used. An imported entry is not appended again
    if its `source`, the row that it was copied from, is already in the log.

    Raises NoAuditLog, StoreUnavailable or OutcomeUnknown.
    """
    deadline_ms = _deadline_ms()
    until = clock.monotonic() + deadline_ms / 1000
    key_id, key = next(iter(chain.keys().items()), ("", b""))
    if not key:
        raise NoAuditLog("The audit log needs SECRET_KEY or COORDINATION['AUDIT_KEYS'].")
    while clock.monotonic() < until:
        (row,) = _run(_READ_END, fields["at"], fields["source"] or None, until=until)
        if row[4] is not None:
            return int(row[4])
        end = _log_end(row)
        number = max(end.last_number, end.head_number) + 1
        # The seal is not checked: a forged one breaks this entry's link, which `verify` reports.
        entry = {**_limit_refusals(fields, until), "number": number, "at": row[3], "key_id": key_id}
        entry["previous"] = chain.link(end.seal)
        entry["digest"] = chain.digest(key, entry)
        if _run(_INSERT, json.dumps(entry), chain.seal(key, entry), until=until):
            logger.info("Audit log head %s (%s)", chain.anchor(entry), summary(entry))
            return number
    raise StoreUnavailable(f"Other writers kept the audit log busy for {deadline_ms:,} ms.")


def _limit_refusals(entry: Entry, until: float) -> Entry:
    """Return the entry, with a note if it is the actor's last refusal. Raises TooManyRefusals.

    The limit is exact: if another writer appends after the count, this append starts again.
    """
    is_refusal = entry["status"] == EntryStatus.REFUSED and entry["intent_id"] is None
    if not is_refusal or entry["entry_point"] not in _REMOTE_ENTRY_POINTS:
        return entry
    ((refusals,),) = _run(_COUNT_REFUSALS, entry["actor"], until=until)
    left = REFUSALS_MAX - refusals
    note = (
        f"This actor was refused {REFUSALS_MAX} times in 24 hours; more refusals are only logged."
    )
    if left <= 0:
        raise TooManyRefusals(note)
    return entry if left > 1 else {**entry, "error": f"{entry['error']} {note}"}


def summary(entry: Entry) -> str:
    """Describe an entry in one line, for Python's logging."""
    return "{status}: {action} {name!r} by {actor!r} from {entry_point} {address!r}".format(**entry)


def read_end() -> LogEnd:
    """Return the last entry's number and the contents of the `AuditHead` row.

    Raises the same errors as `append`.
    """
    return _log_end(_run(_READ_END, None, None)[0])


def entries(*, up_to: int) -> Iterator[Entry]:
    """Yield the entries up to this number, in order. Raises the same errors as `append`."""
    first = -(2**63)
    while first <= up_to and (page := _run(_READ_PAGE, first, up_to)):
        for (text,) in page:
            entry = json.loads(text)
            first = entry["number"] + 1
            yield entry


def _deadline_ms() -> int:
    """Return the timeout for reading or writing the audit log.

    It is the shortest DEADLINE of the stores in the same database, because callers expect an action
    on such a store to respect that limit. If none sets a DEADLINE, it is `DEADLINE_MS`.
    """
    settings = conf.current()
    stores = (
        each for each in settings.stores.values() if each.using == settings.transactions.using
    )
    deadlines = [store.options.get("deadline_ms") for store in stores]
    return min((each for each in deadlines if isinstance(each, int)), default=DEADLINE_MS)


def _log_end(row: Row) -> LogEnd:
    return LogEnd(last_number=row[0] or 0, head_number=row[1] or 0, seal=row[2] or "")


def _run(sql: str, *params: Value, until: float | None = None) -> list[Row]:
    using = conf.current().transactions.using
    if using not in connections or connections[using].vendor != "postgresql":
        raise NoAuditLog(
            "The audit log needs COORDINATION['TRANSACTIONS']['USING'] to name a PostgreSQL "
            f"database, but it is {using!r}."
        )
    name = str(connections.settings[using]["NAME"])
    is_development = testmode.active() and name == testmode.development_names.get(using)
    if is_development or database_bans.is_banned(using):
        raise NoAuditLog(
            f"The audit log is not available, because this test has no test database for {using!r}."
        )
    left_ms = _deadline_ms() if until is None else max(1, int((until - clock.monotonic()) * 1000))
    try:
        return _pool(using).rows(sql, params, deadline_ms=left_ms)
    except StoreUnavailable as error:
        if sqlstate_of(error) == sqlstates.UNDEFINED_TABLE:
            raise NoAuditLog(
                f"The audit log's tables do not exist. Run manage.py migrate --database={using}."
            ) from error
        raise


@cache
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store="audit log")
