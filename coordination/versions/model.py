"""`VersionedModel`: rows that refuse a writer who read an older version."""

from collections.abc import Sequence
from importlib.util import find_spec
from typing import Any, ClassVar, Self

from django.core import checks
from django.db import models, router
from django.db.models.signals import class_prepared

from coordination.connections.blocks import saving
from coordination.connections.deadlines import writing
from coordination.exceptions import ConflictError
from coordination.guarded_models import Assignment, keeps, unfiltered, unguarded_managers
from coordination.guards import baselines, snapshots
from coordination.guards.model import GuardedModel
from coordination.kernel.reprs import short_repr
from coordination.versions import comparing, uncommitted
from coordination.versions.fields import VersionField
from coordination.versions.queryset import VersionedManager, VersionedQuerySet


class VersionedModel(GuardedModel):
    """A model whose rows count how often they were written. Nothing is locked.

    Of two who read the same version the first to save wins; the other gets ConflictError, reads
    again and decides anew. Within `optimistic(…)` on a database store that happens by itself.
    """

    version = VersionField(default=1, db_default=1, editable=False)

    objects: ClassVar[VersionedManager[Any]] = VersionedManager()

    _has_version = True
    _raw = False
    """Whether `loaddata` is writing it right now."""

    class Meta:
        abstract = True
        # Django's own updates (`related.add()`, SET_NULL) go through the base manager.
        base_manager_name = "objects"

    def save(self, *args: Any, **kwargs: Any) -> None:
        """As Django's, if the row still has the version this object was read with.

        Raises ConflictError when it has moved on or is gone, InvalidArgument when this object was
        read without its version. In both cases nothing was written, and the object is unchanged.
        """
        using = kwargs.get("using") or router.db_for_write(type(self), instance=self)
        with self._saving_to(using), saving(type(self), using, ConflictError):
            super().save(*args, **kwargs)

    save.alters_data = True  # type: ignore[attr-defined]

    def delete(
        self, using: Any = None, keep_parents: bool = False, **kwargs: Any
    ) -> tuple[int, dict[str, int]]:
        """As Django's, if the row still has the version this object was read with.

        Raises ConflictError when it has moved on or is gone.
        """
        using = using or router.db_for_write(type(self), instance=self)
        with writing(using):
            if self.pk is not None:
                comparing.bump(type(self), using, [self])
            return super().delete(using=using, keep_parents=keep_parents, **kwargs)

    delete.alters_data = True  # type: ignore[attr-defined]

    def refresh_from_db(
        self, using: Any = None, fields: Any = None, from_queryset: Any = None
    ) -> None:
        """As Django's. Reloading some fields never combines older values with a newer version."""
        fields = None if fields is None else list(fields)
        if not fields or comparing.FIELD in fields or comparing.FIELD not in self.__dict__:
            super().refresh_from_db(using, fields, from_queryset)
            if fields and comparing.FIELD in fields:
                uncommitted.note_loaded(self)
            return
        version = self.version
        fields.append(comparing.FIELD)
        super().refresh_from_db(using, fields, from_queryset)
        if self.version < version and using is None:  # the replica is lagging
            primary = router.db_for_write(type(self), instance=self)
            if primary != self._state.db:
                super().refresh_from_db(primary, fields, from_queryset)
        self.version = min(version, self.version)

    @classmethod
    def from_db(cls, db: Any, field_names: Any, values: Any, *args: Any, **kwargs: Any) -> Self:
        """As Django's."""
        instance = super().from_db(db, field_names, values, *args, **kwargs)
        if comparing.FIELD not in instance.__dict__:
            # If the version is loaded later, the next save checks that it belongs to these values.
            baselines.of(instance).snapshot = snapshots.take(zip(field_names, values, strict=False))
        uncommitted.note_loaded(instance)
        return instance

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Also: no manager of it writes without moving the version."""
        return [
            *super().check(**kwargs),
            *unguarded_managers(
                cls, VersionedQuerySet, fault="writes without moving the version", id="concord.E031"
            ),
        ]

    # Where Django writes one table. `loaddata` calls `save_base(raw=True)` past `save`, so this is
    # the place that nothing gets around.

    def _save_table(
        self,
        raw: bool = False,
        cls: Any = None,
        force_insert: Any = False,
        force_update: bool = False,
        using: Any = None,
        update_fields: Any = None,
    ) -> bool:
        table: Any = super()
        self._raw = raw
        try:
            updated = table._save_table(raw, cls, force_insert, force_update, using, update_fields)
        finally:
            del self._raw
        if not updated and keeps(cls, comparing.FIELD):
            uncommitted.note_inserted([self], using)
        return bool(updated)

    # `returning`: Django 6 names the fields it wants back, and `_update` answers with rows.
    def _do_update(  # type: ignore[override]
        self,
        base_qs: Any,
        using: str,
        pk_val: Any,
        values: Sequence[Assignment],
        update_fields: Any,
        forced_update: Any,
        *returning: Any,
    ) -> Any:
        model = base_qs.model
        table: Any = super()
        rest = (update_fields, forced_update, *returning)
        if not keeps(model, comparing.FIELD):
            written = table._do_update(base_qs, using, pk_val, values, *rest)
            if not written and self._lost_parent(model, using, comparing.FIELD):
                version = comparing.version_read(self, using)
                raise comparing.conflict(type(self), using, self.pk, version=version)
            return written
        rows = unfiltered(base_qs, using)
        if self._raw:
            uncommitted.note_updated(model, using)
            return table._do_update(
                rows, using, pk_val, comparing.overwriting(model, values), *rest
            )
        if not self._was_read(using) and not forced_update:
            # An object made with the key of a row: overwriting what it never read is no update.
            if not models.QuerySet(model, using=using).filter(pk=pk_val).exists():
                return None
            raise ConflictError(
                f"{model._meta.label} {short_repr(pk_val)} exists already and was not read: get "
                "it, and save that.",
                name=f"{model._meta.label} {short_repr(pk_val)}",
                store=using,
                reason="it was not read",
            )
        version = comparing.version_read(self, using)
        others = [each for each in values if each[0].name != comparing.FIELD]
        following = (model._meta.get_field(comparing.FIELD), None, version + 1)
        rows = rows.filter(**{comparing.FIELD: version})
        written = table._do_update(rows, using, pk_val, [*others, following], *rest)
        if not written:
            raise comparing.conflict(model, using, pk_val, version=version)
        uncommitted.advance(self, using, version=version)
        return written


def _register_with_rest_framework(sender: type[models.Model], **_: object) -> None:
    # Not in AppConfig.ready(): a project without versioned models should not pay for the import.
    if issubclass(sender, VersionedModel) and find_spec("rest_framework") is not None:
        from coordination.versions import rest

        rest.register()


class_prepared.connect(_register_with_rest_framework, dispatch_uid="coordination.versions")
