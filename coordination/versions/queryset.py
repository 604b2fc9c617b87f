"""The queryset of versioned models, whose writes increment the version.

Pickled querysets refer to this module and to `_bumped`, so neither may be renamed.
"""

from collections.abc import Iterable
from typing import Any, Self

from django.db import models
from django.db.models import F, QuerySet

from coordination.base.guarded_models.async_writes import awaits_writes
from coordination.base.guarded_models.model_introspection import has_column, table_of
from coordination.connections.django_db.deadlines import (
    atomic_with_deadline,
    claim_inner_atomic,
    translate_timeouts,
)
from coordination.exceptions import InvalidArgument
from coordination.kernel.iterables import list_of
from coordination.versions.client import uncommitted_versions
from coordination.versions.client.version_check import FIELD, bump
from coordination.versions.fields import SubmittedVersion


@awaits_writes
class VersionedQuerySet[M: models.Model](models.QuerySet[M]):
    """A queryset whose writes increment each row's version.

    Only `bulk_update` also checks versions, because it writes the values of loaded instances.
    """

    _bumped = False

    def update(self, **kwargs: Any) -> int:
        """Update the rows and increment their versions."""
        if isinstance(kwargs.get(FIELD), SubmittedVersion):
            return self._update_at(kwargs.pop(FIELD), kwargs)
        self._reject_version_field(kwargs)
        if self._bumped:
            return super().update(**kwargs)
        self._for_write = True
        if has_column(self.model, FIELD):
            with translate_timeouts(self.db):
                uncommitted_versions.note_updated(self.model, self.db)
                return super().update(**kwargs, **{FIELD: F(FIELD) + 1})
        # Django cannot use F() on a parent's table, so increment there first, which locks the rows.
        home = table_of(self.model, FIELD)
        key = home._meta.pk.name
        with atomic_with_deadline(self.db):
            uncommitted_versions.note_updated(self.model, self.db)
            keys = list(self.order_by().values_list(key, flat=True))
            moved: QuerySet[Any] = QuerySet(home, using=self.db).filter(pk__in=keys)
            moved.update(**{FIELD: F(FIELD) + 1})
            return super(VersionedQuerySet, self.filter(**{f"{key}__in": keys})).update(**kwargs)

    def bulk_update(
        self, objs: Iterable[M], fields: Iterable[str], batch_size: int | None = None
    ) -> int:
        """Update the fields of all these rows atomically.

        Raises ConflictError if a row was changed or deleted after its instance was read.
        """
        rows = list_of(objs, what="objs")
        names = list_of(fields, what="fields")
        self._reject_version_field(names)
        self._for_write = True
        bumped = self.all()
        bumped._bumped = True
        with atomic_with_deadline(self.db):
            bump(self.model, self.db, rows)
            written = super(VersionedQuerySet, bumped).bulk_update(rows, names, batch_size)
        # Read first: an instance may be in the list twice.
        for row, version in [(row, getattr(row, FIELD)) for row in rows]:
            uncommitted_versions.advance(row, self.db, version=version)
        return written

    def bulk_create(
        self,
        objs: Iterable[M],
        batch_size: int | None = None,
        ignore_conflicts: bool = False,
        update_conflicts: bool = False,
        update_fields: Any = None,
        unique_fields: Any = None,
    ) -> list[M]:
        """Insert the rows. `update_conflicts` is not supported."""
        if update_conflicts:
            raise InvalidArgument(
                f"{self.model._meta.label}.objects.bulk_create() cannot increment versions when "
                "update_conflicts=True. Use update_or_create() instead."
            )
        objs = list_of(objs, what="objs")
        self._for_write = True
        with claim_inner_atomic(self.db):
            rows = super().bulk_create(objs, batch_size, ignore_conflicts=ignore_conflicts)
            uncommitted_versions.note_inserted(rows, self.db)
        return rows

    def get_or_create(self, *args: Any, **kwargs: Any) -> tuple[M, bool]:
        """Get or create a row, with the connection errors of `save()`."""
        self._for_write = True
        with claim_inner_atomic(self.db):
            return super().get_or_create(*args, **kwargs)

    def update_or_create(self, *args: Any, **kwargs: Any) -> tuple[M, bool]:
        """Update or create a row, with the connection errors of `save()`."""
        self._for_write = True
        with atomic_with_deadline(self.db):
            return super().update_or_create(*args, **kwargs)

    def delete(self) -> tuple[int, dict[str, int]]:
        """Delete the rows, with the connection errors of `save()`."""
        self._for_write = True
        with claim_inner_atomic(self.db):
            return super().delete()

    delete.alters_data = delete.queryset_only = True  # type: ignore[attr-defined]
    update.alters_data = bulk_update.alters_data = True  # type: ignore[attr-defined]
    bulk_create.alters_data = True  # type: ignore[attr-defined]

    def _clone(self) -> Self:
        own: Any = super()
        clone: Self = own._clone()
        clone._bumped = self._bumped
        return clone

    def _update_at(self, version: SubmittedVersion, values: dict[str, Any]) -> int:
        """Update the rows that still have the version a client submitted, and return their number.

        This handles a serializer's `update(**validated_data)`. Raises ConflictError if nothing was
        updated because the row has another version.
        """
        self._for_write = True
        written = self.filter(**{FIELD: version}).update(**values)
        if not written and (current := self.values_list(FIELD, flat=True).first()) is not None:
            version.require(self.model, current)
        return written

    def _reject_version_field(self, names: Iterable[str]) -> None:
        if FIELD in names:
            raise InvalidArgument(
                f"The version of {self.model._meta.label} is incremented automatically. Leave it "
                "out of the fields to update."
            )


VersionedManager = models.Manager.from_queryset(VersionedQuerySet)
