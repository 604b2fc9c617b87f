"""The places that hold Celery's messages and the results of `@once`, for `concord reencrypt`."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.db import connections
from django.db.models import Q, QuerySet

from coordination import conf
from coordination.celery_outbox import encryption_contexts
from coordination.celery_outbox.core.states import REPAIRABLE, UNFINISHED, WITH_ERROR, CeleryState
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.connections.django_db.replicas import is_replica
from coordination.queues.inbox.tables import InboxRecord
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import visit_bytes

PAGE_ROWS: Final = 200
_WITH_PAYLOAD: Final = (*UNFINISHED, *REPAIRABLE, CeleryState.DISCARDED)
_IS_RETAINED: Final = ~Q(retained="")


def locations() -> list[ValueLocation]:
    """Return the payloads, tracebacks and results of each database. Does no I/O."""
    found = []
    for using in connections.settings:
        messages = CeleryMessage.objects.using(using).filter(node=conf.current().node)
        with_payload = messages.filter(Q(state__in=_WITH_PAYLOAD) | _IS_RETAINED)
        found.append(_location(with_payload, "payload", encryption_contexts.of_payload))
        with_error = messages.filter(Q(state__in=(*WITH_ERROR, CeleryState.LOST)) | _IS_RETAINED)
        found.append(_location(with_error, "failure", encryption_contexts.of_failure))
        found.append(
            _location(InboxRecord.objects.using(using), "result", encryption_contexts.of_result)
        )
    return found


def _location(rows: QuerySet[Any], column: str, context_of: Callable[[Any], str]) -> ValueLocation:
    name = f"{rows.model._meta.db_table}.{column} in database {rows.db}"
    return ValueLocation(name=name, scan=partial(_scan, rows, column, context_of))


def _scan(
    rows: QuerySet[Any],
    column: str,
    context_of: Callable[[Any], str],
    cursor: str | None,
    rewrite: bool,
) -> ScannedBatch:
    batch = ScannedBatch()
    with translate_connection_errors(rows.db):
        # The inbox got its column together with this table.
        if is_replica(rows.db) or not has_table(rows.db, CeleryMessage._meta.db_table):
            return batch
        # Rows without a value count towards the page, because no index could skip them.
        remaining = rows if cursor is None else rows.filter(pk__gt=cursor)
        page = list(remaining.order_by("pk").values_list("pk", column)[:PAGE_ROWS])
        for key, value in page:
            if value is not None:
                replace = partial(_replace, rows.filter(pk=key), column, bytes(value))
                visit_bytes(batch, bytes(value), context_of(key), replace if rewrite else None)
    if len(page) == PAGE_ROWS:
        batch.cursor = str(page[-1][0])
    return batch


def _replace(row: QuerySet[Any], column: str, old: bytes, new: bytes) -> bytes | None:
    """Store a value unless the row has changed, as when a worker has dropped its payload."""
    update = partial(row.filter(**{column: old}).update, **{column: new})
    if retry_read_committed(update, using=row.db):
        return new
    current = row.values_list(column, flat=True).first()
    return None if current is None else bytes(current)
