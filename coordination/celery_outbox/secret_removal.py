"""Removes a task's hidden values from its row, in the statement that ends the row.

Without ENCRYPTION, such a row loses its payload, so that no release can send it again. Its
`failure` keeps the masked arguments for the pages. The same holds for a repeated task, whose
arguments also stay if it succeeds.
"""

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from celery import current_app

from coordination import conf
from coordination.base.celery_api import application
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import payloads, stored_calls, stored_failures
from coordination.celery_outbox.core.repeats import IS_UNDECIDED, Retained
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.outgoing import OWN_STRATEGY_HEADER
from coordination.celery_outbox.row_sql import INDEXED_TABLE, has_state
from coordination.celery_outbox.stored_calls import StoredCall
from coordination.celery_outbox.stored_failures import StoredFailure
from coordination.connections.celery import results as celery_results
from coordination.exceptions import DecryptionFailed
from coordination.security import encryption
from coordination.security.quoted_secrets import Secrets
from coordination.security.redaction import MASK

logger = logging.getLogger(__name__)

READ_BYTES: Final = 4 * 1024 * 1024
"""How much of a payload one statement reads, so that it meets its deadline."""
ARGUMENT_CHARS_MAX: Final = 20_000
_READ: Final = f"""
SELECT task, failure, COALESCE(length(payload), 0), substr(payload, %(start)s, {READ_BYTES})
FROM {INDEXED_TABLE} WHERE id = %(id)s"""
SMALL_BYTES: Final = 40_000
"""A payload up to this size is read together with others."""
_READ_UNDECIDED: Final = f"""
SELECT id, task, COALESCE(length(payload), 0), substr(payload, 1, {SMALL_BYTES})
FROM {INDEXED_TABLE} WHERE id {{among}} AND {IS_UNDECIDED}"""
_NEXT_TO_SEND: Final = f"""
SELECT id, {IS_UNDECIDED} AND length(payload) <= {SMALL_BYTES} FROM {INDEXED_TABLE}
WHERE node = %(node)s AND {has_state(CeleryState.SAVED)} AND due_us BETWEEN %(first_us)s AND {{now}}
ORDER BY due_us LIMIT %(limit)s"""
_RETAIN: Final = f"""
UPDATE {INDEXED_TABLE} SET retained = %(retained)s
WHERE id {{among}} AND retained = '' AND {{unflushed}}"""
_RETAIN_MASKED: Final = f"""
UPDATE {INDEXED_TABLE} SET retained = '{Retained.MASKED}', failure = %(failure)s
WHERE id = %(id)s AND retained = '' AND payload IS NOT NULL AND {{unflushed}}"""


def end_rows(
    sql: PortableSql,
    statement: Callable[[str], str],
    ids: Sequence[str],
    state: CeleryState,
    *,
    failure: bytes = b"",
    **params: Any,
) -> int:
    """Give rows a state, and a run's `failure`. Return their number. Raises `DATABASE_ERRORS`.

    `statement` returns the UPDATE, given further assignments that each start with a comma. It gets
    the ids as the parameter `among`.
    """
    keeps_errors = bool(conf.current().celery_failed_ttl_ms)
    keeps_payload = state is CeleryState.LOST or (state is CeleryState.FAILED and keeps_errors)
    changed = 0
    unaffected = []
    for row_id in ids:
        columns = {}
        if (failure and keeps_errors) or (keeps_payload and not encryption.current_key_id()):
            columns = _new_columns(sql, row_id, failure, keeps_payload=keeps_payload)
        if columns:
            assignments = "".join(f", {name} = %({name})s" for name in columns)
            changed += sql.change(statement(assignments), among=[row_id], **columns, **params)
        else:
            unaffected.append(row_id)
    return changed + sql.change_in_batches(statement(""), unaffected, 1_000, **params)


def retain_before_sending(sql: PortableSql, *, first_us: int, limit: int) -> None:
    """Like `retain_arguments` for the next rows that are due, which may end without a worker.

    A large payload is left to the worker, so that it holds up no other message.
    """
    due = sql.rows(_NEXT_TO_SEND, first_us=first_us, limit=limit)
    if ids := [row_id for row_id, is_undecided in due if is_undecided]:
        retain_arguments(sql, ids)


