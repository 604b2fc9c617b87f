"""Logs each failure of the project's code, and saves its traceback for the dashboard and the admin.

Tracebacks have their own capped table in the coordinator's database, so they take no space in a
queue's store or in events. No decision depends on them: in an outage, only the log has them.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from traceback import walk_tb
from typing import TYPE_CHECKING, Final

from django.db import connections

from coordination import conf
from coordination.kernel.text_sanitizer import storable
from coordination.runtime import clock, deadlines, testmode
from coordination.runtime.process_identity import identity
from coordination.security import encryption
from coordination.security.quoted_secrets import attached_to
from coordination.security.tracebacks import error_text, redact_traceback, traceback_text

if TYPE_CHECKING:
    from coordination.security.tables import Failure

logger = logging.getLogger(__name__)

ATTEMPTS_MAX = 10
"""How many failures are kept for one message, branch or other part of an object."""
PERSISTENT_ATTEMPT: Final = 5
"""The one attempt whose failure counts as final for a step that is retried without a limit."""
ROWS_MAX, DEAD_LETTER_ROWS_MAX = 50_000, 200_000
"""Dead letters have their own limit, so that a storm of retries does not displace theirs."""
DEAD_LETTER_DAYS: Final = 30
PRUNE_EVERY = 500
SHOWN_MAX: Final = 20
DEADLINE_MS: Final = 1_000
TRACEBACK_EVERY_S: Final = 60.0
LOGGED_TRACEBACKS_MAX: Final = 1_000
PAUSE_FACTOR: Final = 10
"""After a failed write, none is tried for this many times as long as that write took."""

_INSERT: Final = """
WITH new AS (
    SELECT * FROM jsonb_populate_recordset(NULL::concord_failure, %s::jsonb) n
    WHERE n.worker = %s OR NOT EXISTS (SELECT FROM concord_failure f
        WHERE (f.name, f.part, f.step, f.attempt, f.worker)
            = (n.name, n.part, n.step, n.attempt, n.worker))
), superseded AS (
    DELETE FROM concord_failure WHERE id = ANY(ARRAY(
        SELECT old.id FROM new n, LATERAL (
            SELECT id FROM concord_failure f
            WHERE (f.object, f.name, f.part) = (n.object, n.name, n.part)
            ORDER BY id DESC OFFSET %s::int - 1 FOR UPDATE SKIP LOCKED) old))
)
INSERT INTO concord_failure (object, name, part, step, attempt, dead_letter, worker, at, detail)
SELECT object, name, part, step, attempt, dead_letter, worker, clock_timestamp(), detail FROM new
RETURNING id, set_config('synchronous_commit', 'off', true)"""
"""Skips another worker's failure that is saved already, as when two services share a database."""
_PRUNE: Final = """
DELETE FROM concord_failure WHERE id = ANY(ARRAY(
    SELECT id FROM concord_failure WHERE dead_letter = %(dead)s::boolean AND at <= greatest(
        now() - %(days)s::float8 * interval '1 day',
        (SELECT at FROM concord_failure WHERE dead_letter = %(dead)s::boolean
            ORDER BY at DESC OFFSET %(rows)s::int LIMIT 1))
    ORDER BY at LIMIT 2000 FOR UPDATE SKIP LOCKED))
RETURNING 1"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureSite:
    """Where the project's code failed."""

    object: str
    """The kind of object whose page shows the failure: message, transaction, lock or cache."""
    name: str
    part: str = ""
    """The part of the object, such as the number of a branch."""
    step: str
    """The code that ran, such as "hotel.book compensate"."""
    attempt: int = 1
    dead_letter: bool = False
    """Whether the failure leaves a dead letter, which may wait long for an operator."""


def capture(
    error: BaseException, *sites: FailureSite, log: logging.Logger, is_final: bool = False
) -> None:
    """Log `error` once, and save its traceback for each of `sites`, if there are any.

    A failure `is_final` if no caller receives it and no retry is expected to help. Only such a
    failure is logged as an error, which is the level that error trackers report.
    A message's other failures take one line, if their traceback was logged in the last minute.
    """
    if not sites:
        return
    first = sites[0]
    worker = identity()
    text = "%s failed for %s %s, attempt %d, worker %s"
    values = (first.step, first.object, first.name, first.attempt, worker)
    if is_final or first.object != "message" or _is_traceback_due(error, first.step):
        level = logging.ERROR if is_final else logging.WARNING
        log.log(level, text, *values, exc_info=encryption.for_logging(error))
    else:
        text += ": %s, as logged before"
        log.warning(text, *values, type(error).__name__)
    traceback = attached_to(error).mask_for_storage(traceback_text(error), redact_traceback)
    save(sites, error=error_text(error), traceback=traceback, worker=worker)


