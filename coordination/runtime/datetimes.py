"""Datetimes that stay correct with USE_TZ = False and across daylight-saving changes.

Without USE_TZ the ORM uses naive times in TIME_ZONE. Arithmetic on them is off by an hour when the
clocks change, so Concord computes in UTC and converts only when it reads or writes a row.
"""

from datetime import UTC, datetime

from django.conf import settings
from django.db import connections
from django.utils import timezone

from coordination.kernel.timestamps import in_zone


def instants(moment: datetime) -> list[datetime]:
    """Return the UTC times that `moment` can mean, in order.

    There are two if it is naive and falls in an hour that a daylight-saving change repeats or
    skips.
    """
    if timezone.is_aware(moment):
        return [in_zone(moment, UTC)]
    zone = timezone.get_default_timezone()
    return sorted({in_zone(moment.replace(tzinfo=zone, fold=fold), UTC) for fold in (0, 1)})


def for_orm(moment: datetime) -> datetime:
    """Convert `moment` to the form that the ORM uses: aware with USE_TZ, and naive without."""
    if timezone.is_aware(moment) == settings.USE_TZ:
        return moment
    convert = timezone.make_aware if settings.USE_TZ else timezone.make_naive
    return convert(moment, timezone.get_default_timezone())


def for_database(moment: datetime, *, using: str) -> datetime:
    """Convert the aware datetime `moment` to a query parameter for the database `using`.

    PostgreSQL always accepts an aware value. Other databases get a naive one if USE_TZ is off.
    """
    return moment if connections[using].vendor == "postgresql" else for_orm(moment)
