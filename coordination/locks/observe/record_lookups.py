"""Conditions and expressions on `LockRecord`, for the admin and the dashboard."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from django.db import connections
from django.db.models import Case, DateTimeField, DurationField, Expression, Q, When
from django.db.models.fields.json import KT
from django.db.models.functions import Cast

from coordination.locks.core.choices import ResourceKind

IN_USE_OR_VIOLATED: Final = Q(disputed__gt="") | Q(holding__gt=0) | Q(waiting__gt=0)

# Every packed lock has a row here, even if its store is not in this project's settings. Each step
# skips to the next store in the bytewise index of the keys, where "!" follows the space.
_STORES: Final = """
WITH RECURSIVE stores(store) AS (
    SELECT ''::text
    UNION ALL
    SELECT (SELECT split_part(key, ' ', 1) FROM concord_lock_watch
        WHERE key ~>=~ (store || '!') ORDER BY key USING ~<~ LIMIT 1)
    FROM stores WHERE store IS NOT NULL
) SELECT store FROM stores WHERE store <> ''
UNION SELECT store FROM concord_lock_record WHERE kind = ANY(%s) AND name = ANY(%s)
"""


def has_name(names: Collection[str], using: str) -> Q:
    """Match the records or grants of the named locks. Packed ones can be found only by key."""
    if not any(names) or connections[using].vendor != "postgresql":
        return Q(key__in=[])  # other databases have no observer, and so no records
    kinds = [kind.value for kind in ResourceKind]
    with connections[using].cursor() as cursor:
        cursor.execute(_STORES, [kinds, list(names)])
        prefixes = [f"{store} {kind}" for (store,) in cursor.fetchall() for kind in kinds]
    return Q(key__in=[f"{prefix} {name}" for prefix in prefixes for name in names])


def held_duration(now: Expression) -> Case:
    """Return how long a lock's oldest holder has held it, or NULL unless it is known to be held."""
    since = Cast(KT("holders__0__since"), DateTimeField())
    return Case(When(until__gt=now, gap=False, then=now - since), output_field=DurationField())
