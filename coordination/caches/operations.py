"""Operator actions and queries on caches, by their alias in `CACHES`.

Each action is recorded in the audit log.
"""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from django.conf import settings
from django.core.cache import caches

from coordination.base.admin.reasons import require_actor, require_reason
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.core.types import StoredValue
from coordination.caches.manual_flush import FlushResult, flush_and_count, report_flushes
from coordination.caches.observe.projection import log_action
from coordination.caches.stores.redis.staleness_reports import ReportStore
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import unknown_message
from coordination.kernel.text_sanitizer import unstorable_reason
from coordination.runtime import clock
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ONE_CHANGE, ONE_SKIPPED, ActionCounts

logger = logging.getLogger(__name__)

ACTION_TIMEOUT_S: Final = 5.0
"""How long an action may run before it returns an incomplete result."""
QUERY_TIMEOUT_S: Final = 0.5
"""How long `find` waits for processes to report their copies."""
KEY_MAX: Final = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class InvalidationResult:
    """How many values `invalidate` removed, and whether it finished in time."""

    values: int
    is_complete: bool
    """False if time ran out, so that the caller has to invalidate the prefix again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyLocations:
    """The result of `find`: one cache key's value in Redis, and its local copy in each process."""

    name: str
    """The key's name in Redis."""
    stored: StoredValue | None
    """The value in Redis."""
    owner: str | None
    """The name of the process (node) that owns the key in a write-migrate cache, or None."""
    listeners: int
    """The number of processes that received the query about their local copy of the key."""
    copies: Sequence[Mapping[str, Any]]
    """One dict for each process that replied, describing its local copy of the key.

    `process` is the process's name, and `version` is None if it has no copy. With a copy,
    `bound_us` is how many microseconds out of date the copy can be.
    """


def get_cache(alias: str) -> CoherentCache:
    """Return the cache with this alias. Raises InvalidArgument if it is not a Concord cache."""
    if alias not in settings.CACHES:
        raise InvalidArgument(unknown_message("cache", alias, list(settings.CACHES)))
    cache = caches[alias]
    if not isinstance(cache, CoherentCache):
        raise InvalidArgument(
            f"Cache {alias!r} uses {type(cache).__name__}, which is not a Concord cache backend."
        )
    return cache


def invalidate(
    alias: str, key: str, *, all_below: bool = False, actor: str, reason: str
) -> InvalidationResult:
    """Remove a key from Redis and all local copies. With `all_below`, treat the key as a prefix.

    The underlying data is not deleted, not even the row of a write-back cache. Raises
    InvalidArgument for an unknown cache, an empty key, or a missing actor or reason, and
    NotSupportedByStore for a write-back cache whose source has no `load`. Can raise
    StoreUnavailable and OutcomeUnknown.
    """
    before = {"key": key, "all_below": all_below}
    with intervention(
        Action.INVALIDATE_CACHE,
        object="cache",
        name=alias,
        actor=actor,
        reason=reason,
        before=before,
    ) as record:
        require_actor(actor)
        require_reason(reason)
        _validate_key(key)
        cache = get_cache(alias)
        if isinstance(cache, WriteBackCache):
            cache.tiers.require_readable()
        if all_below:
            removed = _remove_prefix(cache, key)
        else:
            (existed,) = cache.tiers.delete_many([cache.name_of(key)])
            removed = InvalidationResult(values=int(existed), is_complete=True)
        record.after = asdict(removed)
        remaining = 0 if removed.is_complete else None
        record.counts = ActionCounts(changed=removed.values, remaining=remaining)
        _log_effect("cache.invalidated", alias, actor=actor, **before, reason=reason.strip())
        logger.info("%d values of cache %s invalidated by %s", removed.values, alias, actor)
        return removed


def flush(alias: str, *, actor: str, reason: str) -> FlushResult:
    """Flush a write-back cache, and return which of the earlier writes have reached the database.

    Raises InvalidArgument for any other cache or a missing actor or reason. Can raise
    StoreUnavailable and OutcomeUnknown.
    """
    with intervention(
        Action.FLUSH_CACHE, object="cache", name=alias, actor=actor, reason=reason
    ) as record:
        require_actor(actor)
        require_reason(reason)
        cache = get_cache(alias)
        if not isinstance(cache, WriteBackCache):
            raise InvalidArgument(
                f"Cache {alias!r} has no pending writes to flush, because it is not a "
                "WriteBackCache."
            )
        flushed = flush_and_count(cache, wait_s=ACTION_TIMEOUT_S)
        report_flushes(record, [flushed])
        if flushed.is_finished:
            _log_effect("cache.flushed", alias, actor=actor, reason=reason.strip())
        return flushed


