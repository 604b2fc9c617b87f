"""Measures how much Redis memory the result of an op id takes."""

import uuid

import redis
from django.conf import settings
from django.test import override_settings

from bench.harness.addresses import redis_url
from coordination import counter

DATABASE = 9
"""An unused one, because a store that is in use keeps the format of 0.1.0 for a day."""
OP_IDS, NAMES = 20_000, 100


def bytes_per_op_id() -> float:
    """Add to counters with op ids, and return the size of the keys that expire, per op id."""
    store = {"BACKEND": "redis", "LOCATION": redis_url(DATABASE)}
    stores = settings.COORDINATION["STORES"] | {"op_ids": store}
    with override_settings(COORDINATION=settings.COORDINATION | {"STORES": stores}):
        for number in range(NAMES):
            amounts = [(1, str(uuid.uuid4())) for _ in range(OP_IDS // NAMES)]
            counter(f"bench:{number}", using="op_ids").add_many(amounts)
    with redis.Redis.from_url(store["LOCATION"]) as client:
        expiring = [key for key in client.scan_iter(count=1_000) if client.ttl(key) > 0]
        return sum(client.memory_usage(key, samples=0) for key in expiring) / OP_IDS
