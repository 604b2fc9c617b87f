"""Where the values of a write-back cache come from and go to.

`OPTIONS["SOURCE"]` names a class with `store` and `delete`, and `load` if its keys can be read from
it. `ModelSource` is one for the rows of a Django model.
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

from coordination.caches.foreign_changes import FIELD, is_versioned, refuse_overtaken
from coordination.caches.upserting import Upsert
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

DEFAULT = "default"


class Source(Protocol):
    """What a class of a project has to have; `load`, `check` and `using` may be left out.

    `using` is the alias of its database, "default" if it has none. What `store` and `delete` do
    there counts exactly once: they are called in one transaction with the note of how far the
    journal has come. What they do elsewhere may be done again after a crash.
    """

    def store(self, batch: Mapping[str, Any]) -> None:
        """Write the last value of each key.

        May raise ConflictError where others have changed a row since its value was read: the change
        is kept apart, and the next read finds what they wrote.
        """

    def delete(self, batch: Sequence[str]) -> None:
        """Remove keys, which need not be there."""


class ModelSource:
    """Rows of a model, each under a key of its own.

    >>> class Products(ModelSource):
    ...     model = "shop.Product"
    ...     key = "product:{id}"
    ...     fields = ("name", "price")

    The value of "product:7" is then `{"name": …, "price": …}` of the row whose `id` is 7. If
    `fields` is one name and no tuple the value is that field's own, to which `incr` can add. Rows
    that are not there are made, with the defaults of their other fields.
    """

    model: ClassVar[type[models.Model] | str]
    key: ClassVar[str]
    """A key with the name of a unique field in braces."""
    fields: ClassVar[str | Sequence[str]]
    using: ClassVar[str] = DEFAULT

    def load(self, keys: Sequence[str]) -> dict[str, Any]:
        """The values of those keys that have a row."""
        names = {known: key for key in keys if (known := self._known(key)) is not None}
        rows = self._rows.filter(**{f"{self._unique.name}__in": list(names)})
        return {
            names[found]: self._value(values)
            for found, *values in rows.values_list(self._unique.attname, *self._names)
        }

    def store(self, batch: Mapping[str, Any]) -> None:
        """Insert or update a row for each key."""
        values = {self._known(key): value for key, value in batch.items()}
        if self._is_compared:
            read = {key: value[FIELD] for key, value in values.items() if FIELD in value}
            refuse_overtaken(self._rows, self._unique.attname, read)
        rows = [
            (key, *((value,) if self._is_plain else map(value.get, self._written)))
            for key, value in values.items()
        ]
        self._upsert.run(connections[self.using], rows)

    def delete(self, batch: Sequence[str]) -> None:
        """Delete the rows of these keys."""
        known = [self._known(key) for key in batch]
        self._rows.filter(**{f"{self._unique.name}__in": known}).delete()

    def check(self, key: str, value: Any) -> None:
        """Raise InvalidArgument where the row of `key` cannot take `value`."""
        if self._known(key) is None:
            raise InvalidArgument(
                f"{type(self).__name__} has no row for the key {short_repr(key)}: its keys are "
                "like "
                f"{self.key!r}.",
                name=key,
            )
        if self._is_plain:
            return
        if not isinstance(value, Mapping) or set(value) | self._spare != set(self._names):
            raise InvalidArgument(
                f"{type(self).__name__} takes a dict of {', '.join(self._names)} for "
                f"{short_repr(key)}, "
                f"not {short_repr(value)}.",
                name=key,
            )
        if self._is_compared and type(value.get(FIELD, 0)) is not int:
            raise InvalidArgument(
                f"The {FIELD} of {short_repr(key)} is {short_repr(value[FIELD])}: it is the number "
                "that was "
                "read, or left out to overwrite whatever stands.",
                name=key,
            )

    def verify(self) -> None:
        """Raise InvalidArgument where the model has no such fields."""
        try:
            _ = self._pattern, self._upsert
        except (AttributeError, LookupError, FieldDoesNotExist) as fault:
            raise InvalidArgument(f"{type(self).__name__}: {fault}") from fault

    def _value(self, values: Sequence[Any]) -> Any:
        return values[0] if self._is_plain else dict(zip(self._names, values, strict=True))

    def _known(self, key: str) -> Any:
        """The value of the unique field that a key names; None where it names none."""
        found = self._pattern.fullmatch(key)
        if found is None or "\0" in key:  # PostgreSQL rejects NUL even in a query
            return None
        try:
            value = self._unique.to_python(found[1])
        except Exception:  # noqa: BLE001  whatever a field says of a text that is none of its own
            return None
        # "product:07" would be a second key of row 7: two values, and no batch takes both.
        return value if str(value) == found[1] else None

    @cached_property
    def _model(self) -> type[models.Model]:
        return apps.get_model(self.model) if isinstance(self.model, str) else self.model

    @property
    def _rows(self) -> models.QuerySet[Any]:
        return self._model._base_manager.using(self.using)

    @cached_property
    def _is_plain(self) -> bool:
        return isinstance(self.fields, str)

    @cached_property
    def _names(self) -> tuple[str, ...]:
        return (self.fields,) if isinstance(self.fields, str) else tuple(self.fields)

    @cached_property
    def _is_compared(self) -> bool:
        """Whether a value tells which version of its row was read."""
        return not self._is_plain and FIELD in self._names and is_versioned(self._model)

    @cached_property
    def _spare(self) -> set[str]:
        """What a value may leave out."""
        return {FIELD} if self._is_compared else set()

    @cached_property
    def _written(self) -> tuple[str, ...]:
        return tuple(name for name in self._names if name not in self._spare)

    @cached_property
    def _parts(self) -> tuple[str, str, str]:
        found = re.fullmatch(r"([^{}]*)\{(\w+)\}([^{}]*)", self.key)
        if found is None:
            raise InvalidArgument(
                f"{type(self).__name__}.key is {self.key!r}; it needs one field in braces, as in "
                "'product:{id}'."
            )
        return found[1], found[2], found[3]

    @cached_property
    def _pattern(self) -> re.Pattern[str]:
        before, _, behind = self._parts
        return re.compile(f"{re.escape(before)}(.+){re.escape(behind)}", re.DOTALL)

    @cached_property
    def _unique(self) -> models.Field[Any, Any]:
        name = self._parts[1]
        meta = self._model._meta
        field = meta.pk if name == "pk" else meta.get_field(name)
        if not isinstance(field, models.Field) or not field.unique:
            raise InvalidArgument(f"{type(self).__name__}.key: {name!r} is no unique field.")
        return field

    @cached_property
    def _upsert(self) -> Upsert:
        return Upsert(self._model, self._unique, self._written)


def source_of(named: Any) -> Any:
    """The source that OPTIONS name. Raises InvalidArgument where it is none."""
    found = named
    if isinstance(named, str):
        try:
            found = import_string(named)
        except ImportError as error:
            raise InvalidArgument(f"SOURCE {named!r}: {error}") from error
    if isinstance(found, type):
        found = found()
    for verb in ("store", "delete"):
        if not callable(getattr(found, verb, None)):
            raise InvalidArgument(f"SOURCE {named!r} has no `{verb}`.")
    if isinstance(found, ModelSource):
        found.verify()
    return found
