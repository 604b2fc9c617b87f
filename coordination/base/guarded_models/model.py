"""`GuardedModel`: an abstract Django model that remembers the row state that it last read.

`FencedModel` and `VersionedModel` both extend it, and use that state to detect write conflicts.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Self

from django.db import connections, models, router
from django.db.models.signals import class_prepared

from coordination.base.guarded_models import last_read_state, user_saves
from coordination.base.guarded_models.async_writes import awaits_writes
from coordination.base.guarded_models.model_introspection import Assignment, row_key, table_of
from coordination.exceptions import ConflictError
from coordination.kernel.reprs import short_repr

_loaded: ContextVar[list[Any] | None] = ContextVar("concord_refreshed", default=None)
"""Collects the instances that are loaded during `refresh_from_db`."""


@awaits_writes
class GuardedModel(models.Model):
    """A model whose instances remember the row state that they last read, to detect conflicts."""

    class Meta:
        abstract = True

    def __getstate__(self) -> dict[str, Any]:
        dumped = last_read_state.dump(self)
        state: dict[str, Any] = super().__getstate__()
        setattr(state["_state"], last_read_state.ATTRIBUTE, dumped)
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        own: Any = super()
        own.__setstate__(state)
        dumped = getattr(self._state, last_read_state.ATTRIBUTE, None)
        if isinstance(dumped, dict):
            last_read_state.load(self, dumped)

    def refresh_from_db(
        self, using: Any = None, fields: Any = None, *args: Any, **kwargs: Any
    ) -> None:
        """Reload the instance, and the values against which the next save checks for conflicts."""
        loaded: list[Any] = []
        last_read_state.apply_outcomes(self)
        reset = _loaded.set(loaded)
        try:
            super().refresh_from_db(using, fields, *args, **kwargs)
        finally:
            _loaded.reset(reset)
        # The other instances come from select_related(), or from code that `__init__` runs.
        for fresh in loaded:
            table: Any = fresh._meta.concrete_model
            if isinstance(self, table) and row_key(self, table) == row_key(fresh, table):
                self._refreshed(fresh)
                break

    @classmethod
    def from_db(cls, *args: Any, **kwargs: Any) -> Self:
        """Create an instance from a database row.

        If `refresh_from_db` is running, also record the new instance, so that its remembered column
        values can be copied to the instance being refreshed.
        """
        instance = super().from_db(*args, **kwargs)
        mode = kwargs.get("fetch_mode")
        if mode is not None and mode.track_peers and instance.get_deferred_fields():
            # Django 6.1's FETCH_PEERS loads deferred fields without `refresh_from_db`, so a save
            # would miss a conflict. The default mode applies instead.
            vars(instance._state).pop("fetch_mode", None)
        if (loaded := _loaded.get()) is not None:
            loaded.append(instance)
        return instance

    # `rest`: Django 6 also passes the fields to return.
    def _do_update(  # type: ignore[override]
        self,
        base_qs: Any,
        using: str,
        pk_val: Any,
        values: Sequence[Assignment],
        update_fields: Any,
        *rest: Any,
    ) -> Any:
        """Write one table's columns, without undoing a user's concurrent login or new password."""
        table: Any = super()
        if not user_saves.is_user(type(self)):
            return table._do_update(base_qs, using, pk_val, values, update_fields, *rest)
        is_named = user_saves.LAST_LOGIN in (update_fields or ())
        if not is_named and self._was_read(using) and user_saves.has_unchanged_last_login(self):
            values = [each for each in values if each[0].name != user_saves.LAST_LOGIN]
        upgrade = user_saves.hash_upgrade(self, update_fields)
        if upgrade is None or all(each[0].name != user_saves.PASSWORD for each in values):
            return table._do_update(base_qs, using, pk_val, values, update_fields, *rest)
        rows = base_qs.filter(password=upgrade.stored_hash)
        if not (written := table._do_update(rows, using, pk_val, values, update_fields, *rest)):
            name = f"{self._meta.label} {short_repr(pk_val)}"
            raise ConflictError(f"{name} has changed since it was read.", name=name, store=using)
        return written

    def _refreshed(self, fresh: GuardedModel) -> None:
        """Update the column values remembered for conflict detection, after `refresh_from_db`.

        `fresh` is the temporary instance that Django loaded. A full reload copies all its
        remembered values, and also its record of what to restore if a save is rolled back. A
        partial reload updates only the reloaded columns.
        """
        baseline, theirs = last_read_state.of(self), last_read_state.of(fresh)
        if self.get_deferred_fields() >= fresh.get_deferred_fields():
            baseline.snapshot = theirs.snapshot
            baseline.undo, baseline.unconfirmed = theirs.undo, None
            return
        baseline.snapshot = baseline.snapshot | theirs.snapshot
        baseline.undo = tuple(
            each
            if each.snapshot is None
            else each._replace(snapshot=each.snapshot | theirs.snapshot)
            for each in baseline.undo
        )

    def _comes_from(self, using: str) -> bool:
        """Return whether the instance was read from the database `using` or a replica of it."""
        source = self._state.db
        if source is None or source == using:
            return source is not None
        mirrored = connections.settings.get(source, {}).get("TEST", {}).get("MIRROR")
        return using in (mirrored, router.db_for_write(type(self), instance=self))

    def _was_read(self, using: str) -> bool:
        return not self._state.adding and self._comes_from(using)

    def _lost_parent(self, parent: type[models.Model], using: str, guard: str) -> bool:
        """Return whether an UPDATE of a parent table matched no row because that row was deleted.

        `parent` is a parent model in multi-table inheritance, and `guard` names the fencing token
        or version field. Without this check, Django would insert the deleted parent row again, and
        then insert the child rows without checking the token or version.
        """
        return self._was_read(using) and issubclass(table_of(type(self), guard), parent)

    @contextmanager
    def _saving_to(self, using: str) -> Iterator[None]:
        last_read_state.resolve(self)
        source = self._state.db
        if source == using or not self._was_read(using):
            yield
            return
        # Django would otherwise load the deferred fields from the replica and write them back.
        self._state.db = using
        try:
            yield
        except BaseException:
            self._state.db = source
            raise


def _prepare_user_model(sender: type[models.Model], **_: object) -> None:
    if issubclass(sender, GuardedModel):
        user_saves.watch_password_checks(sender)


class_prepared.connect(_prepare_user_model, dispatch_uid=__name__)
