"""Check that `concord observe` is running, and report queue backlogs and dead letters."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from django.core.checks import CheckMessage, Warning  # noqa: A004

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, Statement, StatementError
from coordination.doctor import Probe, ProbeFinding, processes
from coordination.supervisor.roles import Role

NAME = processes.NAMES[Role.OBSERVE]
INACTIVE_AFTER_S = 30
"""Seconds without an audit after which the observer counts as stopped. A running observer records
an audit every few seconds, even when no transaction has finished.
"""
ACTIVE_WITHIN_S = 10
"""`concord observe` counts as running if it recorded an audit within this many seconds.

This applies only when heartbeats cannot show whether that process is running.
"""
BACKLOG_AFTER_S = 60
REPORTED_MAX = 5
LAST_AUDIT = """
SELECT extract(epoch FROM clock_timestamp() - max(checked_at))::float8 FROM concord_verdict"""
# Skip dead-letter queues. They have no consumer, and their source queue reports their messages.
PROBLEM_QUEUES = """
SELECT q.store, q.name, q.ready, extract(epoch FROM q.sampled_at - q.oldest_at)::float8,
    q.consuming_paused, q.dead, q.dead_letter
FROM concord_queue_record q
WHERE (q.dead > 0 OR q.ready > 0 AND q.sampled_at - q.oldest_at > %s * interval '1 second')
    AND NOT EXISTS (SELECT FROM concord_queue_record o
        WHERE o.store = q.store AND o.dead_letter = q.name)
ORDER BY q.oldest_at LIMIT %s"""


def probe() -> Probe:
    """Check when the observer last reported, and which queues have a backlog or dead letters.

    An unreachable database is reported, not raised.
    """
    statements = (Statement(LAST_AUDIT), Statement(PROBLEM_QUEUES, (BACKLOG_AFTER_S, REPORTED_MAX)))
    try:
        last_audit, queues = database.run(conf.current().transactions.using, *statements)
    except StatementError as error:
        detail = f"query failed with SQLSTATE {error.sqlstate}"
        return Probe(name=NAME, answered=True, detail=detail, finding=ProbeFinding.UNKNOWN)
    except UNREACHABLE as error:
        return Probe(name=NAME, answered=False, detail=" ".join(str(error).split()))
    ((inactive_s,),) = last_audit.rows
    if inactive_s is None:
        return processes.missing(Role.OBSERVE, "has never run")
    if inactive_s > INACTIVE_AFTER_S:
        return processes.missing(Role.OBSERVE, f"has not reported for {inactive_s:.0f} s")
    # A recent audit may be that of `observe --once`, or of an observer that has since stopped.
    found = processes.probe(Role.OBSERVE)
    if found.finding is ProbeFinding.UNKNOWN:
        finding = ProbeFinding.PRESENT if inactive_s <= ACTIVE_WITHIN_S else ProbeFinding.UNKNOWN
        found = replace(found, detail=f"last reported {inactive_s:.0f} s ago", finding=finding)
    return replace(found, messages=(*found.messages, *_queue_warnings(queues.rows)))


def _queue_warnings(rows: Sequence[tuple[Any, ...]]) -> Iterator[CheckMessage]:
    for store, name, ready, waited_s, paused, dead, dead_letter_queue in rows:
        if ready and waited_s > BACKLOG_AFTER_S:
            yield Warning(
                f"The queue {name!r} on {store!r} has {ready} ready "
                f"message{'s' if ready > 1 else ''}. The oldest has waited for {waited_s:.0f} s.",
                hint=f"The queue is paused. Resume it with queue({name!r}).resume()."
                if paused
                else "Check that the queue's consumers are running and that there are enough of "
                "them.",
                id="concord.W146",
            )
        if dead:
            yield Warning(
                f"The queue {name!r} on {store!r} has {dead} dead letter{'s' if dead > 1 else ''}.",
                hint=f"queue({dead_letter_queue!r}).peek() shows their errors. After you fix "
                "the cause, "
                f"call queue({name!r}).redrive().",
                id="concord.W147",
            )