def retain_arguments(sql: PortableSql, row_ids: Sequence[str]) -> None:
    """Decide what the endings of the repeated ones of these rows keep. Raises `DATABASE_ERRORS`.

    A row keeps its whole payload until it ends, so it can still run.
    """
    ids = defaultdict(list)
    for row_id, name, size, head in sql.rows(_READ_UNDECIDED, among=row_ids):
        if not conf.current().celery_failed_ttl_ms:
            ids[Retained.NOTHING].append(row_id)
            continue
        call = None
        if size and not encryption.current_key_id():
            payload = bytes(head) if size <= SMALL_BYTES else _read_row(sql, row_id)[2]
            call = _read_call(name, payload, row_id)
        if call is not None and call.has_secrets:
            masked = StoredFailure("", is_searched=True, arguments=_shown(call))
            sql.change(_RETAIN_MASKED, id=row_id, failure=stored_failures.to_column(masked, row_id))
        else:
            # Without a payload, an earlier ending may have left the masked arguments.
            ids[Retained.MESSAGE if size else Retained.MASKED].append(row_id)
    for retained, of_kind in ids.items():
        sql.change(_RETAIN, among=of_kind, retained=retained.value)


def must_go_with_discard(name: str, payload: bytes, row_id: str) -> bool:
    """Return whether a payload has secrets, and the sweeper can report its discard without it."""
    call = _read_call(name, payload, row_id)
    if call is None or not call.has_secrets:
        return False
    with suppress(ValueError, TypeError):
        message = payloads.from_payload(payload, row_id)
        application.import_projects_app()
        return not (
            OWN_STRATEGY_HEADER in message.headers
            or celery_results.needs_worker_to_revoke(current_app, message.headers)
        )
    return True


def _read_call(name: str, payload: bytes, row_id: str) -> StoredCall | None:
    """Return a payload's call, or None without its key. One that is damaged counts as secret."""
    try:
        return stored_calls.read(name, payloads.from_payload(payload, row_id))
    except DecryptionFailed:
        return None
    except Exception as error:  # noqa: BLE001 - the row must end, whatever its message holds
        logger.warning("The arguments of %s are unreadable: %s", name, type(error).__name__)
        return StoredCall({}, {}, frozenset(), has_secrets=True, secrets=None)


def _new_columns(
    sql: PortableSql, row_id: str, new_failure: bytes, *, keeps_payload: bool
) -> dict[str, bytes | None]:
    name, old_failure, payload = _read_row(sql, row_id)
    columns: dict[str, bytes | None] = {"failure": new_failure} if new_failure else {}
    call = _read_call(name, payload, row_id) if payload else None
    failure = _decoded(new_failure or old_failure, row_id)
    # A run can follow the removal, as when a lost task turns up. A repeated task has them too.
    arguments = _decoded(old_failure, row_id).arguments
    failure = failure._replace(arguments=arguments)
    if call is None:
        if not (new_failure and arguments):
            return columns
    elif call.has_secrets and keeps_payload and not encryption.current_key_id():
        columns["payload"] = None
        failure = failure.without(call.secrets or Secrets())._replace(arguments=_shown(call))
    elif new_failure and (call.secrets or arguments):
        # The task may have changed the arguments in which its own process has looked for secrets.
        failure = failure.without(call.secrets or Secrets())
    else:
        return columns
    return columns | {"failure": stored_failures.to_column(failure, row_id)}


def _read_row(sql: PortableSql, row_id: str) -> tuple[str, bytes, bytes]:
    """Return a row's task, failure and payload, which are empty if it lacks them."""
    payload = b""
    while rows := sql.rows(_READ, id=row_id, start=len(payload) + 1):
        ((name, failure, size, part),) = rows
        payload = payload + bytes(part) if part else b""
        if not payload or len(payload) >= size:
            return name, bytes(failure or b""), payload
    return "", b"", b""


def _decoded(column: bytes, row_id: str) -> StoredFailure:
    with suppress(DecryptionFailed, ValueError, TypeError):
        return stored_failures.from_column(column, row_id)
    return StoredFailure("", is_searched=True)


def _shown(call: StoredCall) -> list[Any]:
    values = [call.shown.get(name, MASK) for name in ("args", "kwargs")]
    return [each if len(json.dumps(each)) <= ARGUMENT_CHARS_MAX else "[...]" for each in values]
