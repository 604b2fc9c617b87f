"""The comparison itself: one UPDATE that changes a row only if it still has the version read."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, cast

from django.db import models
from django.db.models import F, QuerySet, Value
from django.db.models.functions import Greatest

from coordination.exceptions import ConflictError, InvalidArgument
from coordination.guarded_models import Assignment, table_of
from coordination.guards import baselines, snapshots
from coordination.guards.snapshots import Snapshot
from coordination.kernel.reprs import short_repr

FIELD = baselines.VERSION


def overwriting(model: type[models.Model], values: Sequence[Assignment]) -> list[Assignment]:
    """Return a fixture's `values` with a version that is newer than the row's. For `loaddata`."""
    field = model._meta.get_field(FIELD)
    given = [each[2] for each in values if each[0].name == FIELD]
    version = Greatest(F(FIELD) + 1, Value(max([0, *(each or 0 for each in given)])))
    others = [each for each in values if each[0].name != FIELD]
    return [*others, (cast("models.Field[Any, Any]", field), None, version)]


def bump(model: type[models.Model], using: str, rows: Iterable[models.Model]) -> None:
    """Give each row the version after the one it was read with, which locks it until the commit.

    Raises ConflictError when one has moved on or is gone; the caller's block then has to be
    rolled back.
    """
    home = table_of(model, FIELD)
    key = home._meta.pk.attname
    found: dict[int, list[Any]] = defaultdict(list)
    for row in rows:
        found[version_read(row, using)].append(getattr(row, key))
    for version, keys in sorted(found.items()):
        standing: QuerySet[Any] = QuerySet(home, using=using).filter(pk__in=keys)
        bumped = standing.filter(**{FIELD: version}).update(**{FIELD: version + 1})
        if bumped < len(set(keys)):
            raise _one_of(home, using, keys, version=version)


def version_read(row: models.Model, using: str) -> int:
    """Return the version that this instance was read with.

    Raises InvalidArgument if it was read without one, and ConflictError if the row has that version
    with other values than the instance saw.
    """
    baselines.resolve(row)
    if FIELD not in row.__dict__:
        # Reading it now would find a version whose other fields this object has never seen.
        raise InvalidArgument(
            f"{row._meta.label} {short_repr(row.pk)} was read without its version: leave it out of "
            "defer(), or name it in only()."
        )
    version = row.__dict__[FIELD]
    if isinstance(version, bool) or not isinstance(version, int) or version < 0:
        raise InvalidArgument(
            f"{row._meta.label} {short_repr(row.pk)} has the version {short_repr(version)}: it is "
            "the number that was read, and not to be set."
        )
    if unconfirmed := baselines.of(row).unconfirmed:
        _confirm(row, using, unconfirmed, version=version)
    return version


def _confirm(row: models.Model, using: str, seen: Snapshot, *, version: int) -> None:
    # No lock is needed: the UPDATE that follows requires the same version.
    rows: QuerySet[Any] = QuerySet(type(row), using=using).filter(pk=row.pk, **{FIELD: version})
    names = [name for name in seen if name != FIELD]
    stored = rows.values(*names).first()
    if stored is None:
        raise conflict(type(row), using, row.pk, version=version)
    if not all(snapshots.equal(seen[name], stored[name]) for name in names):
        label = f"{row._meta.label} {short_repr(row.pk)}"
        raise ConflictError(
            f"{label} has other values at version {version} than this instance read; nothing was "
            "written. Read the row again.",
            name=label,
            store=using,
            reason="changed after it was read",
        )


def conflict(model: type[models.Model], using: str, pk: Any, *, version: int) -> ConflictError:
    """The error that names the version read and the one that stands."""
    rows: QuerySet[Any] = QuerySet(model, using=using).filter(pk=pk)
    standing = rows.values_list(FIELD, flat=True).first()
    now = "deleted meanwhile" if standing is None else f"now at version {standing}"
    row = f"{model._meta.label} {short_repr(pk)}"
    return ConflictError(
        f"{row} was read at version {version} and is {now}; nothing was written.",
        name=row,
        store=using,
        reason=now,
    )


def _one_of(
    model: type[models.Model], using: str, keys: list[Any], *, version: int
) -> ConflictError:
    # One that others moved to the next version looks like one that was bumped just now.
    rows: QuerySet[Any] = QuerySet(model, using=using).filter(pk__in=keys)
    bumped = set(rows.filter(**{FIELD: version + 1}).values_list("pk", flat=True))
    moved = keys if len(keys) == 1 else [pk for pk in keys if pk not in bumped]
    if moved:
        return conflict(model, using, moved[0], version=version)
    return ConflictError(
        f"One of {len(keys)} rows of {model._meta.label} that were read at version {version} has "
        "moved on; nothing was written.",
        name=model._meta.label,
        store=using,
        reason="moved on",
    )
