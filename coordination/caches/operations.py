"""What operators may do to caches and ask of them, by the alias in `CACHES`.

A deed is recorded before it is done, so that nobody acts without a name and a reason.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.conf import settings
from django.core.cache import caches

from coordination import clock
from coordination.caches.backend import CoherentCache
from coordination.caches.recording import append
from coordination.caches.stores.reports import Reports
from coordination.caches.types import Stored
from coordination.caches.write_back import WriteBackCache
from coordination.caches.write_migrate import WriteMigrateCache
from coordination.exceptions import InvalidArgument
from coordination.intervening.reasons import require_actor, require_reason
from coordination.kernel.nearest import unknown_message
from coordination.kernel.reprs import short_repr
from coordination.kernel.texts import unstorable_reason

logger = logging.getLogger(__name__)

WITHIN_S: Final = 5.0
"""How long a deed may take before it is answered."""
ANSWERED_S: Final = 0.5
"""How long processes have to say what they keep."""
KEY_MAX: Final = 500

Remove = Callable[[Sequence[bytes]], list[bool]]
"""Removes values; of each key, whether there was one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Removed:
    """What an invalidation came to."""

    values: int
    whole: bool
    """Whether nothing of it is left; else somebody has to ask again."""

    @property
    def words(self) -> str:
        """What a person is told of it."""
        if not self.whole:
            return f"{self.values:,} values removed so far. Invalidate it again for the rest."
        if not self.values:
            return "There was no such value. Copies of it are gone all the same."
        return f"{self.values:,} value{'' if self.values == 1 else 's'} removed from every tier."


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A key in every tier."""

    name: str
    """What the key is in Redis."""
    stored: Stored | None
    """As Redis has it."""
    owner: str | None
    """The node that owns it, where one does."""
    asked: int
    """Processes that listen."""
    copies: Sequence[Mapping[str, Any]]
    """What each that answered has: `process`, `version` (None without a copy), `bound_us`."""


def named(alias: str) -> CoherentCache:
    """The cache with this alias. Raises InvalidArgument when it is none of Concord's."""
    if alias not in settings.CACHES:
        raise InvalidArgument(unknown_message("cache", alias, list(settings.CACHES)))
    cache = caches[alias]
    if not isinstance(cache, CoherentCache):
        raise InvalidArgument(f"cache {alias!r} keeps no copies: it is {type(cache).__name__}.")
    return cache


def invalidate(
    alias: str, key: str, *, all_below: bool = False, actor: str, reason: str
) -> Removed:
    """Remove the value of a key from every tier, or with `all_below` of all that begin with it.

    What it is made from stays, also the row behind a write-back cache. Raises InvalidArgument for
    an unknown cache, an empty key, no actor or no reason; NotSupportedByStore where a cache writes
    back to what it cannot read; StoreUnavailable and OutcomeUnknown.
    """
    require_actor(actor)
    require_reason(reason)
    _require_key(key)
    cache = named(alias)
    remove: Remove = cache.tiers.delete_many
    if isinstance(cache, WriteBackCache):
        cache.tiers.require_readable()
        remove = cache.tiers.forget_many
    data = {"key": key, "all_below": all_below, "reason": reason.strip()}
    append("cache.invalidated", alias, actor=actor, data=data)
    if all_below:
        removed = _remove_below(cache, key, remove)
    else:
        (existed,) = remove([cache.name_of(key)])
        removed = Removed(values=int(existed), whole=True)
    logger.info("%d values of cache %s invalidated by %s", removed.values, alias, actor)
    return removed


def flush(alias: str, *, actor: str, reason: str) -> bool:
    """Bring what a write-back cache has written until now into its database; whether it is there.

    Raises InvalidArgument for another cache, without an actor or a reason; StoreUnavailable and
    OutcomeUnknown.
    """
    require_actor(actor)
    require_reason(reason)
    cache = named(alias)
    if not isinstance(cache, WriteBackCache):
        raise InvalidArgument(f"cache {alias!r} has no journal: what it has is not to be flushed.")
    append("cache.flushed", alias, actor=actor, data={"reason": reason.strip()})
    return cache.flush(wait=WITHIN_S)


def nodes(alias: str) -> list[str]:
    """The nodes that keys of a write-migrate cache can migrate to; none of another cache.

    Raises InvalidArgument for an unknown cache, StoreUnavailable and OutcomeUnknown.
    """
    cache = named(alias)
    return cache.nodes() if isinstance(cache, WriteMigrateCache) else []


def migrate(alias: str, key: str, *, to: str, actor: str, reason: str) -> bool:
    """Make a node the owner of a key, and bring the value to its memory; False without a value.

    Raises InvalidArgument for another cache, an empty key, a node that is not there, without an
    actor or a reason; StoreUnavailable when its owner does not let go; OutcomeUnknown.
    """
    require_actor(actor)
    require_reason(reason)
    _require_key(key)
    cache = _with_owners(alias)
    data = {"key": key, "to": to, "reason": reason.strip()}
    append("cache.migrated", alias, actor=actor, data=data)
    return cache.migrate(key, to)


def drain(alias: str, node: str, *, actor: str, reason: str) -> None:
    """Let a node own no keys from now on until its process ends; it goes on to read and write.

    Raises InvalidArgument for another cache, a node that is not there, without an actor or a
    reason; StoreUnavailable; OutcomeUnknown when the node does not answer in time.
    """
    require_actor(actor)
    require_reason(reason)
    cache = _with_owners(alias)
    append("cache.drained", alias, actor=actor, data={"node": node, "reason": reason.strip()})
    cache.drain(node)


def find(alias: str, key: str, *, within_s: float = ANSWERED_S) -> Found:
    """Which version of a key Redis has, and which each process.

    Raises InvalidArgument, StoreUnavailable, OutcomeUnknown.
    """
    _require_key(key)
    cache = named(alias)
    name = cache.name_of(key)
    values = cache.tiers.values
    asked, copies = Reports(values).ask(name, within_s=within_s)
    (stored,) = values.read([name])
    return Found(
        name=name.decode(),
        stored=stored,
        owner=cache.owner(key) if isinstance(cache, WriteMigrateCache) else None,
        asked=asked,
        copies=sorted(copies, key=lambda each: str(each["process"])),
    )


def _with_owners(alias: str) -> WriteMigrateCache:
    cache = named(alias)
    if not isinstance(cache, WriteMigrateCache):
        raise InvalidArgument(f"keys of cache {alias!r} have no owners.")
    return cache


def _remove_below(cache: CoherentCache, beginning: str, remove: Remove) -> Removed:
    """Page by page; each removal is told to every process."""
    end, values = clock.monotonic() + WITHIN_S, 0
    for names in cache.tiers.values.names(cache.name_of(beginning)):
        if clock.monotonic() > end:
            return Removed(values=values, whole=False)
        values += sum(remove(names))
    return Removed(values=values, whole=True)


def _require_key(key: str) -> None:
    if not 0 < len(key) <= KEY_MAX:
        raise InvalidArgument(f"a key has 1 to {KEY_MAX} characters, not {len(key)}.")
    if reason := unstorable_reason(key):
        raise InvalidArgument(f"The key {short_repr(key)} has {reason}. Remove that character.")
