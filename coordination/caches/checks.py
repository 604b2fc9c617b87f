"""System checks for the Concord caches in `CACHES`. `coordination.health.checks` registers them."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import get_key_func
from django.core.checks import CheckMessage, Error, Warning  # noqa: A004
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from coordination.caches.backends.coherent import (
    CoherentCache,
    cache_name,
    get_tiers,
    invalid_connection,
)
from coordination.caches.backends.write_back import WriteBackCache, WriteBackTiers
from coordination.caches.backends.write_notify import WriteNotifyTiers
from coordination.caches.client.options import format_of
from coordination.caches.client.tiers import Tiers
from coordination.caches.client.write_back.durability import durability_errors
from coordination.connections.backend_settings import cache_aliases
from coordination.connections.redis.address import identity_of, redis_urls_in
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel.settings import ambiguities
from coordination.kernel.suggestions import unknown_message

CacheSettings = Mapping[str, Any]


def check_caches(caches: Mapping[str, CacheSettings]) -> Iterator[CheckMessage]:
    """Check the settings of each Concord cache in `CACHES`.

    Each entry must be valid. Aliases with the same Redis database and KEY_PREFIX are one cache, so
    they must serialize and write values in the same way. A Concord cache must not share a Redis
    database with a non-Concord cache, whose `clear()` would delete all keys in that database.
    """
    concord_caches: dict[str, CacheSettings] = {}
    other_caches: dict[str, CacheSettings] = {}
    for alias, entry in caches.items():
        (concord_caches if _is_concord_backend(entry) else other_caches)[alias] = entry
    valid: dict[str, CacheSettings] = {}
    for alias, entry in concord_caches.items():
        try:
            _tiers(entry).values.store.check_options()
        except ImproperlyConfigured as problem:
            yield Error(str(problem), id="concord.E050")
        except InvalidArgument as error:
            yield Error(invalid_connection(f"CACHES[{alias!r}]", error.reason), id="concord.E050")
        else:
            valid[alias] = entry
            yield from _check_ambiguities(alias, entry)
    yield from _check_aliases_agree(valid)
    yield from _check_shared_database(valid, other_caches)


def _check_ambiguities(alias: str, entry: CacheSettings) -> Iterator[CheckMessage]:
    """Warn about a valid URL that probably does not mean what was intended (W021)."""
    primary = redis_urls_in(entry["LOCATION"])[0]
    for message in ambiguities.in_url(primary):
        problem = f"CACHES[{alias!r}]['LOCATION']: {message}"
        yield Warning(problem, hint=ambiguities.HINT, id="concord.W021")


def _check_aliases_agree(concord_caches: Mapping[str, CacheSettings]) -> Iterator[CheckMessage]:
    first_aliases: dict[tuple[object, str], str] = {}
    for alias, entry in concord_caches.items():
        identity = (identity_of(_tiers(entry).location), cache_name(entry))
        other = first_aliases.setdefault(identity, alias)
        if format_of(_tiers(entry).options) != format_of(_tiers(concord_caches[other]).options):
            yield Error(
                f"CACHES[{alias!r}] and CACHES[{other!r}] are one cache, because they have the "
                "same LOCATION and KEY_PREFIX, but they serialize values differently.",
                hint="Give each alias its own KEY_PREFIX, or give both the same SERIALIZER and "
                "COMPRESSOR.",
                id="concord.E051",
            )
        yield from _check_same_write_path(alias, other, concord_caches)


def _check_same_write_path(
    alias: str, other: str, concord_caches: Mapping[str, CacheSettings]
) -> Iterator[CheckMessage]:
    """Check that two aliases with the same Redis database and KEY_PREFIX write in the same way.

    Report W054 if their backends differ, and E055 if they are write-back caches with a different
    SOURCE or KEY_FUNCTION.
    """
    first, second = concord_caches[alias], concord_caches[other]
    prefix = f"CACHES[{alias!r}] and CACHES[{other!r}] have the same Redis database and KEY_PREFIX"
    hint = "Give each alias its own KEY_PREFIX."
    if type(_tiers(first)) is not type(_tiers(second)):
        yield Warning(
            f"{prefix} but different backends, so the writes of one bypass the journal or the key "
            "owners of the other.",
            hint=hint,
            id="concord.W054",
        )
    elif _journal_settings(first) != _journal_settings(second):
        yield Error(
            f"{prefix}, so they share one journal, but their SOURCE or KEY_FUNCTION differs: the "
            "writes of one would be flushed to the rows of the other.",
            hint=hint,
            id="concord.E055",
        )


def _journal_settings(entry: CacheSettings) -> tuple[object, ...] | None:
    tiers = _tiers(entry)
    if not isinstance(tiers, WriteBackTiers):
        return None
    source = tiers.journal_options.source
    with suppress(ImportError):  # E060 reports it
        source = import_string(source) if isinstance(source, str) else source
    kind = source if isinstance(source, type | str) else type(source)
    return kind, entry.get("KEY_PREFIX", ""), get_key_func(entry.get("KEY_FUNCTION"))


def _check_shared_database(
    concord_caches: Mapping[str, CacheSettings], other_caches: Mapping[str, CacheSettings]
) -> Iterator[CheckMessage]:
    for alias, entry in other_caches.items():
        databases = {
            identity_of(location) for location in redis_urls_in(entry.get("LOCATION") or ())
        }
        for concord_alias, concord_entry in concord_caches.items():
            tiers = _tiers(concord_entry)
            if identity_of(tiers.location) not in databases:
                continue
            # Only a warning if this alias was migrated from django-redis: the project already had
            # this risk.
            has_switched = isinstance(tiers, WriteNotifyTiers) and tiers.options.is_django_redis
            yield (Warning if has_switched else Error)(
                f"CACHES[{concord_alias!r}] shares its Redis database with CACHES[{alias!r}], "
                "whose clear() deletes every key in that database.",
                hint="Give each cache its own Redis database, e.g. redis://host/3.",
                id="concord.W052" if has_switched else "concord.E052",
            )


def _tiers(entry: CacheSettings) -> Tiers:
    return get_tiers(entry.get("LOCATION", ""), entry, tiers_class=_backend(entry).tiers_class)


def _is_concord_backend(entry: CacheSettings) -> bool:
    try:
        backend = _backend(entry)
    except ImportError:
        return False  # Django reports this when the cache is used
    return isinstance(backend, type) and issubclass(backend, CoherentCache)


def _backend(entry: CacheSettings) -> Any:
    return import_string(entry.get("BACKEND", ""))


def check_sources(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Check that each write-back cache has a valid SOURCE (E060)."""
    return [
        Error(f"CACHES[{alias!r}]: {problem}", id="concord.E060")
        for alias in cache_aliases("WriteBackCache")
        for problem in _source_errors(alias)
    ]


