"""Provides `store()`, the object that reads and writes the coordinator's tables.

`identity` gives the name under which this process appears in a transaction's history.
"""

from functools import lru_cache

from coordination import conf
from coordination.runtime.process_identity import identity
from coordination.transactions.stores.postgresql.store import CoordinatorStore

__all__ = ["identity", "store"]


def store() -> CoordinatorStore:
    """Return the object that reads and writes transactions in the coordinator's database."""
    settings = conf.current().transactions
    return _store(settings.using, settings.resend_after_ms)


@lru_cache(maxsize=4)
def _store(using: str, resend_after_ms: int) -> CoordinatorStore:
    return CoordinatorStore(using, resend_after_ms=resend_after_ms)
