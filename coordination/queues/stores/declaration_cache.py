"""A per-process cache of each queue's options (its `Declaration`).

An entry is fetched on first use, and again when a caller passes different options. It is also
refreshed periodically, because another process may have changed the options.
"""

import logging
import math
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
from coordination.queues.app_modules import CONSUMER_MODULES
from coordination.queues.core import declarations
from coordination.queues.core.types import Declaration
from coordination.queues.stores import move_permits
from coordination.queues.stores.option_resolution import options_in_code, resolve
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
    if entry is not None and (not given or _matches(entry, given)):
        if clock.monotonic() - entry.fetched_at > MAX_AGE_S:
            _refresh(store, entry)
        return entry.declaration
    try:
        declaration = _put(store, _declare(store, name, given))
    except OutcomeUnknown as error:
        raise StoreUnavailable(str(error), name=name, store=store.alias) from error
    if given:
        _accept(_cache[store.alias, name], given)
    return declaration


def redeclare(store: QueueStore, name: str, given: Mapping[str, Any]) -> Declaration:
    """Overwrite the queue's saved options with those in `given`, for all processes.

    Return the resulting options, and cache them in this process.
    """
    declaration = store.declare(name, given, replace=True)
    _warn_if_overridden(
        declaration, {field: given[field] for field in given if declaration.saved.is_set[field]}
    )
    try:
        return _put(store, declaration)
    except StoreUnavailable as error:  # the options are saved, but not the dead letters' permit
        raise OutcomeUnknown(str(error), name=name, store=store.alias) from error


def set_options_in_code(store: str, name: str, fields: Mapping[str, Any]) -> None:
    """Make this process use the options of a `@consumer` or a task backend. Does no I/O."""
    if options_in_code.get((store, name)) == fields:
        return
    options_in_code[store, name] = fields
    entry = _cache.get((store, name))
    if entry is not None:
        entry.declaration = resolve(store, name, entry.declaration.saved)
        entry.fetched_at = -math.inf  # the refresh creates a new dead-letter queue and its permit


def share_options_in_code(store: QueueStore, declared: Declaration, *, is_starting: bool) -> None:
    """Save a consumer's options for the processes that have not loaded its code.

    Only a starting consumer replaces another's options, so two versions do not take turns. A
    running one restores them after a flush.
    """
    in_code = options_in_code.get((store.alias, declared.name))
    if in_code is None:
        return
    if is_starting or (in_code and declared.saved.consumer is None):
        changed = store.update_declaration(
            declared, lambda current: declarations.with_consumer(current.saved, in_code)
        )
        _put(store, changed)


def _declare(store: QueueStore, name: str, given: Mapping[str, Any]) -> Declaration:
    try:
        return store.declare(name, given)
    except InvalidArgument:
        # This publisher may have been deployed before a consumer that names the option. Import
        # the consumers only now, because web processes do not otherwise need them.
        CONSUMER_MODULES.load()
        if not options_in_code.get((store.alias, name)):
            raise
    return store.declare(name, given)


def _put(store: QueueStore, declaration: Declaration) -> Declaration:
    """Cache a queue's options in this process, and return them."""
    move_permits.permit_dead_letters(store, declaration)
    before = _cache.get((store.alias, declaration.name))
    _cache[store.alias, declaration.name] = _CachedDeclaration(
        declaration, matched=before.matched if before else set()
    )
    return declaration


def _matches(entry: _CachedDeclaration, given: Mapping[str, Any]) -> bool:
    """Return whether the options of `queue()` need neither a check nor a change in the store."""
    if frozenset(given.items()) in entry.matched:
        return True
    declared = entry.declaration
    return all(
        declared.saved.is_set.get(name) and getattr(declared, name) == value
        for name, value in given.items()
    )


def _accept(entry: _CachedDeclaration, given: Mapping[str, Any]) -> None:
    entry.matched.add(frozenset(given.items()))
    _warn_if_overridden(entry.declaration, given)


def _warn_if_overridden(declared: Declaration, given: Mapping[str, Any]) -> None:
    for name, value in given.items():
        if getattr(declared, name) != value:
            logger.warning(
                "Queue %r has %s=%s, not %s, because its @consumer or task backend decides that "
                "option. Set it only there.",
                declared.name,
                declarations.OPTION_NAMES[name],
                declarations.format_value(name, getattr(declared, name)),
                declarations.format_value(name, value),
            )


def _refresh(store: QueueStore, entry: _CachedDeclaration) -> None:
    """Read a queue's options from the store again, and update the cached copy `entry`.

    If the store does not respond, keep the cached options and retry later.
    """
    entry.fetched_at = clock.monotonic()
    name = entry.declaration.name
    try:
        # A store that was flushed recreates the queue from the cached options.
        declaration = store.save_declaration(entry.declaration, deadline_ms=REFRESH_DEADLINE_MS)
        if declaration != entry.declaration:
            values = declarations.values_of(declaration)
            logger.info(
                "the options of queue %s on %s have changed to %s", name, store.alias, values
            )
        move_permits.permit_dead_letters(store, declaration)
        entry.declaration = declaration
    except CoordinationError as error:
        logger.info(
            "could not refresh the declaration of queue %s on %s; using the cached one: %s",
            name,
            store.alias,
            error,
        )
