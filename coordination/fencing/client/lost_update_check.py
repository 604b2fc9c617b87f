"""Detects lost updates: rejects a save that would overwrite a change the instance has not read.

The fencing token alone cannot detect a lost update. Suppose that A's lease expires, and B acquires
the lock and reads the row. A can still write, because B's newer token is not in the row yet, and
B's save would then overwrite A's change. A save therefore also checks that the columns it writes
still have the values that the instance read.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Any

from django.db import connections, models
from django.db.models import F, QuerySet

from coordination.base.guarded_models import column_snapshots, last_read_state, user_saves
from coordination.base.guarded_models.column_snapshots import UNKNOWN, Snapshot
from coordination.base.guarded_models.model_introspection import row_key, table_of
from coordination.exceptions import ConflictError
from coordination.fencing.client.token_check import FIELD, stale_token_error
from coordination.kernel.reprs import short_repr

Fields = Sequence["models.Field[Any, Any]"]


def written_fields(row: models.Model, names: Collection[str] | None = None) -> Fields:
    """Return the fields that a save writes: those in `names`, or by default all loaded fields."""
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
    """Return `filter()` arguments that match the row only if `fields` are unchanged since the read.

    Return None if the value that was read is unknown for one of the fields, or if SQL cannot
    compare a field exactly.
    """
    snapshot, vendor = _snapshot(row, using), connections[using].vendor
    if not snapshot:
        return {}
    filters = {}
    for field in _compared(row, fields):
        if field.attname not in snapshot or not column_snapshots.is_comparable_in_sql(
            field, vendor
        ):
            return None
        filters[field.attname] = snapshot[field.attname]
    return filters


def check(rows: Sequence[Any], using: str, fields: Fields, fence: int) -> None:
    """Lock the instances' rows until the commit, and check that `fields` are unchanged in them.

    Deleted rows are skipped. Raises StaleToken if a row has a newer token than `fence`, and
    ConflictError if a column no longer has the value that the instance read.
    """
    for row in rows:
        last_read_state.resolve(row)
    rows = [row for row in rows if row.pk is not None]
    if not rows:
        return
    stored = _lock(rows, using, fields)
    for row in rows:
        values = stored.get(row_key(row, type(row)))
        if values is None:
            continue
        if values[FIELD] > fence:
            raise stale_token_error(
                type(row), using, row.pk, fence=fence, current_token=values[FIELD]
            )
        if changed := _changed(_snapshot(row, using), values, _compared(row, fields), fence):
            raise _conflict(row, using, changed)


def remember(row: models.Model, using: str, fields: Fields, *, inserted: bool = False) -> None:
    """Record the values just saved in `fields` as the instance's last known column values.

    The next save compares these with the row, to detect a change by another writer.
    """
    last_read_state.record_undo(row, using, inserted=inserted)
    baseline = last_read_state.of(row)
    snapshot = dict(baseline.snapshot)
    for field in fields:
        name = field.attname
        value = row.__dict__.get(name, UNKNOWN)
        if name in snapshot and column_snapshots.equal(snapshot[name], value):
            continue
        snapshot.pop(name, None)
        if (
            value is not UNKNOWN
            and (value := column_snapshots.stored_value(field, value)) is not UNKNOWN
        ):
            snapshot |= column_snapshots.take([(name, value)])
    baseline.snapshot = snapshot


def _snapshot(row: Any, using: str) -> Snapshot:
    return last_read_state.of(row).snapshot if row._comes_from(using) else {}


def _compared(row: models.Model, fields: Fields) -> Iterable[models.Field[Any, Any]]:
    """Yield the fields to check for lost updates.

    Skips the primary key, generated and `auto_now` fields, the token and version columns, a
    user's last login, and fields set to an F() expression on their own column.
    """
    guards: tuple[str, ...] = (
        (FIELD, last_read_state.VERSION) if last_read_state.is_versioned(row) else (FIELD,)
    )
    if user_saves.is_user(type(row)):
        guards += (user_saves.LAST_LOGIN,)
    for field in fields:
        if field.primary_key or field.generated or getattr(field, "auto_now", False):
            continue
        if field.name not in guards and not _builds_on_column(row, field):
            yield field


def _builds_on_column(row: models.Model, field: models.Field[Any, Any]) -> bool:
    value: Any = row.__dict__.get(field.attname)
    if not hasattr(value, "resolve_expression"):
        return False
    parts = value.flatten() if hasattr(value, "flatten") else [value]
    return any(part in (F(field.name), F(field.attname)) for part in parts)


def _lock(rows: Sequence[Any], using: str, fields: Fields) -> dict[Any, dict[str, Any]]:
    model = type(rows[0])
    features, home = connections[using].features, table_of(model, FIELD)
    if not features.has_select_for_update or model._meta.concrete_model._meta.parents:
        # SQLite locks only on a write. With multi-table inheritance, every writer first locks the
        # table that has the token.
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
            not column_snapshots.equal(snapshot[field.attname], stored[field.attname])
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
