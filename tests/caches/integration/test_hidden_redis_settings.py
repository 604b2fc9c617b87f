"""A write-back cache finds an unsafe eviction policy that CONFIG GET does not show."""

from coordination.caches.client.write_back.durability import durability_errors
from coordination.caches.client.write_back.options import Durability
from coordination.connections.redis.store import RedisStore
from tests.support.connections.own_redis import OwnRedis


def test_policy_is_read_from_info_if_config_get_is_empty(tmp_path):
    # SINTER answers any two arguments with an empty list.
    hiding = ("--rename-command", "CONFIG", "", "--rename-command", "SINTER", "CONFIG")
    server = OwnRedis(tmp_path, "--maxmemory-policy", "allkeys-lru", "--appendonly", "yes", *hiding)
    store = RedisStore("hosted", server.url)
    try:
        (error,) = durability_errors(store, Durability.AOF, at="key")
    finally:
        store.close()
        server.kill()

    assert "allkeys-lru" in error
