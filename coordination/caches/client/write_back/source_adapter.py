"""Connects a write-back cache to the project's `SOURCE` class, which saves and loads its data.

It converts between the keys and serialized values in Redis and the keys and Python values that the
`SOURCE` class works with.
"""

import logging
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple, Protocol

from coordination.caches.client.serialization import Codec
from coordination.caches.client.write_back import tenant_schemas
from coordination.caches.client.write_back.database_reads import database_reads
from coordination.caches.client.write_back.model_source import DEFAULT, ModelSource, load_source
from coordination.caches.core.field_changes import ChangedRow, Fields, differing_fields, is_same
from coordination.exceptions import InvalidArgument
from coordination.security.failures import PERSISTENT_ATTEMPT, FailureSite, capture

logger = logging.getLogger(__name__)


class KeyChange(Protocol):
    """The latest change of one key. A `payload` of None is a deletion."""

    @property
    def key(self) -> bytes: ...

    @property
    def payload(self) -> bytes | None: ...

    @property
    def is_update(self) -> bool: ...

    @property
    def fields(self) -> Fields: ...


class Evictions(NamedTuple):
    """The keys whose cached values differ from their rows after a flush."""

    discarded: list[bytes]
    """The keys of updates whose rows have been deleted."""
    outdated: list[bytes]
    """The keys whose rows have other writers' changes."""


