"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.caches.audit import rates
from tests.support.caches.encryption_keys import use_keys
from tests.support.connections.own_redis import own_redis, tls_url
from tests.support.connections.redis_sentinel import replica
from tests.support.shop.fixtures import installed, location, open_cache, shop
from tests.support.transactions.crashes.outages import die_at

__all__ = [
    "die_at",
    "installed",
    "location",
    "open_cache",
    "own_redis",
    "rates",
    "replica",
    "shop",
    "tls_url",
    "use_keys",
]
