"""Re-encrypts the messages of a PostgreSQL or SQLite store."""

import json
from collections import Counter
from typing import Final

from django.db.models import Case, Count, Q, QuerySet, TextField, Value, When
from django.db.models.functions import Left, StrIndex, Substr

from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.queues.core.encrypted_formats import BODY_PREFIX, ERROR_TAG
from coordination.queues.stores.message_reencryption import MessageRewrite
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR, encode_error
from coordination.queues.stores.tables import QueueMessage, QueueRow
from coordination.security.reencryption import ScannedBatch

PAGE_SIZE: Final = 100
_PRIMARY_KEY: Final = ("queue_id", "stage", "sort", "seq")


def scan_messages(using: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    """Scan one page of the queue messages in database `using`, and re-encrypt them if `rewrite`.

    The final call of a scan also reports how many values use each encryption key, counted in one
    query. Adding up the pages could miss a message, because a change of state can move its row to a
    page that was already scanned.
    """
    messages, batch = QueueMessage.objects.using(using), ScannedBatch()
    page = _page_after(messages, None if cursor is None else json.loads(cursor))
    queues = QueueRow.objects.using(using).in_bulk({row.queue_id for row in page})
    for row in page:
        change = MessageRewrite(batch, queues[row.queue_id].name, source=row.source)
        headers, body = change.message(row.message, row.headers, row.body)
        error = change.error(row.error)
        if rewrite and change.has_changes:
            new = {"headers": headers, "body": body, "error": error}
            change.count(is_saved=_save_if_unchanged(messages, row, new))
    if page:
        batch.cursor, batch.by_key = json.dumps(page[-1].pk), Counter()
    else:
        batch.by_key = _count_keys(messages)
    return batch


def _page_after(messages: QuerySet[QueueMessage], last: list[int] | None) -> list[QueueMessage]:
    ordered = messages.order_by(*_PRIMARY_KEY)
    if last is None:
        return list(ordered[:PAGE_SIZE])
    # One range of the primary key at a time, because Django expands a row comparison on SQLite to
    # conditions that the index cannot serve.
    for length in reversed(range(len(last))):
        same = dict(zip(_PRIMARY_KEY[:length], last, strict=False))
        later = ordered.filter(**same, **{f"{_PRIMARY_KEY[length]}__gt": last[length]})
        if page := list(later[:PAGE_SIZE]):
            return page
    return []


def _save_if_unchanged(
    messages: QuerySet[QueueMessage], row: QueueMessage, new: dict[str, str]
) -> bool:
    # One row per statement, because consumers skip locked rows.
    unchanged = messages.filter(pk=row.pk, body=row.body, error=row.error)
    return retry_read_committed(lambda: unchanged.update(**new), using=messages.db) == 1


def _count_keys(messages: QuerySet[QueueMessage]) -> Counter[str | None]:
    keys = messages.values_list(_key_after("body", BODY_PREFIX), _key_after("error", ERROR_TAG))
    counts: Counter[str | None] = Counter()
    for body_key, error_key, number in keys.annotate(number=Count("*")).order_by():
        counts[body_key] += number
        if error_key is not None:
            counts[error_key] += number
    clear_errors = messages.exclude(
        Q(error__in=("", encode_error(LEASE_EXPIRED_ERROR)))
        | Q(error__startswith='"DecryptionFailed')
        | Q(error__contains=f"{ERROR_TAG}1:")
    )
    return counts + Counter({None: clear_errors.count()})


def _key_after(column: str, tag: str) -> Case:
    """Return an SQL expression for the id of the key that encrypted the text in `column`.

    `tag` marks the start of the ciphertext. The expression is NULL if the text is not encrypted.
    """
    tag += "1:"
    rest = Substr(column, StrIndex(column, Value(tag)) + len(tag), 33)
    is_encrypted = Q(**{f"{column}__{'startswith' if column == 'body' else 'contains'}": tag})
    key_id = Left(rest, StrIndex(rest, Value(":")) - 1)
    return Case(When(is_encrypted, then=key_id), output_field=TextField())
