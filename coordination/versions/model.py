"""Defines `VersionedModel`, which rejects a save if the row has changed since it was read."""

from collections.abc import Sequence
from contextlib import suppress
from importlib.util import find_spec
from typing import Any, ClassVar, Self

from django.core import checks
from django.db import models, router
from django.db.models.signals import class_prepared

from coordination.base.guarded_models import column_snapshots, last_read_state, user_saves
from coordination.base.guarded_models.managers import guard_managers, unguarded_managers
from coordination.base.guarded_models.model import GuardedModel
from coordination.base.guarded_models.model_introspection import (
    Assignment,
    has_column,
    unfiltered,
)
from coordination.connections.django_db.atomic_blocks import guarded_save
from coordination.connections.django_db.deadlines import atomic_with_deadline
from coordination.exceptions import ConflictError
from coordination.kernel.reprs import short_repr
from coordination.optional_packages import UnusablePackage
from coordination.versions.client import uncommitted_versions, version_check
from coordination.versions.fields import VersionField
from coordination.versions.queryset import VersionedManager, VersionedQuerySet


class VersionedModel(GuardedModel):
    """A model with optimistic locking: each write increments the row's version.

    Of two writers that read the same version, the second gets ConflictError. `optimistic()` on a
    database store retries it.
    """

    version = VersionField(default=1, db_default=1, editable=False)

    objects: ClassVar[VersionedManager[Any]] = VersionedManager()

    _has_version = True
    _raw = False
    """Whether `loaddata` is saving the instance."""

    class Meta:
        abstract = True
        # Django's own updates (`related.add()`, SET_NULL) go through the base manager.
        base_manager_name = "objects"

    def save(self, *args: Any, **kwargs: Any) -> None:
        """Save the row if it still has the version that this instance was read with.

        Raises ConflictError if the row was changed or deleted, and InvalidArgument if the instance
        was read without its version. In both cases nothing is written and the instance is
        unchanged.
        """
        using = kwargs.get("using") or router.db_for_write(type(self), instance=self)
        with (
            user_saves.yielding_upgrade(self, using, kwargs.get("update_fields")),
            self._saving_to(using),
            guarded_save(type(self), using, ConflictError),
        ):
            super().save(*args, **kwargs)

    save.alters_data = True  # type: ignore[attr-defined]

    def delete(
        self, using: Any = None, keep_parents: bool = False, **kwargs: Any
    ) -> tuple[int, dict[str, int]]:
        """Delete the row if it still has the version that this instance was read with.

        Raises ConflictError if the row was changed or deleted.
        """
        using = using or router.db_for_write(type(self), instance=self)
        with atomic_with_deadline(using):
            if self.pk is not None:
                version_check.bump(type(self), using, [self])
                # Another base's `delete()` may keep the row, and save it as deleted.
                uncommitted_versions.advance(self, using, version=self.version)
            return super().delete(using=using, keep_parents=keep_parents, **kwargs)

    delete.alters_data = True  # type: ignore[attr-defined]

    def refresh_from_db(
        self, using: Any = None, fields: Any = None, from_queryset: Any = None
    ) -> None:
        """Reload the instance.

        Reloading only some `fields` does not advance the instance's version, because its other
        fields may be stale.
        """
        fields = None if fields is None else list(fields)
        if not fields or version_check.FIELD in fields or version_check.FIELD not in self.__dict__:
            super().refresh_from_db(using, fields, from_queryset)
            if fields and version_check.FIELD in fields:
                uncommitted_versions.note_loaded(self)
            return
        version = self.version
        fields.append(version_check.FIELD)
        super().refresh_from_db(using, fields, from_queryset)
        if self.version < version and using is None:  # the replica is lagging
            primary = router.db_for_write(type(self), instance=self)
            if primary != self._state.db:
                super().refresh_from_db(primary, fields, from_queryset)
        self.version = min(version, self.version)

    @classmethod
    def from_db(cls, db: Any, field_names: Any, values: Any, *args: Any, **kwargs: Any) -> Self:
        """Create an instance from a database row, as Django does.

        If the version field is deferred, or was written by a transaction that is still open, also
        record the data that a later `save()` needs to detect a conflict.
        """
        instance = super().from_db(db, field_names, values, *args, **kwargs)
        if version_check.FIELD not in instance.__dict__:
            # If the version is loaded later, the next save checks that it belongs to these values.
            last_read_state.of(instance).snapshot = column_snapshots.take(
                zip(field_names, values, strict=False)
            )
        if user_saves.is_user(cls):
            user_saves.remember_last_login(instance)
        uncommitted_versions.note_loaded(instance)
        return instance

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run Django's model checks, and report managers that do not increment row versions."""
        return [
            *super().check(**kwargs),
            *unguarded_managers(
                cls,
                VersionedQuerySet,
                problem="writes without incrementing the version",
                id="concord.E031",
            ),
        ]

    # Django calls this for each table that it writes. `loaddata` skips `save` and calls
    # `save_base(raw=True)`, so this is the only hook that every save passes through.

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
        if not updated and has_column(cls, version_check.FIELD):
            uncommitted_versions.note_inserted([self], using)
        is_named = update_fields is None or user_saves.LAST_LOGIN in update_fields
        if user_saves.is_user(type(self)) and has_column(cls, user_saves.LAST_LOGIN) and is_named:
            last_read_state.record_undo(self, using)
            user_saves.remember_last_login(self)
        return bool(updated)

    # `returning`: Django 6 passes the fields to return, and `_update` then returns rows.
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
        if not has_column(model, version_check.FIELD):
            written = table._do_update(base_qs, using, pk_val, values, *rest)
            if not written and self._lost_parent(model, using, version_check.FIELD):
                version = version_check.version_read(self, using)
                raise version_check.conflict(type(self), using, self.pk, version=version)
            return written
        rows = unfiltered(base_qs, using)
        if self._raw:
            uncommitted_versions.note_updated(model, using)
            return table._do_update(
                rows, using, pk_val, version_check.overwriting(model, values), *rest
            )
        if user_saves.writes_only(self, update_fields, [user_saves.LAST_LOGIN]):
            return table._do_update(rows, using, pk_val, values, *rest)
        if not self._was_read(using) and not forced_update:
            # The instance was built with a primary key. It must not overwrite a row that it never
            # read.
            if not models.QuerySet(model, using=using).filter(pk=pk_val).exists():
                return None
            raise ConflictError(
                f"{model._meta.label} {short_repr(pk_val)} exists already, and this instance was "
                "not loaded from that row. Load the row, then change and save that instance.",
                name=f"{model._meta.label} {short_repr(pk_val)}",
                store=using,
                reason="it was not read",
            )
        version = version_check.version_read(self, using)
        others = [each for each in values if each[0].name != version_check.FIELD]
        following = (model._meta.get_field(version_check.FIELD), None, version + 1)
        rows = rows.filter(**{version_check.FIELD: version})
        written = table._do_update(rows, using, pk_val, [*others, following], *rest)
        if not written:
            raise version_check.conflict(model, using, pk_val, version=version)
        uncommitted_versions.advance(self, using, version=version)
        return written


def _prepare(sender: type[models.Model], **_: object) -> None:
    if not issubclass(sender, VersionedModel):
        return
    guard_managers(sender, VersionedQuerySet)
    # Not in AppConfig.ready(): a project without versioned models should not pay for the import.
    if find_spec("rest_framework") is not None:
        with suppress(UnusablePackage):  # the project cannot have a serializer either
            from coordination.versions import rest

            rest.register()


class_prepared.connect(_prepare, dispatch_uid="coordination.versions")
