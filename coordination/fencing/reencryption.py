"""The places that hold fenced values, for `concord reencrypt`."""

from coordination import registry
from coordination.fencing.core.types import fenced_context
from coordination.fencing.stores.redis.store import PREFIXES
from coordination.security.redis_scan import hash_locations
from coordination.security.reencryption import ValueLocation


def locations() -> list[ValueLocation]:
    """Return the places where `concord reencrypt` looks for fenced values: one per Redis store.

    Re-encrypting a value does not change its fencing token.
    """
    return hash_locations("fenced values", PREFIXES, fenced_context, registry.redis_store)
