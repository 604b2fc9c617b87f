"""Connects a write-back cache to the project's `SOURCE` class, which saves and loads its data.

It converts between the keys and serialized values in Redis and the keys and Python values that the
`SOURCE` class works with.
"""

import logging
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Protocol

from coordination.caches.client.serialization import Codec
from coordination.caches.client.write_back import tenant_schemas
from coordination.caches.client.write_back.database_reads import database_reads
from coordination.caches.client.write_back.model_source import DEFAULT, ModelSource, load_source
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

    def write(self, changes: Iterable[KeyChange]) -> list[bytes]:
        """Apply writes and deletions, at most one per key, to the backing storage (SOURCE).

        Return the keys whose updates were discarded, because their rows have been deleted.

        Raises ValueError if a payload can no longer be deserialized, and LookupError if a tenant's
        table is missing. Errors of the source propagate.
        """
        by_schema: defaultdict[str | None, list[KeyChange]] = defaultdict(list)
        for change in changes:
            by_schema[self._schema(change.key)].append(change)
        discarded = []
        for schema, schema_changes in by_schema.items():
            if schema is not None:
                table = self.source._model._meta.db_table if self._is_model_source else ""
                tenant_schemas.check_exists(schema, self.using, table=table)
            with tenant_schemas.use_schema(schema, self.using):
                discarded += self._write(schema_changes)
        return discarded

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

    def _write(self, changes: Iterable[KeyChange]) -> list[bytes]:
        stored = {}
        removed = []
        updated = {}
        for change in changes:
            name = self._source_key(change.key)
            if change.payload is None:
                removed.append(name)
                continue
            stored[name] = self._deserialize(change.payload, change.key)
            if change.is_update:
                updated[name] = change.key
        # Delete first, so that the new rows can reuse unique values of the deleted ones.
        if removed:
            self.source.delete(removed)
        discarded = []
        if updated and self._is_model_source and self.can_load:
            for name in self.source._find_deleted({name: stored[name] for name in updated}):
                del stored[name]
                discarded.append(updated[name])
        if stored:
            self.source.store(stored)
        return discarded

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
