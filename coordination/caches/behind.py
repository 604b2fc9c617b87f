"""What is behind a write-back cache: its source, spoken to in the cache's own keys and bytes."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Protocol

from coordination.caches import schemas
from coordination.caches.codec import Codec
from coordination.caches.sources import DEFAULT, ModelSource, source_of
from coordination.exceptions import InvalidArgument


class Change(Protocol):
    """The last change of a key."""

    @property
    def key(self) -> bytes: ...

    @property
    def payload(self) -> bytes | None: ...


class Behind:
    """The source of one cache."""

    def __init__(self, named: Any, codec: Codec) -> None:
        """Nothing is imported: models may not be ready. `named` is what OPTIONS say."""
        self._named = named
        self._codec = codec
        self.prefix: str | None = None
        """What the cache puts before a key, and then its version; the source sees neither."""
        self.version: str | None = None
        """What must follow the prefix to count as a version; None is anything."""
        self.tenant_keys: re.Pattern[str] | None = None
        """The layout of the names, if they begin with a schema of django-tenants."""

    @cached_property
    def source(self) -> Any:
        """The source itself. Raises InvalidArgument where it is none."""
        source = source_of(self._named)
        if isinstance(source, ModelSource):
            self._check_tenancy(source)
        return source

    @property
    def using(self) -> str:
        """The alias of its database."""
        using: str = getattr(self.source, "using", DEFAULT)
        return using

    @cached_property
    def loads(self) -> bool:
        """Whether keys can be read from it."""
        return callable(getattr(self.source, "load", None))

    def check(self, key: bytes, value: Any) -> None:
        """Raise InvalidArgument where it would not take the value."""
        check: Callable[[str, Any], None] | None = getattr(self.source, "check", None)
        if check is not None:
            check(self._key(key), value)

    def load(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """The payloads of those keys that it has."""
        by_schema: defaultdict[str | None, dict[str, bytes]] = defaultdict(dict)
        for key in keys:
            by_schema[self._schema(key)][self._key(key)] = key
        payloads = {}
        for schema, names in by_schema.items():
            with schemas.selected(schema, self.using):
                found: Mapping[str, Any] = self.source.load(list(names))
            for name, value in found.items():
                payloads[names[name]] = self._codec.encode(value, key=name)[0]
        return payloads

    def write(self, changes: Iterable[Change]) -> None:
        """Remove and write, each key once.

        Raises ValueError where a payload cannot be read any more, LookupError where a tenant's
        table is missing, and what the source raises.
        """
        by_schema: defaultdict[str | None, list[Change]] = defaultdict(list)
        for change in changes:
            by_schema[self._schema(change.key)].append(change)
        for schema, of_schema in by_schema.items():
            if schema is not None:
                table = self.source._model._meta.db_table if self._has_rows else ""
                schemas.check_exists(schema, self.using, table=table)
            with schemas.selected(schema, self.using):
                self._write(of_schema)

    def _write(self, changes: Iterable[Change]) -> None:
        stored, removed = {}, []
        for change in changes:
            if change.payload is None:
                removed.append(self._key(change.key))
            else:
                stored[self._key(change.key)] = self._value(change.payload)
        # First, so that what was unique in them is free.
        if removed:
            self.source.delete(removed)
        if stored:
            self.source.store(stored)

    def _value(self, payload: bytes) -> Any:
        try:
            return self._codec.value(payload)
        except Exception as error:
            raise ValueError(f"the value cannot be read any more: {error!r}") from error

    @property
    def _has_rows(self) -> bool:
        return isinstance(self.source, ModelSource)

    def _schema(self, key: bytes) -> str | None:
        found = self.tenant_keys and self.tenant_keys.fullmatch(key.decode())
        return found["schema"] if found else None

    def _key(self, key: bytes) -> str:
        name = key.decode()
        # A project's own source gets the whole name, of which it may need the schema.
        if self.tenant_keys and self._has_rows and (found := self.tenant_keys.fullmatch(name)):
            return found["key"]
        if self.prefix is None or not name.startswith(self.prefix):
            return name
        version, _, rest = name.removeprefix(self.prefix).partition(":")
        # An overridden make_key may put a tenant there, which must not be dropped as a version.
        return rest if self.version in (None, version) else name

    def _check_tenancy(self, source: ModelSource) -> None:
        is_per_tenant = schemas.is_per_tenant(source._model, source.using)
        model = f"{type(source).__name__}: {source._model._meta.label}"
        if is_per_tenant and self.tenant_keys is None:
            raise InvalidArgument(
                f"{model} has a table in each tenant's schema, but the cache's keys do not say "
                f"which. Set the cache's KEY_FUNCTION to {schemas.KEY_FUNCTION!r}."
            )
        if self.tenant_keys is not None and not is_per_tenant:
            raise InvalidArgument(
                f"{model} has one table for all tenants, but each tenant would cache its rows "
                "under other keys. Remove the cache's KEY_FUNCTION."
            )
