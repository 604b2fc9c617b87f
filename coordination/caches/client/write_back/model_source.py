"""Sources of write-back caches: the interface, and `ModelSource` for the rows of a Django model.

`OPTIONS["SOURCE"]` names a class with a `store` method, and optionally `load` to read keys on a
cache miss and `delete` to delete rows.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, ClassVar, Protocol

from django.apps import apps
from django.core.exceptions import FieldDoesNotExist
from django.db import connections, models
from django.utils.module_loading import import_string

from coordination.caches.core.field_changes import ChangedRow
from coordination.caches.stores.database.bulk_upsert import BulkUpsert, Row
from coordination.caches.stores.database.version_conflicts import (
    VERSION_FIELD,
    check_row_versions,
    is_versioned,
)
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

DEFAULT = "default"


class WriteBackSource(Protocol):
    """The interface of a write-back cache's SOURCE, the backing storage that it flushes to.

    `load`, `delete`, `check` and `using` are optional. `using` is the alias of the source's
    database and defaults to "default". Writes to that database happen exactly once, because `store`
    and `delete` run in the transaction that records the flush's progress. Their other side effects
    can be repeated after a crash.
    """

    def store(self, batch: Mapping[str, Any]) -> None:
        """Write the latest value of each key.

        Raise ConflictError if another writer has changed a row. The change then becomes a dead
        letter, and the next read loads the row.
        """

    def delete(self, batch: Sequence[str]) -> None:
        """Delete the rows of keys, for the cache's `delete_row()`. Some of them may not exist."""