class SourceAdapter:
    """Loads values from and writes changes to a write-back cache's backing storage (SOURCE)."""

    def __init__(self, source_option: Any, codec: Codec, cache_name: str = "") -> None:
        """Set up the adapter for `source_option`, the value of `OPTIONS["SOURCE"]`.

        The source is imported on first use, because Django's models may not be loaded yet.
        """
        self._source_option = source_option
        self._codec = codec
        self._cache_name = cache_name
        self.prefix: str | None = None
        """The prefix of the cache's keys. Keys are passed to the source without prefix and
        version.
        """
        self.version: str | None = None
        """The cache's key version, as text. It is stripped from keys before SOURCE gets them.

        Keys have the form `prefix:version:key`. If a key has other text in the version's place,
        nothing is stripped, because an overridden `make_key` may have put a tenant there. If this
        attribute is None, any text in that place is stripped.
        """
        self.tenant_keys: re.Pattern[str] | None = None
        """The regex that splits a key into its django-tenants schema and the rest, or None if keys
        do not start with a schema.
        """

    @cached_property
    def source(self) -> Any:
        """The object that reads and writes the cache's backing storage, loaded from `SOURCE`.

        Raises InvalidArgument if that option is invalid.
        """
        source = load_source(self._source_option)
        if isinstance(source, ModelSource):
            self._check_tenancy(source)
        return source

    @property
    def using(self) -> str:
        """The alias in DATABASES that the cache's backing storage (SOURCE) uses."""
        using: str = getattr(self.source, "using", DEFAULT)
        return using

    @cached_property
    def can_load(self) -> bool:
        """Whether the cache's backing storage (SOURCE) has a `load` method for reading values."""
        return callable(getattr(self.source, "load", None))

    @cached_property
    def can_delete(self) -> bool:
        """Whether the source has a `delete` method for deleting rows."""
        return callable(getattr(self.source, "delete", None))

    @cached_property
    def has_fields(self) -> bool:
        """Whether values are dicts of a row's fields, of which a flush writes the changed ones."""
        return self._is_model_source and not self.source._is_single_field

    def check(self, key: bytes, value: Any) -> None:
        """Raise InvalidArgument if the cache's backing storage (SOURCE) would reject the value."""
        check: Callable[[str, Any], None] | None = getattr(self.source, "check", None)
        if check is not None:
            check(self._source_key(key), value)

    def load(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Read keys from the cache's backing storage (SOURCE), and return their serialized values.

        Keys that are not found there are omitted.
        """
        by_schema: defaultdict[str | None, dict[str, bytes]] = defaultdict(dict)
        for key in keys:
            by_schema[self._schema(key)][self._source_key(key)] = key
        payloads = {}
        for schema, names in by_schema.items():
            with database_reads(self.using), tenant_schemas.use_schema(schema, self.using):
                try:
                    values: Mapping[str, Any] = self.source.load(list(names))
                except Exception as error:
                    self.capture_failure(error, "load")
                    raise
            for name, value in values.items():
                payloads[names[name]] = self._codec.encode(value, names[name], display_key=name)[0]
        return payloads

    def write(self, changes: Iterable[KeyChange]) -> Evictions:
        """Apply writes and deletions, at most one per key, to the backing storage (SOURCE).

        Raises ValueError if a payload can no longer be deserialized, and LookupError if a tenant's
        table is missing. Errors of the source propagate.
        """
        by_schema: defaultdict[str | None, list[KeyChange]] = defaultdict(list)
        for change in changes:
            by_schema[self._schema(change.key)].append(change)
        evictions = Evictions([], [])
        for schema, schema_changes in by_schema.items():
            if schema is not None:
                table = self.source._model._meta.db_table if self._is_model_source else ""
                tenant_schemas.check_exists(schema, self.using, table=table)
            with tenant_schemas.use_schema(schema, self.using):
                discarded, outdated = self._write(schema_changes)
            evictions.discarded.extend(discarded)
            evictions.outdated.extend(outdated)
        return evictions

    def surviving_fields(self, rejected: KeyChange, later: KeyChange) -> Fields:
        """Return the fields of a rejected change that a later value of its key still contains.

        It contains none if it was loaded from the row, after the rejected value had been evicted.
        """
        if rejected.payload is None or later.payload is None:
            return frozenset()
        try:
            before = self._codec.value(rejected.payload, rejected.key)
            after = self._codec.value(later.payload, later.key)
        except Exception:  # noqa: BLE001  a serializer can raise anything
            return rejected.fields
        if not self.has_fields or not isinstance(before, Mapping):
            return rejected.fields if is_same(before, after) else frozenset()
        fields = frozenset(before) if rejected.fields is None else rejected.fields
        return fields - differing_fields(before, after)

    def capture_failure(
        self, error: Exception, step: str, *, attempt: int = 1, key: str = ""
    ) -> None:
        """Log and save an exception of the source. `key` is that of a rejected change."""
        site = FailureSite(
            object="cache",
            name=self._cache_name,
            part=key or step,
            step=f"SOURCE {step} {key}".rstrip(),
            attempt=attempt,
            dead_letter=bool(key) and attempt == 1,
        )
        is_final = site.dead_letter if key else attempt == PERSISTENT_ATTEMPT
        capture(error, site, log=logger, is_final=is_final)

    def _write(self, changes: Iterable[KeyChange]) -> Evictions:
        by_name = {self._source_key(change.key): change for change in changes}
        values = {
            name: self._deserialize(change.payload, change.key)
            for name, change in by_name.items()
            if change.payload is not None
        }
        # Delete first, so that the new rows can reuse unique values of the deleted ones.
        if removed := [name for name in by_name if name not in values]:
            self.source.delete(removed)
        discarded = []
        updated = {name: value for name, value in values.items() if by_name[name].is_update}
        if updated and self._is_model_source and self.can_load:
            for name in self.source._find_deleted(updated):
                del values[name]
                discarded.append(by_name[name].key)
        batch = {}
        for name, value in values.items():
            change = by_name[name]
            if change.fields is None:
                batch[name] = value
            elif change.fields or not change.is_update:
                batch[name] = ChangedRow(value, change.fields) if self.has_fields else value
        if batch:
            self.source.store(batch)
        partial = {name: by_name[name] for name in values if by_name[name].fields is not None}
        return Evictions(discarded, self._find_outdated(partial, values))

    def _find_outdated(
        self, changes: Mapping[str, KeyChange], values: Mapping[str, Any]
    ) -> list[bytes]:
        """Return the keys whose rows differ from their values in a field that was not written."""
        if not changes or not self.can_load:
            return []
        rows = self.source.load(list(changes))
        return [
            change.key
            for name, change in changes.items()
            if name not in rows or self._is_outdated(change, values[name], rows[name])
        ]

    def _is_outdated(self, change: KeyChange, value: Any, row: Any) -> bool:
        def differs(loaded: Any) -> bool:
            if not self.has_fields:
                return not is_same(value, loaded)
            # A flush changes the version, while the value keeps the one that was read.
            ignored = self.source._optional_fields.union(change.fields)
            return not differing_fields(value, loaded) <= ignored

        if not differs(row):
            return False
        # The serializer may be the cause, such as JSON with a Decimal.
        try:
            payload, _ = self._codec.encode(row, change.key, display_key=change.key)
        except InvalidArgument:
            return True
        return differs(self._codec.value(payload, change.key))

    def _deserialize(self, payload: bytes, key: bytes) -> Any:
        try:
            return self._codec.value(payload, key)
        except Exception as error:
            raise ValueError(
                f"the cached value can no longer be deserialized: {error!r}"
            ) from error

    @property
    def _is_model_source(self) -> bool:
        return isinstance(self.source, ModelSource)

    def _schema(self, key: bytes) -> str | None:
        match = self.tenant_keys and self.tenant_keys.fullmatch(key.decode())
        return match["schema"] if match else None

    def _source_key(self, key: bytes) -> str:
        name = key.decode()
        # A custom source gets the whole key, because it may need the schema in it.
        if (
            self.tenant_keys
            and self._is_model_source
            and (match := self.tenant_keys.fullmatch(name))
        ):
            return match["key"]
        if self.prefix is None or not name.startswith(self.prefix):
            return name
        version, _, rest = name.removeprefix(self.prefix).partition(":")
        # An overridden make_key may put a tenant there, which must not be dropped as a version.
        return rest if self.version in (None, version) else name

    def _check_tenancy(self, source: ModelSource) -> None:
        is_per_tenant = tenant_schemas.is_per_tenant(source._model, source.using)
        model = f"{type(source).__name__}: {source._model._meta.label}"
        if is_per_tenant and self.tenant_keys is None:
            raise InvalidArgument(
                f"{model} has a table in each tenant's schema, but the cache's keys do not "
                f"name the tenant. Set the cache's KEY_FUNCTION to {tenant_schemas.KEY_FUNCTION!r}."
            )
        if self.tenant_keys is not None and not is_per_tenant:
            raise InvalidArgument(
                f"{model} has one table for all tenants, but each tenant would cache its rows "
                "under different keys, and so miss the other tenants' writes. "
                "Remove the cache's KEY_FUNCTION."
            )
