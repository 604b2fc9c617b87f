"""Concord works with the restricted Redis accounts of hosted servers and careful operators."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from pytest_django import Settings

from coordination import lock, queue
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.backends.write_notify import WriteNotifyCache
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import NotSupportedByStore
from coordination.health.doctor import Probe
from coordination.health.doctor import redis as redis_probe
from coordination.locks.client import heartbeat
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all", valkey=1)

CONCORD_KEYS = ("~concord:*", "resetchannels", "&concord:*")
NO_ADMIN = ("+@all", "-@admin", "-@dangerous")


@pytest.fixture
def signed_in(own_redis: OwnRedis) -> Callable[..., str]:
    """Return a function that creates an account with these ACL rules and returns its URL."""

    def make(*rights: str) -> str:
        with own_redis.client() as client:
            client.execute_command("ACL", "SETUSER", "app", "reset", "on", ">word", *rights)
        return own_redis.url.replace("//", "//app:word@")

    return make


def test_account_limited_to_concord_keys_can_clear_a_cache(
    signed_in: Callable[..., str],
) -> None:
    cache = WriteNotifyCache(signed_in(*CONCORD_KEYS, *NO_ADMIN), {})
    cache.set("key", 1)

    cache.clear()

    assert cache.get("key") is None
    cache.tiers.close()


def write_back_works(url: str, durability: str) -> bool:
    """Return whether a write-back cache accepts a value."""
    options = {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": durability}
    cache = WriteBackCache(url, {"OPTIONS": options})
    try:
        cache.set("key", 1)
        return bool(cache.get("key") == 1)
    finally:
        cache.tiers.close()


@pytest.mark.parametrize("more", [(), ("+info",)], ids=["without INFO", "with INFO"])
def test_a_write_back_cache_needs_no_right_to_read_the_servers_settings(
    signed_in: Callable[..., str], more: tuple[str, ...]
) -> None:
    url = signed_in(*CONCORD_KEYS, *NO_ADMIN, *more)

    assert write_back_works(url, "memory")
    with pytest.raises(NotSupportedByStore, match="DURABILITY 'aof' needs `appendonly yes`"):
        write_back_works(url, "aof")


def test_write_back_cache_reads_aof_from_info_when_config_is_disabled(tmp_path: Path) -> None:
    server = OwnRedis(tmp_path, "--appendonly", "yes", "--rename-command", "CONFIG", "")
    try:
        assert write_back_works(server.url, "aof")
        with pytest.raises(NotSupportedByStore, match="CONFIG GET is denied"):
            write_back_works(server.url, "fsync")
    finally:
        server.kill()


@pytest.mark.parametrize("durability", ["aof", "fsync"])
def test_server_without_aof_is_offered_other_durabilities(
    own_redis: OwnRedis, durability: str
) -> None:
    with pytest.raises(NotSupportedByStore, match=r"'replica'.*'db'"):
        write_back_works(own_redis.url, durability)


def test_durability_replica_is_rejected_before_the_write_without_wait(tmp_path: Path) -> None:
    server = OwnRedis(tmp_path, "--rename-command", "WAIT", "", "--rename-command", "INFO", "")
    try:
        with pytest.raises(NotSupportedByStore, match=r"WAIT.*'db'"):
            write_back_works(server.url, "replica")
        with server.client() as client:
            assert not list(client.scan_iter("*key*"))
    finally:
        server.kill()


def probed(url: str, settings: Settings) -> Probe:
    """Run the doctor's probe on a store at this URL."""
    stores = {"redis": {"BACKEND": "redis", "LOCATION": url}}
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": "redis"}
    return redis_probe.probe("redis")


def test_w133_server_without_info_is_not_reported_as_down(
    signed_in: Callable[..., str], settings: Settings
) -> None:
    probe = probed(signed_in(*CONCORD_KEYS, *NO_ADMIN), settings)

    assert probe.answered
    assert [message.id for message in probe.messages] == ["concord.W133"]
    assert "eviction policy" in probe.messages[0].msg


def test_e135_account_without_channels_is_reported(
    signed_in: Callable[..., str], settings: Settings
) -> None:
    probe = probed(signed_in("~*", "resetchannels", "+@all"), settings)

    assert [message.id for message in probe.messages] == ["concord.E135"]


@pytest.mark.parametrize("rule", ["resetchannels", "-subscribe"])
def test_e135_is_reported_for_a_cache(
    signed_in: Callable[..., str], settings: Settings, rule: str
) -> None:
    url = signed_in("~*", "&*", "+@all", rule)
    settings.CACHES = {
        "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
        "prices": {"BACKEND": "coordination.caches.WriteNotifyCache", "LOCATION": url},
    }

    (probe,) = map(redis_probe.probe_cache, redis_probe.cache_aliases())

    assert [message.id for message in probe.messages] == ["concord.E135"]


def test_writes_succeed_without_channels(signed_in: Callable[..., str]) -> None:
    url = signed_in("~*", "resetchannels", "+@all")
    cache, store = WriteNotifyCache(url, {}), RedisStore("redis", url)

    cache.set("n", 1)

    assert (cache.incr("n"), cache.delete("n"), cache.get("n")) == (2, True, None)
    assert store.pipeline([("INCR", "n"), ("PUBLISH", "concord:news", "")]) == [1, 0]
    cache.tiers.close()


def test_waiters_make_progress_without_channels(
    signed_in: Callable[..., str], settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = signed_in("~*", "resetchannels", "+@all")
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": url}, "DEFAULT": "redis"}
    monkeypatch.setattr(heartbeat, "INTERVAL_S", 60)
    holder = lock("l").acquire()

    async def take_lock() -> None:
        async with lock("l", wait=20):
            await queue("q").apublish("done")

    async def scene() -> object:
        waiters = asyncio.gather(take_lock(), queue("q").areserve(wait=20))
        await asyncio.to_thread(until, lambda: lock("l").info().waiters)
        await asyncio.to_thread(holder.release)
        return (await waiters)[1]

    assert asyncio.run(scene())
