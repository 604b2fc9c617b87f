"""Django cache backends whose local copies have a guaranteed staleness bound.

Names are loaded on first use, so that settings can refer to them before any app is ready.
"""

from typing import TYPE_CHECKING

from coordination.kernel.exports import lazy_exports, listed_names

if TYPE_CHECKING:
    from coordination.caches.backends.write_back import WriteBackCache
    from coordination.caches.backends.write_migrate import WriteMigrateCache
    from coordination.caches.backends.write_notify import WriteNotifyCache
    from coordination.caches.balance import Balance, dead_letters
    from coordination.caches.client.consistency_levels import SessionTicket
    from coordination.caches.client.write_back.model_source import ModelSource, WriteBackSource
    from coordination.caches.core.types import CacheEntry
    from coordination.caches.lookup import get_cache

__all__ = [
    "Balance",
    "CacheEntry",
    "ModelSource",
    "SessionTicket",
    "WriteBackCache",
    "WriteBackSource",
    "WriteMigrateCache",
    "WriteNotifyCache",
    "dead_letters",
    "get_cache",
]

_MODULES = {
    "Balance": "balance",
    "CacheEntry": "core.types",
    "ModelSource": "client.write_back.model_source",
    "SessionTicket": "client.consistency_levels",
    "WriteBackCache": "backends.write_back",
    "WriteBackSource": "client.write_back.model_source",
    "WriteMigrateCache": "backends.write_migrate",
    "WriteNotifyCache": "backends.write_notify",
    "dead_letters": "balance",
    "get_cache": "lookup",
}
if not TYPE_CHECKING:  # a type checker would accept any name
    __getattr__ = lazy_exports(__name__, _MODULES)
    __dir__ = listed_names(__name__)
