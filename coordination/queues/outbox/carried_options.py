"""Applies the options of `queue()` that an outbox row or a transaction's branch has carried."""

import logging
from functools import lru_cache

from coordination.exceptions import InvalidArgument
from coordination.queues.core.declarations import REQUIRED_FIELDS, Fields
from coordination.queues.core.types import Declaration
from coordination.queues.stores.declaration_cache import get_declaration
from coordination.queues.stores.protocol import QueueStore

logger = logging.getLogger(__name__)


def declare_carried(store: QueueStore, name: str, given: Fields) -> Declaration:
    """Like `get_declaration`, but only log a backoff that conflicts with the queue's.

    Release 0.4 delivered such messages, because it did not carry the backoff.
    """
    try:
        return get_declaration(store, name, given)
    except InvalidArgument as conflict:
        required = {field: value for field, value in given.items() if field in REQUIRED_FIELDS}
        if required == given:
            raise
        declaration = get_declaration(store, name, required)
        _warn_once(str(conflict))
        return declaration


@lru_cache(maxsize=100)
def _warn_once(conflict: str) -> None:
    logger.warning("Ignoring a publisher's backoff. %s", conflict)