def _is_traceback_due(error: BaseException, step: str) -> bool:
    lines = tuple((frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__))
    key = hash((step, type(error), lines))
    due_at = _tracebacks_due_at()
    now = clock.monotonic()
    if now < due_at.get(key, now):
        return False
    if len(due_at) >= LOGGED_TRACEBACKS_MAX:
        due_at.clear()
    due_at[key] = now + TRACEBACK_EVERY_S
    return True


@conf.cached
def _tracebacks_due_at() -> dict[int, float]:
    return {}


def save(sites: Sequence[FailureSite], *, error: str, traceback: str, worker: str) -> None:
    """Save a failure outside any transaction of the caller. Never raises."""
    try:
        if _has_table():
            detail = {"error": storable(error), "traceback": storable(traceback)}
            rows = json.dumps([_row(site, detail, worker) for site in sites])
            deadlines.run_cleanup(lambda: _writer().insert(rows))
    except Exception as problem:  # noqa: BLE001 - the caller has yet to nack, vote or release
        logger.warning("Could not save a traceback, so only the log has it: %s", problem)


def recent(object_type: str, name: str, part: str | None = None) -> list[Failure]:
    """Return the latest failures of an object, or of one of its parts, newest first."""
    from coordination.security.tables import Failure

    if not _has_table():
        return []
    rows = Failure.objects.using(conf.current().transactions.using)
    rows = rows.filter(object=object_type, name=storable(name)).order_by("-id")
    return list((rows if part is None else rows.filter(part=storable(part)))[:SHOWN_MAX])


def prune() -> int:
    """Delete one batch of the failures that are too old or too many, and return how many."""
    days, pool = conf.current().history_days, _writer().pool
    limits = [
        {"dead": False, "days": days, "rows": ROWS_MAX},
        {"dead": True, "days": max(days, DEAD_LETTER_DAYS), "rows": DEAD_LETTER_ROWS_MAX},
    ]
    return sum(len(pool.rows(_PRUNE, each, deadline_ms=5 * DEADLINE_MS)) for each in limits)


def _row(site: FailureSite, detail: dict[str, str], worker: str) -> dict[str, object]:
    from coordination.security.tables import Failure

    fields = {**asdict(site), "part": site.part[:250], "step": site.step[:300], "worker": worker}
    row = {key: storable(each) if isinstance(each, str) else each for key, each in fields.items()}
    context = Failure.context(site.object, row["name"])
    return {**row, "detail": encryption.encrypt_json(detail, context)}


def _has_table() -> bool:
    using = conf.current().transactions.using
    connection = connections[using]
    # A test that needs no database still has the settings of the development database.
    is_development = connection.settings_dict["NAME"] == testmode.development_names.get(using)
    return connection.vendor == "postgresql" and not (is_development and testmode.active())


class _Writer:
    """Inserts failures, and limits the time that a silent database costs the failing workers."""

    def __init__(self) -> None:
        from coordination.connections.postgresql.pool import PostgreSQLPool

        self.pool = PostgreSQLPool(conf.current().transactions.using, store="tracebacks")
        self._paused_until = 0.0

    def insert(self, rows: str) -> None:
        if (started := clock.monotonic()) < self._paused_until:
            return
        try:
            ids = self.pool.rows(_INSERT, (rows, identity(), ATTEMPTS_MAX), deadline_ms=DEADLINE_MS)
        except Exception:
            lost_s = min(clock.monotonic() - started, DEADLINE_MS / 1000)
            self._paused_until = started + lost_s * PAUSE_FACTOR
            raise
        # The limits must also hold in a project that runs no observer.
        if any(number % PRUNE_EVERY == 0 for number, _ in ids):
            prune()


@conf.cached
def _writer() -> _Writer:
    return _Writer()
