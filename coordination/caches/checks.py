"""System checks of the caches that `CACHES` names; registered by `coordination.checks`."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from django.conf import settings
from django.core.cache.backends.base import get_key_func
from django.core.checks import CheckMessage, Error, Warning  # noqa: A004
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from coordination.caches.backend import CoherentCache, name_of, tiers_of
from coordination.caches.options import format_of
from coordination.caches.tiers import Tiers
from coordination.caches.write_notify import NotifyTiers
from coordination.connections.redis_address import identity_of, listed

Entry = Mapping[str, Any]
SESSIONS = tuple(f"django.contrib.sessions.backends.{name}" for name in ("cache", "cached_db"))
_READS_ITS_WRITES = "coordination.caches.read_your_writes"


def check_caches(caches: Mapping[str, Entry]) -> Iterator[CheckMessage]:
    """Each of ours can be made, reads what others of its name write, and is emptied by nobody."""
    ours: dict[str, Entry] = {}
    foreign: dict[str, Entry] = {}
    for alias, entry in caches.items():
        (ours if _is_ours(entry) else foreign)[alias] = entry
    sound: dict[str, Entry] = {}
    for alias, entry in ours.items():
        try:
            _tiers(entry)
        except ImproperlyConfigured as fault:
            yield Error(str(fault), id="concord.E050")
        else:
            sound[alias] = entry
    yield from _unlike(sound)
    yield from _emptied(sound, foreign)
    yield from _late(sound)


def _unlike(ours: Mapping[str, Entry]) -> Iterator[CheckMessage]:
    homes: dict[tuple[object, str], str] = {}
    for alias, entry in ours.items():
        home = (identity_of(_tiers(entry).location), name_of(entry))
        other = homes.setdefault(home, alias)
        if format_of(_tiers(entry).options) != format_of(_tiers(ours[other]).options):
            yield Error(
                f"CACHES[{alias!r}] and CACHES[{other!r}] are one cache, since they have one "
                "LOCATION and KEY_PREFIX, and write values in different ways.",
                hint="Give each a KEY_PREFIX of its own, or both the same SERIALIZER and "
                "COMPRESSOR.",
                id="concord.E051",
            )
        yield from _shared_journal(alias, other, ours)


def _shared_journal(alias: str, other: str, ours: Mapping[str, Entry]) -> Iterator[CheckMessage]:
    """Two aliases of one cache must agree on what a write does."""
    first, second = ours[alias], ours[other]
    same = f"CACHES[{alias!r}] and CACHES[{other!r}] have one Redis database and KEY_PREFIX"
    hint = "Give each alias a KEY_PREFIX of its own."
    if type(_tiers(first)) is not type(_tiers(second)):
        yield Warning(
            f"{same} but different backends, so the writes of one bypass the journal or the key "
            "owners of the other.",
            hint=hint,
            id="concord.W054",
        )
    elif _journal_settings(first) != _journal_settings(second):
        yield Error(
            f"{same}, so they share one journal, but their SOURCE or KEY_FUNCTION differs: the "
            "writes of one would be flushed to the rows of the other.",
            hint=hint,
            id="concord.E055",
        )


def _journal_settings(entry: Entry) -> tuple[object, ...] | None:
    source = _tiers(entry).options.more.get("SOURCE")
    if source is None:
        return None
    with suppress(ImportError):  # E060 reports it
        source = import_string(source) if isinstance(source, str) else source
    kind = source if isinstance(source, type | str) else type(source)
    return kind, entry.get("KEY_PREFIX", ""), get_key_func(entry.get("KEY_FUNCTION"))


def _emptied(ours: Mapping[str, Entry], foreign: Mapping[str, Entry]) -> Iterator[CheckMessage]:
    for alias, entry in foreign.items():
        theirs = {identity_of(one) for one in listed(entry.get("LOCATION") or ())}
        for mine, of_ours in ours.items():
            tiers = _tiers(of_ours)
            if identity_of(tiers.location) not in theirs:
                continue
            # A project that switches one of its django-redis aliases had the same hazard before.
            has_switched = isinstance(tiers, NotifyTiers) and tiers.options.is_django_redis
            yield (Warning if has_switched else Error)(
                f"CACHES[{mine!r}] shares its Redis database with CACHES[{alias!r}], whose "
                "clear() removes everything there.",
                hint="Give it a database of its own, e.g. redis://host/3.",
                id="concord.W052" if has_switched else "concord.E052",
            )


def _late(ours: Mapping[str, Entry]) -> Iterator[CheckMessage]:
    """Sessions that a browser's next request may read, and save, as they were before."""
    alias = settings.SESSION_CACHE_ALIAS
    if (
        alias not in ours
        or settings.SESSION_ENGINE not in SESSIONS
        or _READS_ITS_WRITES in settings.MIDDLEWARE
    ):
        return
    entry = ours[alias]
    if _tiers(entry).options.near:
        yield Warning(
            f"Sessions are in CACHES[{alias!r}], of which another process may read a copy that "
            "lacks what the last request has saved, and save that.",
            hint=f"Put {_READS_ITS_WRITES!r} before all others in MIDDLEWARE.",
            id="concord.W053",
        )


def _tiers(entry: Entry) -> Tiers:
    return tiers_of(entry.get("LOCATION", ""), entry, kind=_backend(entry).made_of)


def _is_ours(entry: Entry) -> bool:
    try:
        backend = _backend(entry)
    except ImportError:
        return False  # Django says so when the cache is used
    return isinstance(backend, type) and issubclass(backend, CoherentCache)


def _backend(entry: Entry) -> Any:
    return import_string(entry.get("BACKEND", ""))
