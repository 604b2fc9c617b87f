"""Marks each store with its location, to recognize the store's data at another address."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from coordination import registry
from coordination.base.observer.losses import marks
from coordination.base.observer.losses.continuity import MarkState
from coordination.exceptions import CoordinationError
from coordination.health.abandoned import statements
from coordination.health.abandoned.layouts import StoreLocation
from coordination.kernel.settings.values import DATABASE, RABBITMQ, ZOOKEEPER, StoreSettings
from coordination.runtime import clock, deadlines

logger = logging.getLogger(__name__)

_HASH_TAG: Final = "location"
_FIND: Final = f"SELECT 1 FROM concord_store_mark WHERE {statements.NAME_PREFIX} = %s"  # noqa: S608
_WRITE: Final = "INSERT INTO concord_store_mark VALUES (%s, 1) ON CONFLICT DO NOTHING"


def has_mark(alias: str, location: StoreLocation) -> bool:
    """Return whether a store is known to have the data that was at `location`."""
    return _attempt(_read, alias, location)


def write_mark(alias: str, location: StoreLocation) -> bool:
    """Mark a store, and return whether that succeeded."""
    return _attempt(_write, alias, location)


def _attempt(
    call: Callable[[StoreSettings, MarkState], bool], alias: str, location: StoreLocation
) -> bool:
    state = MarkState(name=f"location-{location.id}", address=location.id, offered=1)
    until = clock.monotonic() + marks.DEADLINE_MS / 1000
    try:
        return deadlines.run(partial(call, registry.settings_of(alias), state), until=until)
    except CoordinationError as error:
        logger.debug("Cannot reach the mark of store %s: %s", alias, error)
        return False


def _read(store: StoreSettings, state: MarkState) -> bool:
    if store.backend == DATABASE:
        return bool(statements.run(store.using, _FIND, f"{state.name}:"))
    return bool(_server_marks(store).read(_HASH_TAG, state).mark)


def _write(store: StoreSettings, state: MarkState) -> bool:
    if store.backend != DATABASE:
        _server_marks(store).write(_HASH_TAG, state)
    elif not _read(store, state):
        statements.run(store.using, _WRITE, statements.new_row_name(f"{state.name}:"), writes=True)
    return _read(store, state)


def _server_marks(store: StoreSettings) -> marks.Marks:
    if store.backend == ZOOKEEPER:
        return marks.ZooKeeperMarks(store.alias)
    if store.backend == RABBITMQ:
        return marks.RabbitMQMarks(store.alias)
    return marks.RedisMarks(partial(registry.redis_store, store.alias))
