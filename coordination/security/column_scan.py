"""Re-encrypts the values in one column of a Django model, for `concord reencrypt`."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from django.db.models import QuerySet, TextField
from django.db.models.functions import Cast

from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import ValueRewrite

BATCH_ROWS = 200

Row = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class EncryptedColumn:
    """A JSON or text column that holds encrypted values, in the selected rows of one database."""

    rows: QuerySet[Any]
    column: str
    convert: Callable[[ValueRewrite, Row], Any]
    """Returns the column's new content for a row, which has "pk", it and `context_fields`."""
    context_fields: tuple[str, ...] = ()

    def location(self) -> ValueLocation:
        """Return the `ValueLocation` through which `concord reencrypt` scans this column."""
        name = f"{self.rows.model._meta.db_table}.{self.column} in database {self.rows.db}"
        return ValueLocation(name=name, scan=self.scan)

    def scan(self, cursor: str | None, rewrite: bool) -> ScannedBatch:
        """Scan one page of rows after the primary key `cursor`, and re-encrypt them if `rewrite`.

        Return the page's counts and the next cursor. A table that does not exist counts as empty.
        """
        using, table = self.rows.db, self.rows.model._meta.db_table
        batch = ScannedBatch()
        page = self._with_text().filter(**{f"{self.column}__isnull": False}).order_by("pk")
        if cursor is not None:
            page = page.filter(pk__gt=cursor)
        with translate_connection_errors(using):
            if cursor is None and not has_table(using, table):
                return batch
            rows = list(page.values("pk", "text", self.column, *self.context_fields)[:BATCH_ROWS])
            for row in rows:
                self._visit(row, batch, rewrite=rewrite)
        batch.cursor = str(rows[-1]["pk"]) if len(rows) == BATCH_ROWS else None
        return batch

    def _visit(self, row: Row, batch: ScannedBatch, *, rewrite: bool) -> None:
        change = ValueRewrite(batch, will_save=rewrite)
        row[self.column] = self.convert(change, row)
        change.count(is_saved=rewrite and change.has_changes and self._save(row))

    def _save(self, row: Row) -> bool:
        # One row at a time, so that this never holds a row lock while it waits for another.
        unchanged = self._with_text().filter(pk=row["pk"], text=row["text"])
        changes = {self.column: row[self.column]}
        return retry_read_committed(lambda: unchanged.update(**changes), using=self.rows.db) > 0

    def _with_text(self) -> QuerySet[Any]:
        # SQLite compares JSON as text, so a compare-and-set needs the exact stored text.
        rows: QuerySet[Any] = self.rows.annotate(text=Cast(self.column, TextField()))
        return rows
