"""Refuse a write that would overwrite a change which the instance has not read.

The token cannot show this. A holder whose lease has ended may still write until a newer token is
in the row, and by then the next holder may have read. So a save also compares the columns that it
writes with the snapshot that the instance took when it read them.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Any

from django.db import connections, models
from django.db.models import F, QuerySet

from coordination.exceptions import ConflictError
from coordination.fencing.comparing import FIELD, stale
from coordination.guarded_models import row_key, table_of
from coordination.guards import baselines, snapshots
from coordination.guards.snapshots import UNKNOWN, Snapshot
from coordination.kernel.reprs import short_repr

Fields = Sequence["models.Field[Any, Any]"]


def written_fields(row: models.Model, names: Collection[str] | None = None) -> Fields:
    """Return the fields that a save of `names`, or of all that are loaded, writes."""
    return [
        field
        for field in row._meta.concrete_fields
        if (
            field.attname in row.__dict__
            if names is None
            else field.name in names or field.attname in names
        )
    ]


def conditions(row: Any, using: str, fields: Fields) -> dict[str, Any] | None:
    """Return filters that match the row only if `fields` are unchanged; None if SQL cannot tell."""
    snapshot, vendor = _snapshot(row, using), connections[using].vendor
    if not snapshot:
        return {}
    filters = {}
    for field in _compared(row, fields):
        if field.attname not in snapshot or not snapshots.is_comparable_in_sql(field, vendor):
            return None
        filters[field.attname] = snapshot[field.attname]
    return filters


def check(rows: Sequence[Any], using: str, fields: Fields, fence: int) -> None:
    """Lock the instances' rows until the commit, and check that `fields` are unchanged in them.

    Rows that are gone are skipped. Raises StaleToken if a row has a newer token, and ConflictError
    if a column differs from the instance's snapshot.
    """
    for row in rows:
        baselines.resolve(row)
    rows = [row for row in rows if row.pk is not None]
    if not rows:
        return
    stored = _lock(rows, using, fields)
    for row in rows:
        values = stored.get(row_key(row, type(row)))
        if values is None:
            continue
        if values[FIELD] > fence:
            raise stale(type(row), using, row.pk, fence=fence, standing=values[FIELD])
        if changed := _changed(_snapshot(row, using), values, _compared(row, fields), fence):
            raise _conflict(row, using, changed)


def remember(row: models.Model, using: str, fields: Fields, *, inserted: bool = False) -> None:
    """Put the values that were just written into the instance's snapshot."""
    baselines.record_undo(row, using, inserted=inserted)
    baseline = baselines.of(row)
    snapshot = dict(baseline.snapshot)
    for field in fields:
        name = field.attname
        value = row.__dict__.get(name, UNKNOWN)
        if name in snapshot and snapshots.equal(snapshot[name], value):
            continue
        snapshot.pop(name, None)
        if value is not UNKNOWN and (value := snapshots.stored_value(field, value)) is not UNKNOWN:
            snapshot |= snapshots.take([(name, value)])
    baseline.snapshot = snapshot


def _snapshot(row: Any, using: str) -> Snapshot:
    return baselines.of(row).snapshot if row._comes_from(using) else {}


def _compared(row: models.Model, fields: Fields) -> Iterable["models.Field[Any, Any]"]:
    """Leave out the columns in which no update can be lost."""
    guards = (FIELD, baselines.VERSION) if baselines.is_versioned(row) else (FIELD,)
    for field in fields:
        if field.primary_key or field.generated or getattr(field, "auto_now", False):
            continue
        if field.name not in guards and not _builds_on_column(row, field):
            yield field


def _builds_on_column(row: models.Model, field: "models.Field[Any, Any]") -> bool:
    value: Any = row.__dict__.get(field.attname)
    if not hasattr(value, "resolve_expression"):
        return False
    parts = value.flatten() if hasattr(value, "flatten") else [value]
    return any(part in (F(field.name), F(field.attname)) for part in parts)


def _lock(rows: Sequence[Any], using: str, fields: Fields) -> dict[Any, dict[str, Any]]:
    model = type(rows[0])
    features, home = connections[using].features, table_of(model, FIELD)
    if not features.has_select_for_update or model._meta.concrete_model._meta.parents:
        # SQLite locks only for a write. Of several tables, every writer locks the token's first.
        tokens: QuerySet[Any] = QuerySet(home, using=using)
        tokens.filter(pk__in=[row_key(row, home) for row in rows]).update(**{FIELD: F(FIELD)})
    found: QuerySet[Any] = QuerySet(model, using=using).filter(pk__in=[row.pk for row in rows])
    found = found.select_for_update(no_key=features.has_select_for_no_key_update).order_by()
    names = {FIELD, *(field.attname for field in fields)}
    return {values["pk"]: values for values in found.values("pk", *names)}


def _changed(
    snapshot: Snapshot, stored: dict[str, Any], fields: Iterable[Any], fence: int
) -> list[str]:
    # Without a snapshot of a column, only the token shows that another holder has written.
    written_by_another = stored[FIELD] not in (snapshot.get(FIELD, stored[FIELD]), fence)
    return [
        field.name
        for field in fields
        if (
            not snapshots.equal(snapshot[field.attname], stored[field.attname])
            if field.attname in snapshot
            else written_by_another
        )
    ]


def _conflict(row: models.Model, using: str, changed: list[str]) -> ConflictError:
    name = f"{row._meta.label} {short_repr(row.pk)}"
    reason = f"{', '.join(changed)} changed after it was read"
    return ConflictError(
        f"{name}: {reason}; nothing was written. Read the row again with "
        "objects.fenced(grant).claim() and repeat the change.",
        name=name,
        store=using,
        reason=reason,
    )
