"""The queryset of `FencedModel`, whose writes need the fencing token of a lock.

Pickled querysets refer to this module and to `_token`, so neither may be renamed.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, Literal, Self

from django.db import models
from django.db.models.utils import resolve_callables

from coordination.base.guarded_models.async_writes import awaits_writes
from coordination.base.guarded_models.model_introspection import table_of
from coordination.base.guarded_models.user_saves import is_user
from coordination.connections.django_db.deadlines import (
    atomic_with_deadline,
    claim_inner_atomic,
    translate_timeouts,
)
from coordination.connections.thread_pools import run_in_orm_thread
from coordination.exceptions import InvalidArgument
from coordination.fencing.client import lost_update_check
from coordination.fencing.client.cascade_deletes import cascade_token, cascading
from coordination.fencing.client.stale_write_reports import report_stale_writes
from coordination.fencing.client.token_check import FIELD, claim
from coordination.fencing.tokens import UNFENCED, Token, Way, validate_token
from coordination.kernel.iterables import list_of


@awaits_writes
class FencedQuerySet[M: models.Model](models.QuerySet[M]):
    """A queryset whose write methods raise InvalidArgument unless `fenced(grant)` comes first.

    `update`, `bulk_update` and `delete` are atomic: a row with a newer token raises StaleToken, and
    the call's earlier writes are rolled back.
    """

    _token: Token | None = None

    def fenced(self, token: Token) -> Self:
        """Return a copy that writes with `token`: a grant, its token number, or UNFENCED."""
        validate_token(token, what=f"{self.model._meta.label}.objects.fenced()")
        clone: Self = self.all()
        clone._token = token
        return clone

    def claim(self, *args: Any, **kwargs: Any) -> M:
        """Write the fencing token to one row, then `get` that row from the primary database.

        Earlier lock holders can then no longer change the row. Raises StaleToken if the row has a
        newer token, and DoesNotExist or MultipleObjectsReturned.
        """
        fence = self._fence("claim()")
        rows = self.filter(*args, **kwargs)
        rows._for_write = True
        with translate_timeouts(rows.db):
            if fence is UNFENCED:
                return rows.get()
            name = table_of(self.model, FIELD)._meta.pk.name
            key = rows.values_list(name, flat=True).get()
            with report_stale_writes(self._token):
                claim(self.model, rows.db, [key], fence)
            return rows.get(**{name: key})

    async def aclaim(self, *args: Any, **kwargs: Any) -> M:
        """Async version of `claim`."""
        return await run_in_orm_thread(partial(self.claim, *args, **kwargs))

    claim.alters_data = aclaim.alters_data = True  # type: ignore[attr-defined]

    def create(self, **kwargs: Any) -> M:
        """Insert a row with the queryset's token. A new user needs none."""
        if not is_user(self.model):
            self._fence("create()")
        row = self.model(**kwargs)
        self._for_write = True
        row.save(force_insert=True, using=self.db, token=self._token)  # type: ignore[call-arg]
        return row

    def get_or_create(
        self, defaults: Mapping[str, Any] | None = None, **kwargs: Any
    ) -> tuple[M, bool]:
        """Get or create a row. `fenced(token)` must be called first, even if the row exists."""
        if not is_user(self.model):
            self._fence("get_or_create()")
        self._for_write = True
        with claim_inner_atomic(self.db):
            return super().get_or_create(defaults, **kwargs)

    def update_or_create(
        self,
        defaults: Mapping[str, Any] | None = None,
        create_defaults: Mapping[str, Any] | None = None,
        **kwargs: Any,
    ) -> tuple[M, bool]:
        """Update or create a row. An update saves all of the row's fields."""
        self._fence("update_or_create()")
        defaults = defaults or {}
        self._for_write = True
        with atomic_with_deadline(self.db):
            locked = self.select_for_update()
            row, created = locked.get_or_create(
                defaults if create_defaults is None else create_defaults, **kwargs
            )
            if not created:
                for name, value in resolve_callables(defaults):
                    setattr(row, name, value)
                row.save(using=self.db, token=self._token)  # type: ignore[call-arg]
        return row, created

    def bulk_create(
        self,
        objs: Iterable[M],
        batch_size: int | None = None,
        ignore_conflicts: bool = False,
        update_conflicts: bool = False,
        update_fields: Any = None,
        unique_fields: Any = None,
    ) -> list[M]:
        """Insert rows with the queryset's token. `update_conflicts` is not supported."""
        fence = self._fence("bulk_create()")
        if update_conflicts:
            raise InvalidArgument(
                f"{self._method_name('bulk_create()')} cannot check fencing tokens when "
                "update_conflicts=True. Use fenced(grant).update_or_create() instead."
            )
        rows = list_of(objs, what="objs")
        if fence is not UNFENCED:
            for row in rows:
                setattr(row, FIELD, fence)
        self._for_write = True
        with claim_inner_atomic(self.db):
            created = super().bulk_create(rows, batch_size, ignore_conflicts=ignore_conflicts)
            for row in created:
                lost_update_check.remember(
                    row, self.db, lost_update_check.written_fields(row), inserted=True
                )
        return created

    def bulk_update(
        self, objs: Iterable[M], fields: Iterable[str], batch_size: int | None = None
    ) -> int:
        """Update the fields of all these rows atomically.

        Raises ConflictError if one of the columns has changed since it was read.
        """
        fence = self._fence("bulk_update()")
        rows = list_of(objs, what="objs")
        names = list_of(fields, what="fields")
        self._reject_token_field(names)
        self._for_write = True
        columns = lost_update_check.written_fields(rows[0], names) if rows else []
        with atomic_with_deadline(self.db):
            if fence is not UNFENCED:
                with report_stale_writes(self._token):
                    lost_update_check.check(rows, self.db, columns, fence)
            written = super().bulk_update(rows, names, batch_size)
        for row in rows:
            if fence is not UNFENCED:
                setattr(row, FIELD, fence)
            lost_update_check.remember(
                row, self.db, lost_update_check.written_fields(row, [*names, FIELD])
            )
        return written

    def update(self, **kwargs: Any) -> int:
        """Update all matching rows atomically, and return their number.

        Without `fenced()`, the token is that of `cascading()`, because Django calls this for
        `SET_NULL`. Without either, raises InvalidArgument if a row matches.
        """
        self._for_write = True
        if self._token is None:
            cascade = cascade_token()
            if cascade is not None:
                return self.fenced(cascade).update(**kwargs)
            if not self.exists():
                return 0
        fence = self._fence("update()")
        self._reject_token_field(kwargs)
        if fence is UNFENCED:
            with translate_timeouts(self.db):
                return super().update(**kwargs)
        with atomic_with_deadline(self.db):
            # Claim the rows by key first. Django may put an UPDATE's conditions in a subquery,
            # which PostgreSQL does not evaluate again after waiting for another writer.
            keys = self._claim(fence)
            name = f"{table_of(self.model, FIELD)._meta.pk.name}__in"
            return super(FencedQuerySet, self.filter(**{name: keys})).update(**kwargs)

    def delete(self) -> tuple[int, dict[str, int]]:
        """Delete all matching rows atomically."""
        fence = self._fence("delete()")
        assert self._token is not None
        self._for_write = True
        with atomic_with_deadline(self.db), cascading(self._token) as deletion:
            if fence is not UNFENCED:
                deletion.claim(self.model, self.db, self._keys())
            return super().delete()

    def _clone(self) -> Self:
        own: Any = super()
        clone: Self = own._clone()
        clone._token = self._token
        return clone

    def _fence(self, method: str) -> int | Literal[Way.UNFENCED]:
        if self._token is None:
            raise InvalidArgument(
                f"{self._method_name(method)} needs a token: call "
                f".fenced(grant).{method[:-1]}…) with the "
                "grant of the lock that guards these rows, or .fenced(UNFENCED) to write without "
                "checking a fencing token."
            )
        return validate_token(self._token, what=self._method_name(method))

    def _claim(self, fence: int) -> list[Any]:
        keys = self._keys()
        with report_stale_writes(self._token):
            claim(self.model, self.db, keys, fence)
        return keys

    def _keys(self) -> list[Any]:
        key = table_of(self.model, FIELD)._meta.pk.name
        return list(self.order_by().values_list(key, flat=True))

    def _reject_token_field(self, names: Iterable[str]) -> None:
        if FIELD in names:
            raise InvalidArgument(
                f"{FIELD} of {self.model._meta.label} is set by fenced(). Leave it out of the "
                "fields to update."
            )

    def _method_name(self, method: str) -> str:
        return f"{self.model._meta.label}.objects.{method}"


FencedManager = models.Manager.from_queryset(FencedQuerySet)
