"""The base class of the read models whose routine records are packed into batches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar

from django.db import connections, models, router

from coordination.base.observer.storage.record_format import BATCHES, RecordFormat
from coordination.base.observer.storage.record_moves import remove_sql
from coordination.base.observer.storage.record_queries import PackedQuery, batch_condition
from coordination.connections.django_db.own_atomic import OwnAtomic


class PackedQuerySet(models.QuerySet[Any]):
    """Reads rows and packed records alike. A write first turns its packed records into rows."""

    def __init__(self, model: Any = None, query: Any = None, *args: Any, **kwargs: Any) -> None:
        super().__init__(model, query or PackedQuery(model), *args, **kwargs)

    def count(self) -> int:
        query = self.query
        is_whole = not (query.where or query.is_sliced or query.distinct or query.combinator)
        if not is_whole or query.annotations or connections[self.db].vendor != "postgresql":
            return super().count()
        table = self.model.packing.table
        with connections[self.db].cursor() as cursor:
            cursor.execute(
                f"SELECT (SELECT count(*) FROM {table}) + coalesce(sum(size), 0)"  # noqa: S608
                f" FROM {BATCHES} WHERE source = '{table}'"
            )
            return int(cursor.fetchone()[0])

    def update(self, **kwargs: Any) -> int:
        with self._as_rows():
            return super().update(**kwargs)

    def delete(self) -> tuple[int, dict[str, int]]:
        with self._as_rows():
            return super().delete()

    delete.queryset_only = True  # type: ignore[attr-defined]

    def _update(self, *args: Any, **kwargs: Any) -> Any:
        """Update a record for `Model.save()` or `loaddata`."""
        with self._as_rows():
            return super()._update(*args, **kwargs)  # type: ignore[misc]

    @contextmanager
    def _as_rows(self) -> Iterator[None]:
        """Open a transaction in which the matching records are rows."""
        self._for_write = True
        with OwnAtomic(self.db):
            self._unpack()
            yield

    def _unpack(self) -> None:
        if connections[self.db].vendor != "postgresql":
            return
        layout = self.model.packing
        keys = list(self.values_list("pk", flat=True))
        rows = self.model.unpacked.using(self.db).filter(pk__in=keys)
        if len(rows.select_for_update().values("pk")) == len(keys):
            return
        batches, params = batch_condition(layout, self.query.where, layout.table)
        records = f"r.{self.model._meta.pk.column} = ANY(%s)"
        sql = remove_sql(layout, batches=batches, records=records, to_rows=True)
        with connections[self.db].cursor() as cursor:
            cursor.execute(sql, [*params, keys])


class PackableRecord(models.Model):
    """A read model whose routine records are packed. A new field also needs one in the SQL type."""

    packing: ClassVar[RecordFormat]

    objects: ClassVar[models.Manager[Any]] = PackedQuerySet.as_manager()
    unpacked: ClassVar[models.Manager[Any]] = models.Manager()
    """Reads only the table, which has every record that is unfinished or has an error text."""

    class Meta:
        abstract = True
        base_manager_name = "objects"

    def delete(self, using: Any = None, keep_parents: bool = False) -> tuple[int, dict[str, int]]:
        using = using or router.db_for_write(type(self), instance=self)
        with PackedQuerySet(type(self), using=using).filter(pk=self.pk)._as_rows():
            return super().delete(using, keep_parents)

    @classmethod
    def column_names(cls) -> list[str]:
        """Return the names of the table's columns."""
        return [field.attname for field in cls._meta.concrete_fields]