class ModelSource:
    """A source that maps each cache key to one row of a model.

        class Products(ModelSource):
            model = "shop.Product"
            key = "product:{id}"
            fields = ("name", "price")

    If `fields` is a single name, the value is that field's instead of a dict, and `incr` works.
    Writing a key that has no value creates its row, with the defaults of the other fields. A change
    to an existing value writes only the changed fields, and is discarded if the row has been
    deleted.
    """

    model: ClassVar[type[models.Model] | str]
    key: ClassVar[str]
    """The key pattern, with the name of a unique field in braces."""
    fields: ClassVar[str | Sequence[str]]
    using: ClassVar[str] = DEFAULT

    def load(self, keys: Sequence[str]) -> dict[str, Any]:
        """Return the values of the keys that have a row."""
        names = {
            unique_value: key for key in keys if (unique_value := self._parse_key(key)) is not None
        }
        rows = self._rows.filter(**{f"{self._unique_field.name}__in": list(names)})
        return {
            names[row_key]: self._value(values)
            for row_key, *values in rows.values_list(self._unique_field.attname, *self._field_names)
        }

    def store(self, batch: Mapping[str, Any]) -> None:
        """Insert a row for each key, or update the row's changed fields."""
        values = {self._parse_key(key): value for key, value in batch.items()}
        if self._checks_version:
            read_versions = {
                key: value[VERSION_FIELD] for key, value in values.items() if VERSION_FIELD in value
            }
            check_row_versions(self._rows, self._unique_field.attname, read_versions)
        rows = [self._row(key, value) for key, value in values.items()]
        self._upsert.run(connections[self.using], rows)

    def delete(self, batch: Sequence[str]) -> None:
        """Delete the rows of these keys."""
        unique_values = [self._parse_key(key) for key in batch]
        self._rows.filter(**{f"{self._unique_field.name}__in": unique_values}).delete()

    def check(self, key: str, value: Any) -> None:
        """Raise InvalidArgument if `key` or `value` does not fit the model."""
        if self._parse_key(key) is None:
            raise InvalidArgument(
                f"{type(self).__name__} cannot map the key {short_repr(key)} to a row. Its keys "
                f"must have the form {self.key!r}.",
                name=key,
            )
        if self._is_single_field:
            return
        if not isinstance(value, Mapping) or set(value) | self._optional_fields != set(
            self._field_names
        ):
            raise InvalidArgument(
                f"{type(self).__name__} needs a dict with the keys "
                f"{', '.join(self._field_names)} as "
                f"the value of {short_repr(key)}, not {short_repr(value)}.",
                name=key,
            )
        if self._checks_version and type(value.get(VERSION_FIELD, 0)) is not int:
            raise InvalidArgument(
                f"The {VERSION_FIELD} of {short_repr(key)} is {short_repr(value[VERSION_FIELD])}, "
                f"but must be an integer. Set the value's {VERSION_FIELD!r} field to the version "
                "that you read, or omit that field to overwrite the row unconditionally.",
                name=key,
            )

    def verify(self) -> None:
        """Raise InvalidArgument if `model`, `key` or `fields` is invalid."""
        try:
            _ = self._pattern, self._upsert
        except (AttributeError, LookupError, FieldDoesNotExist) as error:
            raise InvalidArgument(
                f"{type(self).__name__} has an invalid `model`, `key` or `fields` attribute: "
                f"{error}"
            ) from error

    def _find_deleted(self, batch: Mapping[str, Any]) -> list[str]:
        """Return the keys whose rows are gone, and lock the other rows until the commit."""
        keys = {
            self._parse_key(key): key
            for key, value in batch.items()
            if not (self._checks_version and VERSION_FIELD in value)  # `store` reports a conflict
        }
        unique = self._unique_field.attname
        no_key = connections[self.using].features.has_select_for_no_key_update
        rows = self._rows.select_for_update(no_key=no_key).order_by(unique)
        found = set(rows.filter(**{f"{unique}__in": list(keys)}).values_list(unique, flat=True))
        if not found.issubset(keys):  # The column's collation matches other spellings too.
            found = {value for value in keys if rows.filter(**{unique: value}).exists()}
        missing = [key for value, key in keys.items() if value not in found]
        # A subclass may load a default for a key that never had a row.
        defaults = self.load(missing) if missing else {}
        return [key for key in missing if key not in defaults]

    def _row(self, key: Any, value: Any) -> Row:
        if self._is_single_field:
            return Row(key, (value,), (0,))
        names = self._written_fields
        is_partial = isinstance(value, ChangedRow)
        changed = (at for at, name in enumerate(names) if not is_partial or value.is_changed(name))
        return Row(key, [value.get(name) for name in names], tuple(changed))

    def _value(self, values: Sequence[Any]) -> Any:
        return (
            values[0]
            if self._is_single_field
            else dict(zip(self._field_names, values, strict=True))
        )

    def _parse_key(self, key: str) -> Any:
        """Extract the row's identifier from a cache key: for example, 7 from "product:7".

        The identifier is a value of the model's unique field. Return None if the key does not match
        the pattern `self.key`, or if the identifier is invalid or not in its canonical form, as in
        "product:07".
        """
        match = self._pattern.fullmatch(key)
        if match is None or "\0" in key:  # PostgreSQL rejects NUL even in a query
            return None
        try:
            value = self._unique_field.to_python(match[1])
        except Exception:  # noqa: BLE001  a field can raise anything for invalid text
            return None
        # Reject "product:07": a second key for row 7 would cache it twice and break the bulk
        # upsert.
        return value if str(value) == match[1] else None

    @cached_property
    def _model(self) -> type[models.Model]:
        return apps.get_model(self.model) if isinstance(self.model, str) else self.model

    @property
    def _rows(self) -> models.QuerySet[Any]:
        return self._model._base_manager.using(self.using)

    @cached_property
    def _is_single_field(self) -> bool:
        return isinstance(self.fields, str)

    @cached_property
    def _field_names(self) -> tuple[str, ...]:
        return (self.fields,) if isinstance(self.fields, str) else tuple(self.fields)

    @cached_property
    def _checks_version(self) -> bool:
        """Whether a flush checks that no other writer has changed a row since its value was cached.

        That requires a `VersionedModel`, and `fields` must be a sequence that includes "version".
        """
        return (
            not self._is_single_field
            and VERSION_FIELD in self._field_names
            and is_versioned(self._model)
        )

    @cached_property
    def _optional_fields(self) -> set[str]:
        """The fields that a dict written to the cache may omit: "version", if flushes check it."""
        return {VERSION_FIELD} if self._checks_version else set()

    @cached_property
    def _written_fields(self) -> tuple[str, ...]:
        return tuple(name for name in self._field_names if name not in self._optional_fields)

    @cached_property
    def _key_parts(self) -> tuple[str, str, str]:
        match = re.fullmatch(r"([^{}]*)\{(\w+)\}([^{}]*)", self.key)
        if match is None:
            raise InvalidArgument(
                f"{type(self).__name__}.key is {self.key!r}; it needs one field in braces, as in "
                "'product:{id}'."
            )
        return match[1], match[2], match[3]

    @cached_property
    def _pattern(self) -> re.Pattern[str]:
        before, _, after = self._key_parts
        return re.compile(f"{re.escape(before)}(.+){re.escape(after)}", re.DOTALL)

    @cached_property
    def _unique_field(self) -> models.Field[Any, Any]:
        name = self._key_parts[1]
        meta = self._model._meta
        field = meta.pk if name == "pk" else meta.get_field(name)
        if not isinstance(field, models.Field) or not field.unique:
            raise InvalidArgument(
                f"{type(self).__name__}.key names {name!r}, which is not a unique field. A cache "
                "key must identify one row, so use the primary key or a field with unique=True."
            )
        return field

    @cached_property
    def _upsert(self) -> BulkUpsert:
        return BulkUpsert(self._model, self._unique_field, self._written_fields)


def load_source(source_option: Any) -> Any:
    """Return the source object for `OPTIONS["SOURCE"]`. Raises InvalidArgument if it is invalid."""
    source = source_option
    if isinstance(source_option, str):
        try:
            source = import_string(source_option)
        except ImportError as error:
            raise InvalidArgument(
                f"SOURCE {source_option!r} cannot be imported: {error}"
            ) from error
    if isinstance(source, type):
        source = source()
    if not callable(getattr(source, "store", None)):
        raise InvalidArgument(f"SOURCE {source_option!r} must have a `store` method.")
    if isinstance(source, ModelSource):
        source.verify()
    return source
