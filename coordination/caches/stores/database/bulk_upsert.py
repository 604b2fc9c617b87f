"""Updates or inserts many rows of a model with few statements.

On PostgreSQL, each column is sent as one array parameter. Django's `bulk_create` builds a parameter
and an expression for every value, which takes several times as long.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import date, datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils import timezone

from coordination.caches.stores.database import version_conflicts

if TYPE_CHECKING:
    Field = models.Field[Any, Any]
    Column = tuple[Field, Sequence[Any]]

UPDATE = """
UPDATE {table} AS existing SET {changes} FROM unnest({arrays}) AS excluded ({names})
WHERE existing.{unique} = excluded.{unique}
"""
# ON CONFLICT handles a concurrent insert of the same row.
INSERT = """
INSERT INTO {table} AS existing ({names}) SELECT * FROM unnest({arrays}) AS excluded ({names})
WHERE NOT EXISTS (SELECT FROM {table} AS known WHERE known.{unique} = excluded.{unique})
ON CONFLICT ({unique}) DO {on_conflict}
"""


class Row(NamedTuple):
    """One row for `BulkUpsert`."""

    key: Any
    """The value of the unique field."""
    values: Sequence[Any]
    changed: tuple[int, ...]
    """The indexes of the `values` to write if the row exists."""


class BulkUpsert:
    """Upserts rows of one model, matched on a unique field."""

    def __init__(self, model: type[models.Model], unique: Field, names: Sequence[str]) -> None:
        """Prepare to write the fields `names` to rows that are identified by the field `unique`."""
        self._model = model
        self._unique = unique
        self._fields = [_concrete(model, name) for name in names]
        others = [
            field
            for field in model._meta.local_concrete_fields
            if field not in (unique, *self._fields)
            and not isinstance(field, models.AutoField | models.GeneratedField)
        ]
        self._auto_now_fields = [field for field in others if getattr(field, "auto_now", False)]
        self._other_fields = [field for field in others if field not in self._auto_now_fields]
        self._is_versioned = version_conflicts.is_versioned(model)

    def run(self, connection: BaseDatabaseWrapper, rows: Sequence[Row]) -> None:
        """Update the changed fields of the rows that exist, and insert the other rows whole."""
        by_changed: defaultdict[tuple[int, ...], list[Sequence[Any]]] = defaultdict(list)
        for row in rows:
            by_changed[row.changed].append((row.key, *row.values))
        is_bulk = connection.vendor == "postgresql" and not self._needs_row_by_row(connection)
        write = self._run_in_bulk if is_bulk else self._run_row_by_row
        for changed, group in by_changed.items():
            write(connection, group, [self._fields[index] for index in changed])

    def _run_in_bulk(
        self,
        connection: BaseDatabaseWrapper,
        rows: Sequence[Sequence[Any]],
        changed: Sequence[Field],
    ) -> None:
        columns = list(zip((self._unique, *self._fields), zip(*rows, strict=True), strict=True))
        updated = [columns[0], *(column for column in columns[1:] if column[0] in changed)]
        if not changed or self._send(connection, UPDATE, updated, changed) < len(rows):
            others = [
                (field, [_initial_value(field) for _ in rows]) for field in self._other_fields
            ]
            self._send(connection, INSERT, [*columns, *others], changed)

    def _needs_row_by_row(self, connection: BaseDatabaseWrapper) -> bool:
        """Return whether the model's rows must be written one by one instead of with `unnest`.

        That is the case if the model spans several tables, or has an array column, which `unnest`
        would flatten.
        """
        fields = (self._unique, *self._fields, *self._other_fields)
        return bool(self._model._meta.parents) or any(
            (field.db_type(connection) or "").endswith("]") for field in fields
        )

    def _send(
        self,
        connection: BaseDatabaseWrapper,
        statement: str,
        columns: Sequence[Column],
        changed: Sequence[Field],
    ) -> int:
        """Run `statement` with each column's values as one array. Return how many rows changed."""
        count = len(columns[0][1])
        columns = [
            *columns,
            *((field, [_initial_value(field)] * count) for field in self._auto_now_fields),
        ]

        def name(field: Field) -> str:
            assert field.column is not None
            return connection.ops.quote_name(field.column)

        changes = [
            f"{name(field)} = excluded.{name(field)}"
            for field in (*changed, *self._auto_now_fields)
        ]
        if self._is_versioned:
            changes.append(f"version = existing.version + {version_conflicts.FLUSH_VERSION_STEP}")
        sql = statement.format(
            table=connection.ops.quote_name(self._model._meta.db_table),
            unique=name(self._unique),
            names=", ".join(name(field) for field, _ in columns),
            arrays=", ".join(f"%s::{_type(field, connection)}[]" for field, _ in columns),
            changes=", ".join(changes),
            on_conflict=f"UPDATE SET {', '.join(changes)}" if changed else "NOTHING",
        )
        with connection.cursor() as cursor:
            cursor.execute(sql, [_array(field, values, connection) for field, values in columns])
            written: int = cursor.rowcount
            return written

    def _run_row_by_row(
        self,
        connection: BaseDatabaseWrapper,
        rows: Sequence[Sequence[Any]],
        changed: Sequence[Field],
    ) -> None:
        """Update the rows one by one, then insert those that do not exist.

        SQLite's upsert cannot be used: it rejects a row that omits required columns, even if the
        row already exists.
        """
        # Bypass the manager, because that of a VersionedModel adds its own conditions.
        existing: models.QuerySet[Any] = models.QuerySet(self._model, using=connection.alias)
        automatic: dict[str, Any] = {
            field.name: _initial_value(field) for field in self._auto_now_fields
        }
        if self._is_versioned:
            automatic["version"] = models.F("version") + version_conflicts.FLUSH_VERSION_STEP
        missing = []
        for key, *values in rows:
            row = existing.filter(**{self._unique.name: key})
            pairs = zip(self._fields, values, strict=True)
            written = {field.name: value for field, value in pairs if field in changed}
            exists = row.update(**written, **automatic) if written else row.exists()
            if not exists:
                names = (self._unique.attname, *(field.attname for field in self._fields))
                missing.append(self._model(**dict(zip(names, (key, *values), strict=True))))
        existing.bulk_create(missing)


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


