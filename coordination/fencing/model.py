"""`FencedModel`: rows that refuse a writer whose lock has passed on."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, ClassVar, Self

from asgiref.sync import sync_to_async
from django.core import checks
from django.db import models, router
from django.db.models.signals import class_prepared

from coordination.connections.blocks import saving
from coordination.connections.deadlines import writing
from coordination.exceptions import ConflictError, InvalidArgument, StaleToken
from coordination.fencing import comparing, overwrites
from coordination.fencing.deleting import cascading, guard
from coordination.fencing.queryset import FencedManager, FencedQuerySet
from coordination.fencing.telling import telling
from coordination.fencing.tokens import REMEDY, Fence, Token, Way, fence_of
from coordination.fencing.versioned import combine_managers
from coordination.guarded_models import Assignment, keeps, unfiltered, unguarded_managers
from coordination.guards import baselines, snapshots
from coordination.guards.model import GuardedModel


class FencedModel(GuardedModel):
    """A model whose rows remember the newest token they were written with.

    A lock is a lease: whoever was paused past it still believes that he holds. Comparing its token
    where the data is keeps him from overwriting what a later holder wrote.
    """

    fence_token = models.PositiveBigIntegerField(default=0, db_default=0, editable=False)

    objects: ClassVar[FencedManager[Any]] = FencedManager()

    _fence: Fence | None = None
    """With what it is being written right now."""

    class Meta:
        abstract = True
        # Django's own updates (`related.add()`, SET_NULL) go through the base manager.
        base_manager_name = "objects"

    def save(self, *args: Any, token: Token | None = None, **kwargs: Any) -> None:
        """Write the row with `token`: a grant, its number, or UNFENCED.

        An UNFENCED write compares nothing and leaves the token that stands.

        Raises StaleToken when a newer token has written, ConflictError when the row was deleted
        or a column to be written has changed since it was read, LockLost when the grant is lost
        already, InvalidArgument without a token. In each case nothing was written.
        """
        fence = fence_of(token, what=f"{self._meta.label}.save()")
        using = kwargs.get("using") or router.db_for_write(type(self), instance=self)
        checks_first = isinstance(fence, int) and self._needs_lock()
        with (
            telling(token),
            self._saving_to(using),
            writing(using)
            if checks_first
            else saving(type(self), using, StaleToken, ConflictError),
            self._written_with(fence),
        ):
            if checks_first:
                self._check_save(using, kwargs)
            super().save(*args, **kwargs)

    save.alters_data = True  # type: ignore[attr-defined]

    async def asave(self, *args: Any, token: Token | None = None, **kwargs: Any) -> None:
        """`save` from asynchronous code."""
        await sync_to_async(self.save)(*args, token=token, **kwargs)

    asave.alters_data = True  # type: ignore[attr-defined]

    def delete(
        self, using: Any = None, keep_parents: bool = False, *, token: Token | None = None
    ) -> tuple[int, dict[str, int]]:
        """Delete the row, and what hangs on it, with `token`. A row that is gone counts 0.

        Raises as `save`; ConflictError when a column has changed since it was read.
        """
        fence = fence_of(token, what=f"{self._meta.label}.delete()")
        assert token is not None
        using = using or router.db_for_write(type(self), instance=self)
        with writing(using), cascading(token):
            if fence is not Way.UNFENCED:
                with telling(token):
                    overwrites.check([self], using, overwrites.written_fields(self), fence)
            return super().delete(using=using, keep_parents=keep_parents)

    delete.alters_data = True  # type: ignore[attr-defined]

    async def adelete(
        self, using: Any = None, keep_parents: bool = False, *, token: Token | None = None
    ) -> tuple[int, dict[str, int]]:
        """`delete` from asynchronous code."""
        return await sync_to_async(self.delete)(using, keep_parents, token=token)

    adelete.alters_data = True  # type: ignore[attr-defined]

    @classmethod
    def from_db(cls, db: Any, field_names: Any, values: Any, *args: Any, **kwargs: Any) -> Self:
        """As Django's, with a snapshot of the values for the next save to compare."""
        instance = super().from_db(db, field_names, values, *args, **kwargs)
        baselines.of(instance).snapshot = snapshots.take(zip(field_names, values, strict=False))
        return instance

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Also: no manager of it writes without a token."""
        return [
            *super().check(**kwargs),
            *unguarded_managers(
                cls, FencedQuerySet, fault="writes without a token", id="concord.E030"
            ),
        ]

    def _needs_lock(self) -> bool:
        """Return whether one UPDATE cannot check the save: it has several tables, or two guards."""
        concrete: Any = self._meta.concrete_model
        return bool(concrete._meta.parents) or baselines.is_versioned(self)

    def _check_save(self, using: str, options: dict[str, Any]) -> None:
        assert isinstance(self._fence, int)
        if (names := options.get("update_fields")) is not None:
            names = options["update_fields"] = list(names)  # it may be a generator
        if names != [] and not options.get("force_insert"):
            overwrites.check([self], using, overwrites.written_fields(self, names), self._fence)

    @contextmanager
    def _written_with(self, fence: Fence) -> Iterator[None]:
        before = {name: self.__dict__[name] for name in ("_fence",) if name in self.__dict__}
        token = {name: self.__dict__[name] for name in (comparing.FIELD,) if name in self.__dict__}
        baseline = baselines.of(self)
        if not baseline.snapshot and not self._state.adding:
            # Pickled by an older release, or loaded past `from_db`: the token is all it knows.
            baseline.snapshot = token
        self._fence = fence
        try:
            yield
        except BaseException:
            self.__dict__.pop(comparing.FIELD, None)
            self.__dict__.update(token)
            raise
        finally:
            del self._fence
            self.__dict__.update(before)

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
        names = {*update_fields, comparing.FIELD} if update_fields else None
        fields = [each for each in overwrites.written_fields(self, names) if each.model is cls]
        inserted = not updated and keeps(cls, comparing.FIELD)
        overwrites.remember(self, using, fields, inserted=inserted)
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
        table: Any = super()

        def update(rows: Any, assignments: Sequence[Assignment]) -> Any:
            return table._do_update(
                rows, using, pk_val, assignments, update_fields, forced_update, *returning
            )

        if not keeps(base_qs.model, comparing.FIELD):
            written = update(base_qs, values)
            if not written and self._lost_parent(base_qs.model, using, comparing.FIELD):
                raise comparing.gone(type(self), using, pk_val)
            return written
        assert self._fence is not None
        rows = unfiltered(base_qs, using)
        if isinstance(self._fence, int) and not self._needs_lock():
            written = self._write_if_unchanged(rows, values, self._fence, update)
        else:
            written = comparing.write(rows, pk_val, values, self._fence, update)
        if written or (baselines.is_versioned(self) and keeps(rows.model, baselines.VERSION)):
            return written  # the version's guard reports why no row matched
        if self._was_read(using) and self._fence is not Way.RAW:
            # Inserting it again would bring back what somebody deleted, perhaps with a newer token.
            raise comparing.gone(base_qs.model, using, pk_val)
        return None

    def _write_if_unchanged(
        self, rows: Any, values: Sequence[Assignment], fence: int, update: comparing.Update
    ) -> Any:
        using, fields = rows.db, [each[0] for each in values]
        unchanged = overwrites.conditions(self, using, fields)
        if unchanged == {}:
            return comparing.write(rows, self.pk, values, fence, update)
        if unchanged is not None:
            written = comparing.try_write(rows.filter(**unchanged), values, fence, update)
            if written:
                return written
        with writing(using):
            overwrites.check([self], using, fields, fence)
            return comparing.write(rows, self.pk, values, fence, update)


def _guard(sender: type[models.Model], **_: object) -> None:
    if issubclass(sender, FencedModel):
        guard(sender)
        if baselines.is_versioned(sender):
            combine_managers(sender)


class_prepared.connect(_guard, dispatch_uid="coordination.fencing")