def nodes(alias: str) -> list[str]:
    """Return the names of the live processes (nodes) that can own keys of a write-migrate cache.

    Return an empty list for any other kind of cache. Raises InvalidArgument for an unknown cache.
    Can raise StoreUnavailable and OutcomeUnknown.
    """
    cache = get_cache(alias)
    return cache.nodes() if isinstance(cache, WriteMigrateCache) else []


def migrate(alias: str, key: str, *, to: str, actor: str, reason: str) -> bool:
    """Make the process (node) named `to` the owner of a key, and load the value into its memory.

    Return False if the key has no value. Raises InvalidArgument if the cache is not write-migrate,
    the key is empty, the node is not live, or the actor or reason is missing. Raises
    StoreUnavailable if the current owner does not release the key. Can raise OutcomeUnknown.
    """
    before = {"key": key, "to": to}
    with intervention(
        Action.MIGRATE_CACHE_KEY,
        object="cache",
        name=alias,
        actor=actor,
        reason=reason,
        before=before,
    ) as record:
        require_actor(actor)
        require_reason(reason)
        _validate_key(key)
        cache = _get_write_migrate_cache(alias)
        was_owner = cache.owner(key) == to
        has_value = cache.migrate(key, to)
        record.after = {"has_value": has_value}
        if not has_value:
            record.counts = ONE_SKIPPED
        elif was_owner:
            record.counts = ActionCounts()
        else:
            record.counts = ONE_CHANGE
            _log_effect("cache.migrated", alias, actor=actor, key=key, to=to, reason=reason.strip())
        return has_value


def drain(alias: str, node: str, *, actor: str, reason: str) -> None:
    """Make a process (node) give up its cache keys, and own no others for as long as it runs.

    The process can still read and write the cache. Raises InvalidArgument if the cache is not
    write-migrate, the node is not live, or the actor or reason is missing. Raises OutcomeUnknown if
    the node does not respond in time. Can raise StoreUnavailable.
    """
    with intervention(
        Action.DRAIN_CACHE_NODE,
        object="cache",
        name=alias,
        actor=actor,
        reason=reason,
        before={"node": node},
    ) as record:
        require_actor(actor)
        require_reason(reason)
        cache = _get_write_migrate_cache(alias)
        cache.drain(node)
        record.counts = ONE_CHANGE
        _log_effect("cache.drained", alias, actor=actor, node=node, reason=reason.strip())


def _log_effect(kind: str, alias: str, *, actor: str, **data: object) -> None:
    """Add an action that has had its effect to the event feed. An error here does not undo it."""
    try:
        log_action(kind, alias, actor=actor, data=data)
    except DATABASE_ERRORS as error:
        logger.warning("The event %s of cache %s was not recorded: %s", kind, alias, error)


def find(alias: str, key: str, *, within_s: float = QUERY_TIMEOUT_S) -> KeyLocations:
    """Return the key's value in Redis, and the version of its local copy in each process.

    Processes have `within_s` seconds to reply. Can raise InvalidArgument, StoreUnavailable and
    OutcomeUnknown.
    """
    _validate_key(key)
    cache = get_cache(alias)
    name = cache.name_of(key)
    values = cache.tiers.values
    listeners, copies = ReportStore(values).query_copies(name, within_s=within_s)
    (stored,) = values.read([name])
    return KeyLocations(
        name=name.decode(),
        stored=stored,
        owner=cache.owner(key) if isinstance(cache, WriteMigrateCache) else None,
        listeners=listeners,
        copies=sorted(copies, key=lambda each: str(each["process"])),
    )


def _get_write_migrate_cache(alias: str) -> WriteMigrateCache:
    cache = get_cache(alias)
    if not isinstance(cache, WriteMigrateCache):
        raise InvalidArgument(
            "This operation needs a cache in which each key is owned by one process, but cache "
            f"{alias!r} is not a WriteMigrateCache."
        )
    return cache


def _remove_prefix(cache: CoherentCache, prefix: str) -> InvalidationResult:
    """Remove the keys with a prefix, page by page. Every process is notified of each removal."""
    deadline, values = clock.monotonic() + ACTION_TIMEOUT_S, 0
    for names in cache.tiers.values.names(cache.name_of(prefix)):
        if clock.monotonic() > deadline:
            return InvalidationResult(values=values, is_complete=False)
        values += sum(cache.tiers.delete_many(names))
    return InvalidationResult(values=values, is_complete=True)


def _validate_key(key: str) -> None:
    if not 0 < len(key) <= KEY_MAX:
        raise InvalidArgument(f"A key must have 1 to {KEY_MAX} characters, not {len(key)}.")
    if reason := unstorable_reason(key):
        raise InvalidArgument(f"The key {short_repr(key)} has {reason}. Remove that character.")
