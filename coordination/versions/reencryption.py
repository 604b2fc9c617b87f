"""The places that hold the values of `optimistic()`, for `concord reencrypt`."""

from functools import partial
from typing import Any

from django.db import connections
from django.db.models import JSONField, QuerySet, TextField, Value
from django.db.models.functions import Cast

from coordination import conf, registry
from coordination.connections.django_db.deadlines import atomic_with_deadline
from coordination.kernel.settings.values import DATABASE
from coordination.security.redis_scan import hash_locations
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import visit_json_text
from coordination.versions.core.types import optimistic_context
from coordination.versions.stores.backends import BACKENDS
from coordination.versions.stores.redis.store import PREFIXES
from coordination.versions.stores.tables import OptimisticValue

ROWS = 100


def locations() -> list[ValueLocation]:
    """Return the Redis stores and databases to scan when re-encrypting `optimistic()` values.

    Re-encrypting a value keeps its version, so it causes no conflict for a concurrent update.
    """
    databases = {
        store.using
        for store in conf.current().stores.values()
        if store.backend == DATABASE and registry.vendor_of(store) in BACKENDS
    }
    in_redis = hash_locations(
        "optimistic values", PREFIXES, optimistic_context, registry.redis_store
    )
    return in_redis + [
        ValueLocation(name=f"optimistic values in database {using}", scan=partial(_scan, using))
        for using in sorted(databases)
    ]


def _scan(using: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    with atomic_with_deadline(using):
        # A store that only holds locks may have none of Concord's tables.
        if OptimisticValue._meta.db_table not in connections[using].introspection.table_names():
            return ScannedBatch()
        following = _rows(using).filter(name__gt=cursor or "").order_by("name")
        page = list(following.values_list("name", "text")[:ROWS])
    batch = ScannedBatch(cursor=page[-1][0] if len(page) == ROWS else None)
    for name, text in page:
        replace = partial(_replace, using, name, text) if rewrite else None
        visit_json_text(batch, text or "null", optimistic_context(name), replace)
    return batch


def _rows(using: str) -> QuerySet[Any]:
    return OptimisticValue.objects.using(using).annotate(text=Cast("value", TextField()))


def _replace(using: str, name: str, old: str | None, new: str) -> str | None:
    row = _rows(using).filter(name=name)
    with atomic_with_deadline(using):
        if row.filter(text=old).update(value=Cast(Value(new), JSONField())):
            return new
        current: str | None = row.values_list("text", flat=True).first()
    return current
