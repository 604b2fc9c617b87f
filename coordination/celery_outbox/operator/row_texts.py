"""Reads the masked arguments and error of rows, for lists and searches.

A payload may have megabytes, so the database leaves out every value above a size. A compressed
body is left out as soon as it expands beyond that size.
"""

from collections.abc import Collection
from typing import Any, Final, NamedTuple

from django.db.models import Case, QuerySet, When
from django.db.models.functions import Coalesce, Length
from django.db.models.lookups import LessThanOrEqual

from coordination.celery_outbox.operator.arguments import decoded_size, masked_line
from coordination.celery_outbox.operator.failures import error_line_of
from coordination.celery_outbox.tables import CeleryMessage

VALUE_BYTES_MAX: Final = 64_000
TOTAL_BYTES_MAX: Final = 16_000_000
"""How much one call decodes. The arguments of further rows count as too long."""
LARGE_COLUMNS: Final = ("payload", "failure")


class RowTexts(NamedTuple):
    """What the lists show and search of a row's large columns."""

    has_payload: bool
    arguments: str | None
    """None if they are not stored, not readable or too long."""
    error: str
    size: int
    """The bytes that were read, after decompression."""


def stored_size() -> Any:
    """Return the expression for the bytes in a row's large columns."""
    return Coalesce(Length("payload"), 0) + Coalesce(Length("failure"), 0)


def read_texts(ids: Collection[str], *, using: str) -> dict[str, RowTexts]:
    """Return the texts of those of these rows that still exist."""
    rows: QuerySet[Any] = CeleryMessage.objects.using(using).filter(pk__in=ids)
    rows = rows.defer(*LARGE_COLUMNS).annotate(
        payload_size=Length("payload"),
        small_payload=_if_small("payload"),
        small_failure=_if_small("failure"),
    )
    texts = {}
    bytes_left = TOTAL_BYTES_MAX
    for row in rows:
        texts[row.pk] = _to_texts(row, bytes_max=max(0, min(VALUE_BYTES_MAX, bytes_left)))
        bytes_left -= texts[row.pk].size
    return texts


def _if_small(column: str) -> Case:
    return Case(When(LessThanOrEqual(Length(column), VALUE_BYTES_MAX), then=column))


def _to_texts(row: Any, *, bytes_max: int) -> RowTexts:
    row.payload = row.small_payload
    row.failure = row.small_failure
    size = decoded_size(row, bytes_max)
    if size > bytes_max:
        row.payload = None
    return RowTexts(
        has_payload=row.payload_size is not None,
        arguments=masked_line(row),
        error=error_line_of(row),
        size=size + len(row.failure or b""),
    )
