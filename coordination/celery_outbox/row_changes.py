"""What an operator can do to the rows of Celery tasks. These functions join an open transaction."""

import secrets
from collections.abc import Sequence
from typing import Any, Final

from django.db import connections
from django.db.models import QuerySet

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import row_sql
from coordination.celery_outbox.core import transitions
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.row_sql import UNREPORTED_US
from coordination.celery_outbox.sweeper.repository import BATCH_SIZE, RESEND
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.exceptions import DecryptionFailed
from coordination.security import encryption

COPY_ROWS: Final = 25
"""How many payloads are in memory at a time."""
_START_OVER: Final = f"""
broker = CASE WHEN reason = '{SweepReason.OTHER_BROKER}' THEN '' ELSE broker END,
reason = '{SweepReason.OPERATOR}', losses = 0, crashes = 0, ended_us = 0"""
_SEND_AGAIN: Final = row_sql.update(
    MessageEvent.SEND_AGAIN, f"{_START_OVER}, {RESEND}", where="id {among}"
)
_SUPERSEDE: Final = row_sql.update_only(
    MessageEvent.SUPERSEDE, f"payload = NULL, reason = '{SweepReason.OPERATOR}'", where="id {among}"
)
_UNREPORTED: Final = f"""
due_us = {UNREPORTED_US} + {{now}}, ended_us = {{now}}, is_suspect = false, reason = ''"""
_DISCARD: Final = row_sql.update_only(MessageEvent.DISCARD, _UNREPORTED, where="id {among}")
_DISCARD_SECRETS: Final = row_sql.update_only(
    MessageEvent.DISCARD, f"{_UNREPORTED}, payload = NULL", where="id {among}"
)
_DISMISS: Final = row_sql.update_only(
    MessageEvent.DISMISS,
    f"due_us = {{now}} + {row_sql.COPY_US}, payload = NULL, failure = NULL, reason = ''",
    where="id {among}",
)


def messages(using: str) -> QuerySet[CeleryMessage]:
    """Return this project's rows in a database."""
    return CeleryMessage.objects.using(using).filter(node=conf.current().node)


def send_again(selection: QuerySet[CeleryMessage]) -> int:
    """Make the sweeper send the lost, held and failed ones of these. Return their number."""
    using, selection = selection.db, selection.filter(payload__isnull=False)
    failed = _eligible(selection, MessageEvent.SUPERSEDE)
    total = _update(using, _SEND_AGAIN, _eligible(selection, MessageEvent.SEND_AGAIN))
    for start in range(0, len(failed), COPY_ROWS):
        total += _send_failed_again(using, failed[start : start + COPY_ROWS])
    return total


def discard(selection: QuerySet[CeleryMessage]) -> int:
    """End those of these messages that wait or have failed. Return their number.

    A copy that is still in the broker is dropped when a worker receives it. The sweeper then tells
    Celery, and deletes the payload. One with secrets in clear is deleted now, if that is possible.
    """
    failed = _eligible(selection, MessageEvent.DISMISS)
    waiting = _eligible(selection, MessageEvent.DISCARD)
    with_secrets = _with_needless_secrets(selection.db, waiting)
    total = _update(selection.db, _DISCARD_SECRETS, sorted(with_secrets))
    total += _update(selection.db, _DISCARD, [id_ for id_ in waiting if id_ not in with_secrets])
    return total + _update(selection.db, _DISMISS, failed)


def _with_needless_secrets(using: str, ids: Sequence[str]) -> set[str]:
    from coordination.celery_outbox import secret_removal  # it imports Celery

    if encryption.current_key_id() is not None:
        return set()
    found = set()
    rows = CeleryMessage.objects.using(using).values_list("pk", "task", "payload")
    for start in range(0, len(ids), COPY_ROWS):
        for row_id, name, payload in rows.filter(pk__in=ids[start : start + COPY_ROWS]):
            if payload and secret_removal.must_go_with_discard(name, bytes(payload), row_id):
                found.add(row_id)
    return found


def _send_failed_again(using: str, ids: Sequence[str]) -> int:
    """Give each task a new row, so that its next run repeats no id of the failed run."""
    rows = CeleryMessage.objects.using(using)
    with OwnAtomic(using):
        with connections[using].cursor() as cursor:
            cursor.execute(*PortableSql(using).render("SELECT {now}", {}))
            (now_us,) = cursor.fetchone()
        locked = rows.filter(pk__in=ids).order_by("pk").select_for_update().defer("failure")
        successors = {
            row.pk: successor
            for row in locked
            if row.state in transitions.sources(MessageEvent.SUPERSEDE)
            and (successor := _successor_of(row, now_us)) is not None
        }
        rows.bulk_create(successors.values())
        return _update(using, _SUPERSEDE, list(successors))


def _successor_of(row: CeleryMessage, now_us: int) -> CeleryMessage | None:
    from coordination.celery_outbox import payloads  # it imports Celery

    try:
        message = payloads.from_payload(row.payload or b"", row.pk).as_first_try()
    except DecryptionFailed, ValueError, TypeError:
        return None
    row_id = secrets.token_hex(16)
    kept = ("node", "task_id", "task", "queue", "priority", "broker")
    return CeleryMessage(
        id=row_id,
        state=transitions.target(MessageEvent.SAVE),
        reason=SweepReason.OPERATOR,
        payload=payloads.to_payload(message, row_id),
        retries=0,
        created_us=now_us,
        eta_us=0,
        expires_us=0,
        due_us=now_us,
        **{column: getattr(row, column) for column in kept},
    )


def _eligible(selection: QuerySet[CeleryMessage], event: MessageEvent) -> list[Any]:
    eligible = selection.filter(state__in=transitions.sources(event))
    return list(eligible.values_list("pk", flat=True))


def _update(using: str, sql: str, ids: Sequence[str]) -> int:
    total = 0
    for start in range(0, len(ids), BATCH_SIZE):
        with connections[using].cursor() as cursor:
            batch = {"among": ids[start : start + BATCH_SIZE]}
            cursor.execute(*PortableSql(using).render(sql, batch))
            total += cursor.rowcount
    return total
