"""Querysets of versioned models: what they write, moves the version."""

from collections.abc import Iterable
from typing import Any, Self, TypeVar

from django.db import models
from django.db.models import F, QuerySet

from coordination.connections.deadlines import answering, writing
from coordination.exceptions import InvalidArgument
from coordination.guarded_models import keeps, table_of
from coordination.versions import uncommitted
from coordination.versions.comparing import FIELD, bump
from coordination.versions.fields import SubmittedVersion

M = TypeVar("M", bound=models.Model)


class VersionedQuerySet(models.QuerySet[M]):
    """`update` moves each row's version, so whoever read it before meets a conflict.

    It compares none itself: its values are computed in the database and overwrite nothing unseen.
    `bulk_update` writes what was read, so it does compare.
    """

    _bumped = False

    def update(self, **kwargs: Any) -> int:
        """As Django's, with the next version in each row."""
        if isinstance(kwargs.get(FIELD), SubmittedVersion):
            return self._update_at(kwargs.pop(FIELD), kwargs)
        self._refuse_the_version(kwargs)
        if self._bumped:
            return super().update(**kwargs)
        self._for_write = True
        if keeps(self.model, FIELD):
            with answering(self.db):
                uncommitted.note_updated(self.model, self.db)
                return super().update(**kwargs, **{FIELD: F(FIELD) + 1})
        # In a parent's table Django would compute no F(); the rows are locked by their versions.
        home = table_of(self.model, FIELD)
        key = home._meta.pk.name
        with writing(self.db):
            uncommitted.note_updated(self.model, self.db)
            keys = list(self.order_by().values_list(key, flat=True))
            moved: QuerySet[Any] = QuerySet(home, using=self.db).filter(pk__in=keys)
            moved.update(**{FIELD: F(FIELD) + 1})
            return super(VersionedQuerySet, self.filter(**{f"{key}__in": keys})).update(**kwargs)

    def bulk_update(
        self, objs: Iterable[M], fields: Iterable[str], batch_size: int | None = None
    ) -> int:
        """Write the fields of all these rows, or of none.

        Raises ConflictError when one has moved on or is gone.
        """
        rows, names = list(objs), list(fields)
        self._refuse_the_version(names)
        self._for_write = True
        bumped = self.all()
        bumped._bumped = True
        with writing(self.db):
            bump(self.model, self.db, rows)
            written = super(VersionedQuerySet, bumped).bulk_update(rows, names, batch_size)
        # Read first: an instance may be in the list twice.
        for row, version in [(row, getattr(row, FIELD)) for row in rows]:
            uncommitted.advance(row, self.db, version=version)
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
        """As Django's; `update_conflicts` is refused."""
        if update_conflicts:
            raise InvalidArgument(
                f"{self.model._meta.label}.objects.bulk_create() cannot move versions with "
                "update_conflicts=True: use update_or_create()."
            )
        self._for_write = True
        with answering(self.db):
            rows = super().bulk_create(objs, batch_size, ignore_conflicts=ignore_conflicts)
            uncommitted.note_inserted(rows, self.db)
        return rows

    update.alters_data = bulk_update.alters_data = True  # type: ignore[attr-defined]
    bulk_create.alters_data = True  # type: ignore[attr-defined]

    def _clone(self) -> Self:
        own: Any = super()
        clone: Self = own._clone()
        clone._bumped = self._bumped
        return clone

    def _update_at(self, version: SubmittedVersion, values: dict[str, Any]) -> int:
        """Run `update(**validated_data)` of a serializer, if the row has the submitted version."""
        self._for_write = True
        written = self.filter(**{FIELD: version}).update(**values)
        if not written and (current := self.values_list(FIELD, flat=True).first()) is not None:
            version.require(self.model, current)
        return written

    def _refuse_the_version(self, names: Iterable[str]) -> None:
        if FIELD in names:
            raise InvalidArgument(
                f"The version of {self.model._meta.label} moves by itself; leave it out."
            )


VersionedManager = models.Manager.from_queryset(VersionedQuerySet)
