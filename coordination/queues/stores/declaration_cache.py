"""A per-process cache of each queue's options as saved in its store (its `Declaration`).

An entry is fetched on first use, and again when a caller passes different options. It is also
refreshed periodically, because another process may have changed the options.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from coordination import conf
from coordination.connections import per_test_namespace
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.queues.core.declarations import to_fields
from coordination.queues.core.types import Declaration
from coordination.queues.stores import move_permits
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime import clock

logger = logging.getLogger(__name__)

MAX_AGE_S = 5.0
"""The seconds for which a queue's cached options are used before they are read again."""
REFRESH_DEADLINE_MS = 250
"""The timeout for rereading a queue's cached options from the store. It is short, because the
refresh delays the caller's own store call.
"""

Given = frozenset[tuple[str, Any]]


@dataclass
class _CachedDeclaration:
    """A queue's cached options (`Declaration`), and when they were fetched from the store."""

    declaration: Declaration
    fetched_at: float = field(default_factory=clock.monotonic)
    matched: set[Given] = field(default_factory=set)
    """Each combination of `queue()` options that has passed the check against the saved options.

    These combinations are not checked again. A running process can therefore keep using them after
    another process has changed the queue's saved options.
    """


_cache: dict[tuple[str, str], _CachedDeclaration] = {}
"""The cached options of each queue, by (store alias, queue name). It has one entry per queue."""
conf.when_changed(_cache.clear)
per_test_namespace.on_switch(_cache.clear)


def get_declaration(store: QueueStore, name: str, given: Mapping[str, Any]) -> Declaration:
    """Return the queue's options from the cache or the store. Raises InvalidArgument if they
    conflict with the caller's options `given`.

    If the store does not respond, raises StoreUnavailable and never OutcomeUnknown, because the
    caller's own operation has not started yet.
    """
    entry = _cache.get((store.alias, name))
    if entry is not None and _matches(entry, given):
        if clock.monotonic() - entry.fetched_at > MAX_AGE_S:
            _refresh(store, entry)
        return entry.declaration
    try:
        declaration = _put(store, store.declare(name, given))
    except OutcomeUnknown as error:
        raise StoreUnavailable(str(error), name=name, store=store.alias) from error
    if given:
        _cache[store.alias, name].matched.add(frozenset(given.items()))
    return declaration


def redeclare(store: QueueStore, name: str, given: Mapping[str, Any]) -> Declaration:
    """Overwrite the queue's saved options with those in `given`, for all processes.

    Return the resulting options, and cache them in this process.
    """
    declaration = store.declare(name, given, replace=True)
    try:
        return _put(store, declaration)
    except StoreUnavailable as error:  # the options are saved, but not the dead letters' permit
        raise OutcomeUnknown(str(error), name=name, store=store.alias) from error


def _put(store: QueueStore, declaration: Declaration) -> Declaration:
    """Cache a queue's options in this process, and return them."""
    move_permits.permit_dead_letters(store, declaration)
    before = _cache.get((store.alias, declaration.name))
    _cache[store.alias, declaration.name] = _CachedDeclaration(
        declaration, matched=before.matched if before else set()
    )
    return declaration


def _matches(entry: _CachedDeclaration, given: Mapping[str, Any]) -> bool:
    if all(getattr(entry.declaration, name) == given[name] for name in given):
        return True
    return frozenset(given.items()) in entry.matched


def _refresh(store: QueueStore, entry: _CachedDeclaration) -> None:
    """Read a queue's options from the store again, and update the cached copy `entry`.

    If the store does not respond, keep the cached options and retry later.
    """
    entry.fetched_at, name = clock.monotonic(), entry.declaration.name
    try:
        declaration = _fetch(store, entry.declaration)
        move_permits.permit_dead_letters(store, declaration)
        entry.declaration = declaration
    except CoordinationError as error:
        logger.info(
            "could not refresh the declaration of queue %s on %s; using the cached one: %s",
            name,
            store.alias,
            error,
        )


def _fetch(store: QueueStore, declaration: Declaration) -> Declaration:
    try:
        # Send the cached fields, so that a store that was flushed recreates the queue from them.
        return store.declare(
            declaration.name, to_fields(declaration), deadline_ms=REFRESH_DEADLINE_MS
        )
    except InvalidArgument:
        current = store.declare(declaration.name, {}, deadline_ms=REFRESH_DEADLINE_MS)
        logger.warning(
            "the options of queue %s on %s have changed to %s",
            current.name,
            store.alias,
            to_fields(current),
        )
        return current
