"""Counts the tasks that wait in each queue, from a limited number of rows."""

from collections.abc import Iterator
from typing import Final

from django.db import connections
from django.db.models import QuerySet

from coordination.celery_outbox.core import backlogs
from coordination.celery_outbox.core.backlogs import QueueBacklog
from coordination.celery_outbox.core.loss_rules import HOLD_US, LEASE_US
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator.unstarted_rows import unstarted
from coordination.celery_outbox.tables import CeleryMessage

BACKLOG_ROWS: Final = 2_000
QUEUES_MAX: Final = 200

_COUNT: Final = """
SELECT queue, count(*), sum(CASE WHEN eta_us > {now_us} THEN 1 ELSE 0 END), max(due_us),
    min(CASE WHEN eta_us > created_us THEN eta_us ELSE created_us END)
FROM ({rows}) part GROUP BY queue"""


def read_backlogs(using: str, now_us: int) -> dict[str, QueueBacklog]:
    """Return the backlog of each queue with unstarted tasks. Raises `DATABASE_ERRORS`."""
    by_state = unstarted(using, CeleryState.SAVED, CeleryState.SENT, now_us=now_us)
    return backlogs.add_up(_of_state(rows, now_us) for rows in by_state)


def _of_state(rows: QuerySet[CeleryMessage], now_us: int) -> dict[str, QueueBacklog]:
    first, last_due_us = _count(rows, now_us)
    # No waiting row is due later than a worker's hold ends. Only countdowns are.
    if last_due_us is None or last_due_us > now_us + HOLD_US + LEASE_US:
        return first
    # One queue's backlog must not hide the others.
    found = {queue: backlog._replace(is_capped=True) for queue, backlog in first.items()}
    for queue in _queues(rows):
        seen = found.get(queue, QueueBacklog())
        if seen.waiting >= BACKLOG_ROWS:
            continue
        in_order = rows.filter(queue=queue).order_by("priority", "created_us")
        counted, last_due_us = _count(in_order, now_us)
        own = counted.get(queue, QueueBacklog())
        if last_due_us is not None:  # Countdowns can fill either end of a queue.
            newest = _count(in_order.reverse(), now_us)[0].get(queue, QueueBacklog())
            samples = (seen, own, newest)
            own = QueueBacklog(
                waiting=max(sample.waiting for sample in samples),
                oldest_ms=max(sample.oldest_ms for sample in samples),
                scheduled=max(sample.scheduled for sample in samples),
                is_capped=True,
            )
        found[queue] = own
    return found


def _count(
    rows: QuerySet[CeleryMessage], now_us: int
) -> tuple[dict[str, QueueBacklog], int | None]:
    """Count the first rows. If they fill the limit, also return the latest `due_us` among them."""
    sample = rows.values_list("queue", "eta_us", "created_us", "due_us")[:BACKLOG_ROWS]
    sql, params = sample.query.get_compiler(rows.db).as_sql()
    with connections[rows.db].cursor() as cursor:
        cursor.execute(_COUNT.format(rows=sql, now_us=now_us), params)
        groups = cursor.fetchall()
    found, dues_us = {}, []
    for queue, count, scheduled, due_us, since_us in groups:
        found[queue] = QueueBacklog(
            waiting=count - int(scheduled),
            oldest_ms=max(0, now_us - since_us) // 1000,
            scheduled=int(scheduled),
        )
        dues_us.append(due_us)
    is_full = sum(each.waiting + each.scheduled for each in found.values()) >= BACKLOG_ROWS
    return found, max(dues_us) if is_full else None


def _queues(rows: QuerySet[CeleryMessage]) -> Iterator[str]:
    """Take one step in the index for each queue, where DISTINCT would read a whole backlog."""
    names, queue = rows.order_by("queue").values_list("queue", flat=True), ""
    for _ in range(QUEUES_MAX):
        if not (queue := names.filter(queue__gt=queue).first() or ""):
            return
        yield queue
