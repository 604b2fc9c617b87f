"""Finds the part of a block's ending that no transaction records.

A block that writes to one database is not counted when it commits, so neither are its failures.
"""

from typing import Final

import django.db
from django.db.transaction import TransactionManagementError

from coordination.connections import sqlstates
from coordination.connections.database_errors import is_outage, sqlstate_of
from coordination.exceptions import TransactionAborted
from coordination.runtime import clock
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.ending import BlockEnding
from coordination.transactions.block.levels import Levels
from coordination.transactions.core.endings import Ending, EndingCount, ending_of
from coordination.transactions.core.types import Outcome
from coordination.transactions.endings import error_lines

SLOW_S: Final = 0.5
"""A successful commit reports the time that its record lacks only if that is at least this long."""


def find(
    levels: Levels, ending: BlockEnding, error: BaseException | None, *, deadlock: str
) -> EndingCount | None:
    """Return the count to report, without its name. Call this before the block rolls back.

    `deadlock` describes a deadlock that Concord has broken in the block, even if its code went on.
    """
    if ending.is_committed or ending.is_recorded:
        if not deadlock and ending.unrecorded_s < SLOW_S:
            return None
        return EndingCount(
            name="",
            ending=Ending.DONE,
            count=0,
            last_ms=clock.time_ms(),
            deadlocks=int(bool(deadlock)),
            total_ms=round(ending.unrecorded_s * 1000),
            longest_ms=round(ending.duration_s * 1000),
        )
    line = deadlock or _describe_failure(levels, ending, error)
    if not line:
        return None
    kind = Ending.FAILED
    if isinstance(error, TransactionAborted) and not deadlock:
        kind = ending_of(Outcome.ABORTED, error.reason or "", timed_out=False)
    return EndingCount(
        name="", ending=kind, error=line, last_ms=clock.time_ms(), deadlocks=int(bool(deadlock))
    )


def _describe_failure(levels: Levels, ending: BlockEnding, error: BaseException | None) -> str:
    """Return "" if the block was not shared, or if its own code chose to roll back."""
    if ending.is_shared is not None:  # the commit had begun
        return error_lines.of_exception(error) if ending.is_shared and error is not None else ""
    members = levels.members.values()
    written = {member for member in members if member.has_seen_write}
    if error is None or _follows_another(error):
        return _describe_swallowed(levels, written)
    if is_outage(error):  # which may precede the statement that would show a write
        written.update(member for member in members if member.has_raised(error))
    is_from_database = isinstance(error, django.db.Error) and error.__cause__ is not None
    if len(written) > 1 and (is_from_database or isinstance(error, TransactionAborted)):
        return error_lines.of_exception(error)
    return ""


def _follows_another(error: BaseException) -> bool:
    is_from_server = sqlstate_of(error) == sqlstates.IN_FAILED_TRANSACTION
    return is_from_server or isinstance(error, TransactionManagementError)


def _describe_swallowed(levels: Levels, written: set[BlockDatabase]) -> str:
    failure = levels.cause.find()
    if failure is None or not written - {failure.member}:
        return ""
    line = f"rolled back after a swallowed error in database {failure.member.alias!r}"
    return line if failure.error is None else f"{line}: {error_lines.of_exception(failure.error)}"
