"""What an operator can do to the rows of Celery tasks. These functions join an open transaction."""

from typing import Any, Final

from django.db import connections
from django.db.models import QuerySet

from coordination import conf
from coordination.celery_outbox import row_sql
from coordination.celery_outbox.core import transitions
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.portable_sql import PortableSql
from coordination.celery_outbox.sweeper.repository import BATCH_SIZE, RESEND
from coordination.celery_outbox.tables import CeleryMessage

_START_ANEW: Final = f"""
broker = CASE WHEN reason = '{SweepReason.OTHER_BROKER}' THEN '' ELSE broker END,
reason = '{SweepReason.OPERATOR}', losses = 0, crashes = 0, ended_us = 0"""


def messages(using: str) -> QuerySet[CeleryMessage]:
    """Return this project's rows in a database."""
    return CeleryMessage.objects.using(using).filter(node=conf.current().node)


def send_again(selection: QuerySet[CeleryMessage]) -> int:
    """Make the sweeper send the lost and held ones of these messages. Return their number."""
    selection = selection.filter(payload__isnull=False)
    return _update(selection, MessageEvent.SEND_AGAIN, _START_ANEW, RESEND)


def discard(selection: QuerySet[CeleryMessage]) -> int:
    """End those of these messages that are neither running nor ended. Return their number.

    A copy that is still in the broker is dropped when a worker receives it.
    """
    return _update(selection, MessageEvent.DISCARD)


def _update(selection: QuerySet[CeleryMessage], event: MessageEvent, *changes: str) -> int:
    using, total = selection.db, 0
    eligible = selection.filter(state__in=transitions.sources(event))
    ids: list[Any] = list(eligible.values_list("pk", flat=True))
    sql = row_sql.update(event, ", ".join(changes), where="id {among}")
    for start in range(0, len(ids), BATCH_SIZE):
        with connections[using].cursor() as cursor:
            batch = {"among": ids[start : start + BATCH_SIZE]}
            cursor.execute(*PortableSql(using).render(sql, batch))
            total += cursor.rowcount
    return total
