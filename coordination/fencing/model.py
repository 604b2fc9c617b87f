"""`FencedModel`: rows that reject writes from a former holder of a lock."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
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
from coordination.connections.thread_pools import run_in_orm_thread
from coordination.exceptions import ConflictError, InvalidArgument, StaleToken
from coordination.fencing.client import lost_update_check, token_check, user_writes
from coordination.fencing.client.cascade_deletes import cascading, guard_deletes
from coordination.fencing.client.stale_write_reports import report_stale_writes
from coordination.fencing.queryset import FencedManager, FencedQuerySet
from coordination.fencing.tokens import REMEDY, UNFENCED, Fence, Token, Way, validate_token
from coordination.fencing.versioned import FencedVersionedQuerySet


class FencedModel(GuardedModel):
    """A model whose rows store the newest fencing token that wrote them.

    A write with an older token fails, so a paused lock holder cannot overwrite a later holder's
    write.
    """

    fence_token = models.PositiveBigIntegerField(default=0, db_default=0, editable=False)

    objects: ClassVar[FencedManager[Any]] = FencedManager()

    _fence: Fence | None = None
    """The token of the save in progress."""

    class Meta:
        abstract = True
        # Django's own updates (`related.add()`, SET_NULL) go through the base manager.
        base_manager_name = "objects"

    def save(self, *args: Any, token: Token | None = None, **kwargs: Any) -> None:
        """Save the row. `token` is a grant, its token number, or UNFENCED.

        An UNFENCED save compares nothing and leaves the row's token unchanged. A user model needs
        no token to create a user, or to change only the password or the last login.

        Raises StaleToken if a newer token has written, ConflictError if the row was deleted or a
        written column has changed since it was read, LockLost if the grant is already lost, and
        InvalidArgument without a token. Nothing is written in these cases.
        """
        if token is None and (options := user_writes.tokenless_options(self, kwargs)) is not None:
            token = UNFENCED
            kwargs = options
        fence = validate_token(token, what=f"{self._meta.label}.save()")
        using = kwargs.get("using") or router.db_for_write(type(self), instance=self)
        checks_first = isinstance(fence, int) and self._needs_lock()
        with (
            user_saves.yielding_upgrade(self, using, kwargs.get("update_fields")),
            report_stale_writes(token),
            self._saving_to(using),
            atomic_with_deadline(using)
            if checks_first
            else guarded_save(type(self), using, StaleToken, ConflictError),
            self._written_with(fence),
        ):
            if checks_first:
                self._check_save(using, kwargs)
            super().save(*args, **kwargs)

    save.alters_data = True  # type: ignore[attr-defined]

    async def asave(self, *args: Any, token: Token | None = None, **kwargs: Any) -> None:
        """Async version of `save`."""
        await run_in_orm_thread(partial(self.save, *args, token=token, **kwargs))

    asave.alters_data = True  # type: ignore[attr-defined]

    def delete(
        self, using: Any = None, keep_parents: bool = False, *, token: Token | None = None
    ) -> tuple[int, dict[str, int]]:
        """Delete the row, and the rows that cascade from it, after checking `token` against each.

        If the row is already deleted, the returned count is 0. Otherwise this raises the same
        errors as `save`, including ConflictError if any loaded column has changed since it was
        read.
        """
        fence = validate_token(token, what=f"{self._meta.label}.delete()")
        assert token is not None
        using = using or router.db_for_write(type(self), instance=self)
        with atomic_with_deadline(using), cascading(token):
            if fence is not Way.UNFENCED:
                with report_stale_writes(token):
                    lost_update_check.check(
                        [self], using, lost_update_check.written_fields(self), fence
                    )
            return super().delete(using=using, keep_parents=keep_parents)

    delete.alters_data = True  # type: ignore[attr-defined]

    async def adelete(
        self, using: Any = None, keep_parents: bool = False, *, token: Token | None = None
    ) -> tuple[int, dict[str, int]]:
        """Async version of `delete`."""
        return await run_in_orm_thread(partial(self.delete, using, keep_parents, token=token))

    adelete.alters_data = True  # type: ignore[attr-defined]

    @classmethod
    def from_db(cls, db: Any, field_names: Any, values: Any, *args: Any, **kwargs: Any) -> Self:
        """Create an instance from a database row, and remember the column values that were loaded.

        The next save compares these with the row, to detect a change by another writer.
        """
        instance = super().from_db(db, field_names, values, *args, **kwargs)
        last_read_state.of(instance).snapshot = column_snapshots.take(
            zip(field_names, values, strict=False)
        )
        return instance

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run Django's checks, and check that no manager can write without a token."""
        return [
            *super().check(**kwargs),
            *unguarded_managers(
                cls, FencedQuerySet, problem="writes without a token", id="concord.E030"
            ),
        ]

    def _needs_lock(self) -> bool:
        """Return whether a save must lock the row and check its token in a separate query first.

        This is needed with multi-table inheritance, and for a model that is also versioned. Other
        models check the token and write in a single UPDATE.
        """
        concrete: Any = self._meta.concrete_model
        return bool(concrete._meta.parents) or last_read_state.is_versioned(self)

    def _check_save(self, using: str, options: dict[str, Any]) -> None:
        assert isinstance(self._fence, int)
        if (names := options.get("update_fields")) is not None:
            names = options["update_fields"] = list(names)  # it may be a generator
        if names != [] and not options.get("force_insert"):
            lost_update_check.check(
                [self], using, lost_update_check.written_fields(self, names), self._fence
            )

    @contextmanager
    def _written_with(self, fence: Fence) -> Iterator[None]:
        before = {name: self.__dict__[name] for name in ("_fence",) if name in self.__dict__}
        token = {
            name: self.__dict__[name] for name in (token_check.FIELD,) if name in self.__dict__
        }
        baseline = last_read_state.of(self)
        if not baseline.snapshot and not self._state.adding:
            # Pickled by an older release, or loaded without `from_db`: only the token is known.
            baseline.snapshot = token
        self._fence = fence
        try:
            yield
        except BaseException:
            self.__dict__.pop(token_check.FIELD, None)
            self.__dict__.update(token)
            raise
        finally:
            del self._fence
            self.__dict__.update(before)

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
        arguments = (raw, cls, force_insert, force_update, using, update_fields)
        if raw:
            with self._written_with(Way.RAW):
                updated = table._save_table(*arguments)
        elif self._fence is None:
            raise InvalidArgument(f"{self._meta.label}.save_base() needs a token: {REMEDY}.")
        else:
            if isinstance(self._fence, int):
                self.fence_token = self._fence
            updated = table._save_table(*arguments)
        names = {*update_fields, token_check.FIELD} if update_fields else None
        fields = [
            each for each in lost_update_check.written_fields(self, names) if each.model is cls
        ]
        inserted = not updated and has_column(cls, token_check.FIELD)
        lost_update_check.remember(self, using, fields, inserted=inserted)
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
        table: Any = super()

        def update(rows: Any, assignments: Sequence[Assignment]) -> Any:
            return table._do_update(
                rows, using, pk_val, assignments, update_fields, forced_update, *returning
            )

        if not has_column(base_qs.model, token_check.FIELD):
            written = update(base_qs, values)
            if not written and self._lost_parent(base_qs.model, using, token_check.FIELD):
                raise token_check.deleted_row_error(type(self), using, pk_val)
            return written
        assert self._fence is not None
        rows = unfiltered(base_qs, using)
        if isinstance(self._fence, int) and not self._needs_lock():
            written = self._write_if_unchanged(rows, values, self._fence, update)
        else:
            written = token_check.write(rows, pk_val, values, self._fence, update)
        if written or (
            last_read_state.is_versioned(self) and has_column(rows.model, last_read_state.VERSION)
        ):
            return written  # VersionedModel reports why no row matched
        if self._was_read(using) and self._fence is not Way.RAW:
            # Inserting it again would undo a delete, which may have used a newer token.
            raise token_check.deleted_row_error(base_qs.model, using, pk_val)
        return None

    def _write_if_unchanged(
        self, rows: Any, values: Sequence[Assignment], fence: int, update: token_check.Update
    ) -> Any:
        using, fields = rows.db, [each[0] for each in values]
        unchanged = lost_update_check.conditions(self, using, fields)
        if unchanged == {}:
            return token_check.write(rows, self.pk, values, fence, update)
        if unchanged is not None:
            written = token_check.try_write(rows.filter(**unchanged), values, fence, update)
            if written:
                return written
        with atomic_with_deadline(using):
            lost_update_check.check([self], using, fields, fence)
            return token_check.write(rows, self.pk, values, fence, update)


def _guard(sender: type[models.Model], **_: object) -> None:
    if issubclass(sender, FencedModel):
        guard_deletes(sender)
        is_versioned = last_read_state.is_versioned(sender)
        guard_managers(sender, FencedVersionedQuerySet if is_versioned else FencedQuerySet)


class_prepared.connect(_guard, dispatch_uid="coordination.fencing")
