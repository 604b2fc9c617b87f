"""The version check: one UPDATE that changes a row only if it has the version that was read."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, cast

from django.db import models
from django.db.models import F, QuerySet, Value
from django.db.models.functions import Greatest

from coordination.base.guarded_models import column_snapshots, last_read_state
from coordination.base.guarded_models.column_snapshots import Snapshot
from coordination.base.guarded_models.model_introspection import Assignment, table_of
from coordination.exceptions import ConflictError, InvalidArgument
from coordination.kernel.reprs import short_repr

FIELD = last_read_state.VERSION


def overwriting(model: type[models.Model], values: Sequence[Assignment]) -> list[Assignment]:
    """Return the column values with which `loaddata` overwrites an existing row.

    The version is set to the row's current version plus one, or to the fixture's version if that is
    higher.
    """
    field = model._meta.get_field(FIELD)
    given = [each[2] for each in values if each[0].name == FIELD]
    version = Greatest(F(FIELD) + 1, Value(max([0, *(each or 0 for each in given)])))
    others = [each for each in values if each[0].name != FIELD]
    return [*others, (cast("models.Field[Any, Any]", field), None, version)]


def bump(model: type[models.Model], using: str, rows: Iterable[models.Model]) -> None:
    """Increment the version of each instance's database row, if the row still has the version that
    was read.

    This locks the rows until the commit.

    Raises ConflictError if a row was changed or deleted. The caller must then roll back its atomic
    block.
    """
    version_model = table_of(model, FIELD)
    key = version_model._meta.pk.attname
    keys_by_version: dict[int, list[Any]] = defaultdict(list)
    for row in rows:
        keys_by_version[version_read(row, using)].append(getattr(row, key))
    for version, keys in sorted(keys_by_version.items()):
        current: QuerySet[Any] = QuerySet(version_model, using=using).filter(pk__in=keys)
        bumped = current.filter(**{FIELD: version}).update(**{FIELD: version + 1})
        if bumped < len(set(keys)):
            raise _batch_conflict(version_model, using, keys, version=version)


def version_read(row: models.Model, using: str) -> int:
    """Return the version that this instance was read with.

    Raises InvalidArgument if the instance was read without its version.

    If that version may have been rolled back, another writer could have reused its number. The row
    is then read again, and ConflictError is raised unless its version and field values match those
    that the instance read.
    """
    last_read_state.resolve(row)
    if FIELD not in row.__dict__:
        # Loading it now could return a version whose other fields this instance has never seen.
        raise InvalidArgument(
            f"{row._meta.label} {short_repr(row.pk)} was read without its version: leave it out of "
            "defer(), or name it in only(). The version field is needed to detect whether another "
            "writer has changed the row."
        )
    version = row.__dict__[FIELD]
    if isinstance(version, bool) or not isinstance(version, int) or version < 0:
        raise InvalidArgument(
            f"{row._meta.label} {short_repr(row.pk)} has the invalid version "
            f"{short_repr(version)}. The version is managed automatically; do not assign it."
        )
    if unconfirmed := last_read_state.of(row).unconfirmed:
        _confirm(row, using, unconfirmed, version=version)
    return version


def _confirm(row: models.Model, using: str, snapshot: Snapshot, *, version: int) -> None:
    # No lock is needed: the UPDATE that follows requires the same version.
    rows: QuerySet[Any] = QuerySet(type(row), using=using).filter(pk=row.pk, **{FIELD: version})
    names = [name for name in snapshot if name != FIELD]
    stored = rows.values(*names).first()
    if stored is None:
        raise conflict(type(row), using, row.pk, version=version)
    if not all(column_snapshots.equal(snapshot[name], stored[name]) for name in names):
        label = f"{row._meta.label} {short_repr(row.pk)}"
        raise ConflictError(
            f"{label} has the expected version {version}, but its values differ from those that "
            "this instance read. Saving could overwrite another change, so nothing was written. "
            "Read the row again.",
            name=label,
            store=using,
            reason="changed after it was read",
        )


def conflict(model: type[models.Model], using: str, pk: Any, *, version: int) -> ConflictError:
    """Return the ConflictError for a row, with the version that was read and the current one."""
    rows: QuerySet[Any] = QuerySet(model, using=using).filter(pk=pk)
    current = rows.values_list(FIELD, flat=True).first()
    now = "deleted meanwhile" if current is None else f"now at version {current}"
    row = f"{model._meta.label} {short_repr(pk)}"
    return ConflictError(
        f"{row} was read at version {version} and is {now}; nothing was written.",
        name=row,
        store=using,
        reason=now,
    )


def _batch_conflict(
    model: type[models.Model], using: str, keys: list[Any], *, version: int
) -> ConflictError:
    # A row that another writer moved to the next version looks like one that this call bumped.
    rows: QuerySet[Any] = QuerySet(model, using=using).filter(pk__in=keys)
    bumped = set(rows.filter(**{FIELD: version + 1}).values_list("pk", flat=True))
    moved = keys if len(keys) == 1 else [pk for pk in keys if pk not in bumped]
    if moved:
        return conflict(model, using, moved[0], version=version)
    return ConflictError(
        f"One of {len(keys)} rows of {model._meta.label} has changed since it was read at "
        f"version {version}; nothing was written.",
        name=model._meta.label,
        store=using,
        reason="moved on",
    )
