"""Counts transactions by name and ending. No I/O."""

from collections.abc import Iterable
from datetime import timedelta

from coordination.kernel.events import StoreEvent
from coordination.transactions.core import endings
from coordination.transactions.core.endings import Ending, EndingCount
from coordination.transactions.core.types import Outcome, Vote
from coordination.transactions.endings import error_lines
from coordination.transactions.observe.projection import ProjectedTransaction


def count(events: Iterable[tuple[StoreEvent, ProjectedTransaction]]) -> list[EndingCount]:
    """Count the endings. Each event comes with its transaction's record after that event."""
    return endings.merge(
        _of_ending(event, record) for event, record in events if event.kind == _counted_at(record)
    )


def _counted_at(record: ProjectedTransaction) -> str:
    """Return the kind of event that counts. A commit lasts until all its branches have finished."""
    return "transaction.ended" if record.outcome == Outcome.COMMITTED else "transaction.decided"


def _of_ending(event: StoreEvent, record: ProjectedTransaction) -> EndingCount:
    no_votes = (branch.reason for branch in record.branches if branch.vote == Vote.NO)
    reason = endings.with_vote(record.reason, no_votes)
    timed_out = record.deadline_at is not None and event.at >= record.deadline_at
    ending = endings.ending_of(record.outcome or "", reason, timed_out=timed_out)
    duration = event.at - (record.begun_at or event.at)
    duration_ms = max(0, duration // timedelta(milliseconds=1))
    return EndingCount(
        name=record.name,
        ending=ending,
        error="" if ending is Ending.DONE else error_lines.of_reason(reason),
        last_ms=int(event.at.timestamp() * 1000),
        last_gid=record.gid,
        total_ms=duration_ms,
        longest_ms=duration_ms,
    )
