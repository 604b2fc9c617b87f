"""Tells Celery of the tasks that an operator has discarded, so that they end as after `revoke()`.

Any process can store their results and send their events. A chord needs a worker, which decodes the
message and calls the errbacks. So the sweeper sends such a message once more, already expired.
"""

import logging
import secrets
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import payloads, row_sql
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import OWN_STRATEGY_HEADER, OutgoingTask
from coordination.celery_outbox.row_sql import INDEXED_TABLE, UNREPORTED_US, has_state
from coordination.celery_outbox.sending.publishing import BATCH_BYTES
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.celery_outbox.sweeper import surroundings
from coordination.connections.celery import events as celery_events
from coordination.connections.celery import results as celery_results
from coordination.connections.celery.broker import broker_of
from coordination.connections.celery.messages import EncodedMessage
from coordination.exceptions import CoordinationError, DecryptionFailed, Unroutable

logger = logging.getLogger(__name__)

RETRY_US: Final = 30_000_000
GIVE_UP_US: Final = 24 * 3600 * 1_000_000
"""After this long an outage, the arguments of a discarded task are deleted nevertheless."""
REASON: Final = "discarded by an operator"

_IS_DUE: Final = f"BETWEEN {UNREPORTED_US} AND {UNREPORTED_US} + {{now}}"
_DUE: Final = f"""
SELECT id, broker, COALESCE(length(payload), 0) FROM {INDEXED_TABLE}
WHERE node = %(node)s AND {has_state(CeleryState.DISCARDED)} AND due_us {_IS_DUE}
ORDER BY due_us LIMIT %(limit)s"""
# The lease's end is also its token, because `owner` still names the last run.
_TAKE: Final = f"""
UPDATE {INDEXED_TABLE} SET due_us = %(until_us)s
WHERE id {{among}} AND {row_sql.allows(MessageEvent.REPORT_DISCARD)} AND due_us + 0 {_IS_DUE}"""
_TAKEN: Final = "id, task_id, task, created_us, ended_us, substr(payload, 1, %(bytes)s)"
_IS_OWN: Final = "id {among} AND due_us + 0 = %(until_us)s"
_LAST_CREATED: Final = f"""
SELECT task_id, max(created_us) FROM {INDEXED_TABLE}
WHERE task_id {{among}} AND COALESCE(node, '') = %(node)s GROUP BY task_id"""


class _DiscardedRow(NamedTuple):
    id: str
    task_id: str
    task: str
    created_us: int
    ended_us: int
    payload: bytes | None
    """Its first bytes, if it is large."""


def report(using: str, *, batch_size: int, other_brokers: Collection[str], now_us: int) -> int:
    """Report a batch of discarded rows, and delete their payloads. Raises `DATABASE_ERRORS`.

    Returns the number of due rows that it has found, and 0 if Celery's servers have failed.
    """
    sql = PortableSql(using)
    due = sql.rows(_DUE, limit=batch_size)
    own = {id_: int(size) for id_, broker, size in due if broker not in other_brokers}
    if not (sizes := payloads.first_that_fit(own, BATCH_BYTES)):
        return 0
    until_us = UNREPORTED_US + now_us + RETRY_US + secrets.randbelow(1_000_000)
    taken = sql.change_and_read(
        _TAKE, _TAKEN, where=_IS_OWN, among=list(sizes), until_us=until_us, bytes=BATCH_BYTES
    )
    rows = [_DiscardedRow(*row) for row in taken]
    try:
        _revoke(using, [row for row in rows if now_us < row.ended_us + GIVE_UP_US], sizes)
    except CoordinationError as error:
        logger.warning("The results of discarded Celery tasks stay pending for now: %s", error)
        return 0
    if rows:
        finish = row_sql.update(MessageEvent.REPORT_DISCARD, where=_IS_OWN)
        sql.change(finish, among=[row.id for row in rows], until_us=until_us)
    return len(own) if len(sizes) == len(own) else batch_size


def _revoke(using: str, rows: Sequence[_DiscardedRow], sizes: dict[str, int]) -> None:
    app = surroundings.projects_app()
    rows = _last_of_their_tasks(using, rows)
    # A lost run may have ended, and Celery has then told its chord.
    unready = celery_results.unready(app, [row.task_id for row in rows])
    revoked = []
    for row in rows:
        message = _read(using, row, sizes[row.id]) if row.task_id in unready else None
        if message is not None and OWN_STRATEGY_HEADER in message.headers:
            continue  # no claim stops its message, and no expiry
        # This comes first, because the result ends all further tries.
        if message is not None and celery_results.needs_worker_to_revoke(app, message.headers):
            _send_expired(app, row, message)
        if row.task_id in unready:
            revoked.append(row.task_id)
    if revoked:
        send = partial(celery_events.send_revoked, app=app, task_ids=revoked)
        broker_of(app).write(send)
    celery_results.mark_revoked(app, revoked, REASON)


def _last_of_their_tasks(using: str, rows: Sequence[_DiscardedRow]) -> list[_DiscardedRow]:
    """Leave out each row whose run has sent a retry or a replacement, which has the same id."""
    last_us = {row.task_id: row.created_us for row in rows}
    for alias in {using, conf.current().transactions.using} if rows else ():
        for task_id, created_us in PortableSql(alias).rows(_LAST_CREATED, among=list(last_us)):
            last_us[task_id] = max(last_us[task_id], created_us)
    return [row for row in rows if row.created_us == last_us[row.task_id]]


def _read(using: str, row: _DiscardedRow, size: int) -> EncodedMessage | None:
    if row.payload is None:
        return None
    try:
        payload = SavedMessages(using).whole_payload(row.id, row.payload, size, BATCH_BYTES)
        return payloads.from_payload(payload, row.id)
    except (DecryptionFailed, ValueError, TypeError) as error:
        logger.warning("A chord may still wait for the discarded task %s: %s", row.task, error)
        return None


def _send_expired(app: Any, row: _DiscardedRow, message: EncodedMessage) -> None:
    task = OutgoingTask(app=app, name=row.task, message=message.as_expired(), queue="")
    try:
        task.publish(row_in=None)
    except Unroutable as error:  # which must not hold up the other rows
        logger.warning("A chord may still wait for the discarded task %s: %s", row.task, error)
