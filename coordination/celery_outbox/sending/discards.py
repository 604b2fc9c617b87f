"""Gives an ending to the tasks of stored rows, which an operator or the sweeper discards."""

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from celery import current_app
from django.db import connections, transaction

from coordination.base.celery_api import application
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import payloads
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.outgoing import LOCK_KEY_HEADER, OWN_STRATEGY_HEADER
from coordination.celery_outbox.row_sql import INDEXED_TABLE, allows
from coordination.celery_outbox.sending import cancellations
from coordination.celery_outbox.sending.cancellations import CancelledMessage, CancelReason
from coordination.celery_outbox.signals import task_cancelled
from coordination.connections.celery import calls as celery_calls
from coordination.connections.celery import task_locks as celery_task_locks
from coordination.connections.celery.calls import DecodedCall
from coordination.connections.celery.task_locks import Unlock
from coordination.exceptions import DecryptionFailed

BATCH_ROWS: Final = 500
BATCH_BYTES: Final = 4 * 1024 * 1024

# A message without a queue names no row, so a copy of it may run despite the discard. A failed
# task has had its ending.
_SUMMARIES: Final = f"""
SELECT id, task, task_id, starts, COALESCE(LENGTH(payload), 0) FROM {INDEXED_TABLE}
WHERE id {{among}} AND queue <> '' AND {allows(MessageEvent.DISCARD)}"""
_PAYLOADS: Final = f"SELECT id, payload FROM {INDEXED_TABLE} WHERE id {{among}}"


class _RowSummary(NamedTuple):
    id: str
    name: str
    task_id: str
    starts: int
    size: int
    locking_task: Any = None
    """The task's class, if its calls hold a lock."""


def discard(
    using: str,
    ids: Sequence[str],
    update: Callable[[Sequence[str]], Collection[str]],
    *,
    reason: CancelReason,
) -> int:
    """Discard rows with `update`, and end their tasks once that has committed. Return their number.

    `update` gets a batch of the ids, and returns those that it has discarded. Raises
    `DATABASE_ERRORS`, after which the earlier batches stay discarded.
    """
    sql = PortableSql(using)
    total = 0
    for batch, concerned in _batches(sql, ids):
        stored = _payloads_of(sql, concerned)  # which the sweeper may delete at once
        discarded = set(update(batch))
        total += len(discarded)
        ended = (_read(row, stored.get(row.id), reason) for row in concerned if row.id in discarded)
        if messages := [message for message in ended if message is not None]:
            _after_commit(using, partial(cancellations.announce, messages, reason))
    return total


def _batches(
    sql: PortableSql, ids: Sequence[str]
) -> Iterator[tuple[Sequence[str], list[_RowSummary]]]:
    """Yield all ids in batches, each with those of its rows whose payloads are needed."""
    for start in range(0, len(ids), BATCH_ROWS):
        chunk = ids[start : start + BATCH_ROWS]
        summaries = _concerned_rows(sql, chunk)
        batch: list[str] = []
        concerned: list[_RowSummary] = []
        size = 0
        for row_id in chunk:
            if (row := summaries.get(row_id)) is not None:
                if concerned and size + row.size > BATCH_BYTES:
                    yield batch, concerned
                    batch = []
                    concerned = []
                    size = 0
                concerned.append(row)
                size += row.size
            batch.append(row_id)
        yield batch, concerned


def _concerned_rows(sql: PortableSql, ids: Sequence[str]) -> dict[str, _RowSummary]:
    has_receivers = task_cancelled.has_listeners()
    if not has_receivers and not celery_task_locks.is_library_installed():
        return {}
    rows = [_RowSummary(*row) for row in sql.rows(_SUMMARIES, among=ids)]
    classes = {name: _locking_task(name) for name in {row.name for row in rows}}
    rows = [row._replace(locking_task=classes[row.name]) for row in rows]
    return {row.id: row for row in rows if has_receivers or row.locking_task is not None}


def _payloads_of(sql: PortableSql, rows: Sequence[_RowSummary]) -> dict[str, bytes | None]:
    found = sql.rows(_PAYLOADS, among=[row.id for row in rows]) if rows else []
    return {row[0]: row[1] for row in found}


def _locking_task(name: str) -> Any:
    if not celery_task_locks.is_library_installed():
        return None
    try:
        application.import_projects_app()
        task = celery_task_locks.find_task(current_app._get_current_object(), name)  # type: ignore[attr-defined]
    except Exception as error:  # noqa: BLE001 - the project's modules must not prevent a discard
        cancellations.log_kept_lock(name, error)
        return None
    return task if celery_task_locks.has_lock(task) else None


def _read(row: _RowSummary, payload: bytes | None, reason: CancelReason) -> CancelledMessage | None:
    """Return what a discarded row has cancelled, or None if its message may still run."""
    calls = [DecodedCall(row.name, row.task_id)]
    key: str | None = None
    try:
        if payload is not None:
            message = payloads.from_payload(payload, row.id)
            if reason == "discard" and OWN_STRATEGY_HEADER in message.headers:
                return None
            calls = celery_calls.read_calls(row.name, message)
            key = message.headers.get(LOCK_KEY_HEADER)
    except DecryptionFailed, ValueError, TypeError, KeyError:
        pass
    if row.starts:  # a lost run may have sent its successors
        calls = calls[:1]
    unlock: Unlock | None = None
    if row.locking_task is not None:
        unlock = partial(_unlock, row.locking_task, calls[0], key, has_started=bool(row.starts))
    return CancelledMessage(name=row.name, read_calls=lambda: calls, unlock=unlock)


def _unlock(task: Any, call: DecodedCall, key: str | None, *, has_started: bool) -> None:
    if key is None:  # an earlier release or `send_task()` has saved the message
        if call.args is None:
            raise ValueError("its arguments are not stored as readable JSON.")
        key = celery_task_locks.key_of(task, call.args, call.kwargs)
    celery_task_locks.unlock_for(task, call.task_id, key, has_started=has_started)()


def _after_commit(using: str, call: Callable[[], None]) -> None:
    if connections[using].in_atomic_block:  # as in the admin under ATOMIC_REQUESTS
        transaction.on_commit(call, using=using)
    else:
        call()