#: Fields that store these types unchanged. Skipping Django's conversion saves five calls per value.
_PLAIN: dict[type, type] = {
    **dict.fromkeys((models.AutoField, models.BigAutoField, models.SmallAutoField), int),
    **dict.fromkeys((models.IntegerField, models.BigIntegerField, models.SmallIntegerField), int),
    **dict.fromkeys((models.PositiveIntegerField, models.PositiveBigIntegerField), int),
    **dict.fromkeys((models.CharField, models.TextField, models.SlugField), str),
    models.BooleanField: bool,
    models.FloatField: float,
}
_LITERALS: dict[type, Callable[[Any], str]] = {
    int: str,
    str: _quoted,
    type(None): lambda _: "NULL",
    bool: str,
    float: str,
    Decimal: str,
    UUID: str,
    date: str,
    datetime: lambda value: f'"{value}"',
}


def _array(field: Field, values: Sequence[Any], connection: BaseDatabaseWrapper) -> str | list[Any]:
    if set(map(type, values)) != {_PLAIN.get(type(field))}:
        values = [field.get_db_prep_save(value, connection) for value in values]
    return array(values)


def array(values: Sequence[Any]) -> str | list[Any]:
    """Return the values as a PostgreSQL array literal, which is faster than psycopg's conversion.

    If a value's type has no literal form here, return a list for psycopg to convert.
    """
    try:
        # Faster than psycopg, which inspects each value three times.
        return "{" + ",".join([_LITERALS[type(value)](value) for value in values]) + "}"
    except KeyError:
        return list(values)


def _concrete(model: type[models.Model], name: str) -> Field:
    field = model._meta.get_field(name)
    assert isinstance(field, models.Field)
    return field


def _type(field: Field, connection: BaseDatabaseWrapper) -> str:
    # A cast to varchar(20) would silently truncate longer values.
    return re.sub(r"^varchar\(\d+\)", "varchar", field.cast_db_type(connection) or "text")


def _initial_value(field: Field) -> Any:
    """Return a field's value for a new row that does not specify it."""
    if getattr(field, "auto_now", False) or getattr(field, "auto_now_add", False):
        return timezone.now() if isinstance(field, models.DateTimeField) else timezone.localdate()
    return field.get_default()
