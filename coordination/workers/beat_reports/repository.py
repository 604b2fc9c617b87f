"""Reads and writes the records of beats in the coordinator's database. Raises `DATABASE_ERRORS`."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from coordination import conf
from coordination.base import portable_sql
from coordination.base.portable_sql import PortableSql
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db.introspection import writable_aliases
from coordination.runtime.process_identity import identity
from coordination.workers.beat_reports.core import send_failures
from coordination.workers.beat_reports.core.records import BeatRecord, BeatSchedule
from coordination.workers.beat_reports.core.send_failures import SendFailure

_INSERT: Final = """
{insert} concord_celery_beat
    (id, node, schedule, scheduler, process, started_us, advanced_us, reported_us)
VALUES (%(id)s, %(node)s, %(schedule)s, %(scheduler)s, %(process)s,
    {now} - %(up_us)s, {now} - %(late_us)s, {now}) {unless_present}"""
_RENEW: Final = """
UPDATE concord_celery_beat SET scheduler = %(scheduler)s, process = %(process)s,
    reported_us = {now}, advanced_us = CASE WHEN %(has_ticked)s = 1
        THEN {greatest}(advanced_us, {now} - %(late_us)s) ELSE advanced_us END
WHERE id = %(id)s AND {unflushed}"""
_LINK: Final = "UPDATE concord_celery_beat SET predecessor = %(predecessor)s WHERE id = %(id)s"
_READ: Final = """/* concord health */
SELECT id, schedule, scheduler, process, predecessor, failures,
    started_us, advanced_us, reported_us, {now}
FROM concord_celery_beat WHERE node = %(node)s ORDER BY started_us, id"""
_READ_FAILURES: Final = """
SELECT COALESCE(failures, ''), {now} FROM concord_celery_beat WHERE id = %(id)s"""
_SWAP_FAILURES: Final = """
UPDATE concord_celery_beat SET failures = %(new)s
WHERE id = %(id)s AND COALESCE(failures, '') = %(old)s"""
_DELETE: Final = """
DELETE FROM concord_celery_beat
WHERE node = %(node)s AND id = %(id)s AND advanced_us <= {now} - %(idle_us)s"""


@dataclass(frozen=True, slots=True, kw_only=True)
class BeatReport:
    """What one process says about its scheduler."""

    id: str
    scheduler: str
    up_ms: int
    late_ms: int
    """For how long the scheduler has owed a finished tick."""
    has_ticked: bool
    """Whether any tick has finished. A beat that crashes at each start advances nothing."""


def is_supported() -> bool:
    """Return whether the coordinator's database can have the table. Does no I/O."""
    using = conf.current().transactions.using
    return using in writable_aliases() and portable_sql.is_supported(using)


def insert(report: BeatReport, schedule: BeatSchedule) -> bool:
    """Create a beat's record. Return False if it exists."""
    return bool(_sql().change(_INSERT, schedule=schedule.to_json(), **_params(report)))


def renew(report: BeatReport) -> bool:
    """Update a beat's record. Return False if there is none."""
    return bool(_sql().change(_RENEW, **_params(report)))


def set_predecessor(beat_id: str, *, predecessor: str) -> None:
    """Record that a beat is a new version of another."""
    _sql().change(_LINK, id=beat_id, predecessor=predecessor)


def change_failures(
    beat_id: str, change: Callable[[dict[str, SendFailure]], dict[str, SendFailure]]
) -> None:
    """Replace a beat's failures. `change` runs again if another process has written meanwhile."""
    sql = _sql()
    while rows := sql.rows(_READ_FAILURES, id=beat_id):
        ((old, now_us),) = rows
        now_ms = int(now_us) // 1000
        stored = send_failures.from_json(old, now_ms=now_ms)
        changed = change(stored)
        new = send_failures.to_json(changed, now_ms=now_ms)
        if changed == stored or sql.change(_SWAP_FAILURES, id=beat_id, old=old, new=new):
            return


def delete(beat_id: str, *, idle_ms: int) -> bool:
    """Delete a beat's record, unless it has advanced within `idle_ms`. Return whether it did."""
    return bool(_sql().change(_DELETE, id=beat_id, idle_us=idle_ms * 1000))


def read_beats() -> list[BeatRecord]:
    """Return this node's beats, oldest first. There are none before `migrate`."""
    try:
        rows: list[Any] = _sql().rows(_READ) if is_supported() else []
    except DATABASE_ERRORS as error:
        if classify(error) is ErrorKind.MISSING_SCHEMA:
            return []
        raise
    return [_to_record(row) for row in rows]


def _to_record(row: Any) -> BeatRecord:
    beat_id, schedule, scheduler, process, predecessor, failures, *times = row
    started_us, advanced_us, reported_us, now_us = map(int, times)
    return BeatRecord(
        id=beat_id,
        schedule=BeatSchedule.from_json(schedule),
        scheduler=scheduler,
        process=process,
        predecessor=predecessor,
        started_ago_ms=(now_us - started_us) // 1000,
        advanced_ago_ms=(now_us - advanced_us) // 1000,
        reported_ago_ms=(now_us - reported_us) // 1000,
        failures=send_failures.from_json(failures, now_ms=now_us // 1000),
    )


def _params(report: BeatReport) -> dict[str, Any]:
    return {
        "id": report.id,
        "scheduler": report.scheduler[:255],
        "process": identity(),
        "up_us": report.up_ms * 1000,
        "late_us": report.late_ms * 1000,
        "has_ticked": int(report.has_ticked),
    }


def _sql() -> PortableSql:
    return PortableSql(conf.current().transactions.using)