def check_journals(
    app_configs: object, databases: Sequence[str] | None = None, **_: Any
) -> list[CheckMessage]:
    """Check that Redis can provide each write-back cache's DURABILITY (E160)."""
    aliases = cache_aliases("WriteBackCache") if databases else ()
    return [message for alias in aliases for message in check_journal(alias)]


def check_journal(alias: str) -> list[CheckMessage]:
    """Check that Redis can provide this cache's DURABILITY, if it is a write-back cache (E160)."""
    cache = caches[alias]
    if not isinstance(cache, WriteBackCache):
        return []
    try:
        durability = cache.tiers.journal_options.durability
    except ImproperlyConfigured:
        return []  # reported as E050
    values = cache.tiers.values
    try:
        return [
            Error(f"CACHES[{alias!r}]: {problem}", id="concord.E160")
            for problem in durability_errors(values.store, durability, at=values.prefix)
        ]
    except CoordinationError as error:
        return [Warning(f"CACHES[{alias!r}]: {error}", id="concord.W160")]


def _source_errors(alias: str) -> Iterator[str]:
    try:
        cache = caches[alias]
        assert isinstance(cache, WriteBackCache)
        using = cache.tiers.source_adapter.using
    except ImproperlyConfigured:
        return  # reported as E050
    except CoordinationError as problem:
        yield str(problem)
        return
    if using not in settings.DATABASES:
        yield (
            "SOURCE.using is not in DATABASES. "
            f"{unknown_message('database', using, settings.DATABASES)}"
        )
