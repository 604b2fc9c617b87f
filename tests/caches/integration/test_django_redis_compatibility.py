"""A project changes only BACKEND from django-redis to WriteNotifyCache."""

import logging
import pickle
import socket
import zlib
from datetime import timedelta
from uuid import NAMESPACE_OID, uuid4, uuid5

import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django_redis import get_redis_connection
from django_redis.cache import RedisCache
from django_redis.exceptions import CompressorError
from redis.exceptions import LockError, LockNotOwnedError

from coordination.caches import WriteNotifyCache
from coordination.caches.stores.redis.store import RedisValueStore
from coordination.exceptions import NotSupportedByStore, OutcomeUnknown, StoreUnavailable
from tests.support.caches.backends import entry, location
from tests.support.connections.redis_sentinel import location as sentinels

pytestmark = pytest.mark.cases(oldest="all")

__all__ = ["sentinels"]

CLIENT = {"CLIENT_CLASS": "django_redis.client.DefaultClient"}


@pytest.fixture
def make():
    prefix, made = f"shop{uuid4().hex[:8]}", []

    def new(backend=WriteNotifyCache, at=None, options=(), **params):
        params = {"KEY_PREFIX": prefix, "OPTIONS": dict(options), **params}
        made.append(backend(at or location(), params))
        return made[-1]

    yield new
    for cache in made:
        if isinstance(cache, RedisCache):
            cache.client.do_close_clients()
        elif "tiers" in vars(cache):
            cache.tiers.close()


@pytest.fixture
def dead():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"redis://127.0.0.1:{unused.getsockname()[1]}/2"


def tens(seconds):
    return seconds and round(seconds, -1)


def exercise(cache):
    yield cache.set("a", 1, 600), cache.set("a", 2, nx=True), cache.set("b", 2, None, nx=True)
    yield cache.set("c", 3, xx=True), cache.set("b", [2], None, xx=True), cache.get("b")
    yield cache.set("a", 5, 0, nx=True), cache.set("c", 5, 0), cache.get("a")
    yield tens(cache.ttl("a")), cache.ttl("b"), cache.ttl("c"), cache.pttl("b"), cache.pttl("c")
    yield tens(cache.pttl("a") / 1000)
    yield cache.expire("b", timedelta(minutes=5)), tens(cache.ttl("b")), cache.expire("c", 5)
    yield cache.persist("b"), cache.persist("b"), cache.persist("c"), cache.ttl("b")
    yield cache.incr("n", 4, ignore_key_check=True), cache.incr("n", ignore_key_check=True)
    yield cache.get("n", client=None), cache.decr("n", client=None), cache.has_key("n", client=None)
    yield cache.add("m", 1, client=None), cache.delete("m", prefix=cache.key_prefix, client=None)
    yield cache.incr_version("a"), tens(cache.ttl("a", version=2)), cache.keys("*", version=2)
    cache.set_many({"user:1": 1, "user:2": 2, "user:10": 3})
    yield sorted(cache.keys("user:?")), sorted(cache.iter_keys("user:*", itersize=2))
    yield cache.delete_pattern("user:[12]"), cache.get_many(["user:1", "user:10"])
    yield cache.delete_pattern("*", version=2), cache.expire("n", 0), sorted(cache.keys("*"))
    yield cache.delete_many(["b", "c", "user:10"]), cache.keys("*")


def test_extra_methods_return_what_django_redis_returns(make):
    theirs = make(RedisCache, KEY_PREFIX=uuid4().hex)

    assert list(exercise(make())) == list(exercise(theirs))


def test_delete_pattern_stays_within_its_tenant(make):
    def of_tenant(name):
        return make(KEY_FUNCTION=lambda key, prefix, version: f"{name}:{prefix}:{version}:{key}")

    wildcard, north = of_tenant("n*"), of_tenant("north")
    wildcard.set("a", 1)
    north.set("b", 2)

    assert wildcard.keys("*") == ["a"]
    assert wildcard.delete_pattern("*") == 1
    assert north.get("b") == 2


def test_keys_uses_reverse_key_function_and_delete_pattern_another_prefix(make):
    cache, other = make(REVERSE_KEY_FUNCTION=lambda name: name[-3:]), make(KEY_PREFIX=uuid4().hex)
    cache.set("a", 1)
    other.set("a", 2)

    assert cache.delete_pattern("*", prefix=other.key_prefix) == 1
    assert (cache.keys("*"), other.keys("*")) == (["1:a"], [])


def test_value_that_is_being_computed_does_not_survive_delete_pattern(make):
    cache = make()

    cache.get_or_set("report:1", lambda: cache.delete_pattern("report:*") or "outdated")

    assert cache.get("report:1") is None


def test_lock_excludes_a_process_that_still_runs_django_redis(make):
    cache, theirs = make(), make(RedisCache)

    with cache.lock("import", timeout=60) as lock:
        assert not theirs.lock("import").acquire(blocking=False)
        assert lock.owned()
        assert lock.extend(60)
        assert cache.ttl("import") > 60
        assert cache.get("import") is None
    with theirs.lock("import"), pytest.raises(LockError):
        cache.lock("import", blocking_timeout=0.01).__enter__()

    assert lock.acquire(blocking=False)
    assert cache.delete("import")
    with pytest.raises(LockNotOwnedError):
        lock.release()


@pytest.mark.parametrize("token", [None, "worker-7"])
def test_expiry_of_a_lock_can_be_changed_by_its_key(make, token):
    cache = make()
    lock = cache.lock("import", timeout=60)
    lock.acquire(token=token)

    assert cache.expire("import", 600)
    assert tens(cache.ttl("import")) == 600
    assert cache.persist("import")
    assert cache.ttl("import") is None
    assert lock.owned()


def test_lock_can_be_released_by_its_key_after_a_clear(make):
    cache = make()
    cache.clear()
    lock = cache.lock("import", timeout=600)
    lock.acquire()

    assert tens(cache.ttl("import")) == 600
    assert cache.delete("import")
    assert not lock.locked()


async def test_aset_returns_the_result_of_set(make):
    assert await make().aset("key", 1) is await make(RedisCache).aset("key", 1) is True


@pytest.mark.parametrize(
    "options",
    [
        {},
        CLIENT | {"COMPRESSOR": "django_redis.compressors.zlib.ZlibCompressor"},
        CLIENT | {"SERIALIZER": "django_redis.serializers.json.JSONSerializer"},
    ],
)
def test_entries_that_django_redis_stored_are_read_with_their_expiry(make, options):
    theirs, cache = make(RedisCache, options=options), make(options=options)
    theirs.set_many({"session": {"user": "x" * 100}, "count": 41, "taken": 1}, 600)
    cache.set("new", 1)

    assert sorted(cache.keys("*")) == ["count", "new", "session", "taken"]
    assert cache.get_many(["session", "other"]) == {"session": {"user": "x" * 100}}
    assert cache.incr("count") == 42
    assert not cache.add("taken", 2)
    assert all(500 < cache.ttl(key) <= 600 for key in ("session", "count", "taken"))


def test_entries_of_django_redis_do_not_come_back(make):
    keys = ["deleted", "read", "replaced", "matched", "cleared"]
    make(RedisCache).set_many(dict.fromkeys(keys, "old"), None)
    cache = make()

    assert cache.delete("deleted")
    assert cache.get("read") == "old"
    assert cache.delete("read")
    cache.set("replaced", "new")
    cache.tiers.values.store.call("DEL", cache.tiers.values.keys_of(cache.name_of("replaced"))[0])
    assert cache.delete_pattern("match*") == 1
    assert cache.keys("*") == ["cleared"]
    cache.clear()

    assert cache.get_many(keys) == {}
    assert cache.keys("*") == []


def evict(cache, pattern="*"):
    values = cache.tiers.values
    for page in values.store.keys(f"{values.prefix}{pattern}"):
        values.store.call("DEL", *page)


def hashed(key, prefix, version):
    return uuid5(NAMESPACE_OID, f"{prefix}:{version}:{key}").hex


def test_cleared_entries_stay_gone_after_an_eviction_and_others_are_kept(make):
    theirs, cache = make(RedisCache), make()
    neighbor = make(RedisCache, KEY_PREFIX=f"{cache.key_prefix}:eu")
    theirs.set_many({"text": "old", "number": 7})
    theirs.set("text", "old", version=2)
    neighbor.set("text", "kept")
    locks = {token: cache.lock(f"lock:{token}", timeout=60) for token in (None, "worker-7")}
    for token, lock in locks.items():
        lock.acquire(token=token)

    cache.clear()
    evict(cache)

    assert (cache.get_many(["text", "number"]), cache.get("text", version=2)) == ({}, None)
    assert neighbor.get("text") == "kept"
    assert all(lock.owned() for lock in locks.values())


def test_entries_with_hashed_keys_stay_hidden_by_any_mark_and_can_be_deleted(make):
    settings = {"KEY_FUNCTION": hashed, "options": CLIENT}
    keys = [f"key:{number}" for number in range(20)]
    make(RedisCache, **settings).set_many(dict.fromkeys(keys, "old"))
    cache = make(**settings)

    cache.clear()
    evict(cache, "cleared:[1-9]*")
    assert cache.get_many(keys) == {}

    cache.delete_many(keys[:10])
    cache.set_many(dict.fromkeys(keys[10:], "new"))
    evict(cache)
    with cache.reading("linearizable"):
        assert cache.get_many(keys) == {}


def test_clear_reports_values_that_an_eviction_can_bring_back(make, own_redis):
    cache = make(at=own_redis.url)
    with own_redis.client() as client:
        client.config_set("maxmemory-policy", "allkeys-lru")
        client.execute_command("ACL", "SETUSER", "default", "-scan")

    with pytest.raises(OutcomeUnknown, match="could not be deleted"):
        cache.clear()


def test_result_computed_before_a_clear_is_not_stored_after_an_eviction(make):
    cache = make()

    def compute():
        cache.clear()
        evict(cache, "c*")
        return "old"

    cache.get_or_set("key", compute)

    assert cache.get("key") is None


def test_results_are_stored_after_the_eviction_of_sequence_numbers(make):
    cache = make()
    cache.clear()
    evict(cache, "number:*")

    cache.get_or_set("key", lambda: "new")

    assert cache.get("key") == "new"


def test_entries_are_ignored_in_a_cache_that_an_earlier_release_wrote_to(make):
    make(RedisCache).set("price", "outdated", None)
    cache = make()
    earlier = RedisValueStore(cache.tiers.values.store, name=cache.tiers.name)
    earlier.delete_many([cache.name_of("price")])

    cache.set_many({f"other:{number}": number for number in range(50)})

    assert cache.get("price") is None


def test_credentials_timeouts_and_a_list_of_locations(make, own_redis, dead):
    with own_redis.client() as client:
        client.execute_command("ACL", "SETUSER", "app", "on", ">p@ss/1", "~*", "&*", "+@all")
        client.execute_command("ACL", "SETUSER", "default", "off")
    options = CLIENT | {
        "USERNAME": "app",
        "PASSWORD": "p@ss/1",
        "SOCKET_TIMEOUT": 7,
        "SOCKET_CONNECT_TIMEOUT": 6,
        "CONNECTION_POOL_KWARGS": {"max_connections": 20, "retry_on_timeout": True},
        "PARSER_CLASS": "redis.connection._HiredisParser",
        "PICKLE_VERSION": 2,
    }
    cache = make(at=[own_redis.url, dead], options=options, KEY_PREFIX="")

    cache.set("key", [1])

    assert cache.tiers.values.read([b":1:key"])[0].payload == pickle.dumps([1], 2)
    assert cache.keys("*") == ["key"]
    assert (cache.tiers.options.deadline_ms, cache.tiers.options.connect_ms) == (7000, 6000)


def test_sentinel_client(make, sentinels):
    hosts = [host.split(":") for host in sentinels.split("/")[2].split(",")]
    options = {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": hosts}
    cache = make(at="redis://orders/3", options=options)

    with cache.lock("lock"):
        cache.set("key", 1, None)

    assert cache.keys("*") == ["key"]


def test_extra_methods_in_a_cluster(make, redis_cluster):
    expected = list(exercise(make()))

    assert list(exercise(make(at=redis_cluster.url))) == expected


class ShortAware:
    def __init__(self, *, options):
        self.length = options["COMPRESS_FROM"]

    def compress(self, value):
        return b"z" + zlib.compress(value) if len(value) >= self.length else value

    def decompress(self, value):
        if not value.startswith(b"z"):
            raise CompressorError
        return zlib.decompress(value[1:])


def test_own_compressor_gets_its_options_and_works_on_read(make):
    options = {"COMPRESSOR": f"{__name__}.ShortAware", "COMPRESS_FROM": 50, "MAX_STALENESS": 0}
    cache, values = make(options=options), {"short": "x", "long": "x" * 500}

    cache.set_many(values)

    assert cache.get_many(values) == values
    with pytest.raises(ImproperlyConfigured, match="Did you mean 'MAX_STALENESS'"):
        make(options=options | {"MAX_STALENES": 1}).get("key")


async def test_ignore_exceptions_turns_an_outage_into_misses(make, dead):
    cache, calls = make(at=dead, options={"IGNORE_EXCEPTIONS": True}), []

    assert (cache.get("a", 7), await cache.aget("a", default=7)) == (7, 7)
    assert (cache.get_many(["a"]), await cache.aget_many(["a"])) == ({}, {})
    assert cache.get_or_set("a", lambda: calls.append(1) or "computed") == "computed"
    assert await cache.aget_or_set("a", lambda: "computed") == "computed"
    assert cache.get_or_set("a", "plain") == "plain"
    assert calls == [1]
    results = [
        cache.set("a", 1),
        cache.add("a", 1),
        cache.delete("a"),
        cache.touch("a"),
        cache.incr("a"),
        cache.decr("a"),
        cache.set_many({"a": 1}),
        cache.delete_many(["a"]),
        cache.clear(),
        cache.delete_pattern("*"),
        cache.keys("*"),
        cache.has_key("a"),
        cache.ttl("a"),
        cache.persist("a"),
        await cache.aset("a", 1),
        await cache.aincr("a"),
    ]
    assert not any(results)


def test_value_computed_before_an_outage_is_returned_and_own_errors_are_raised(make, own_redis):
    cache, calls = make(at=own_redis.url, options={"IGNORE_EXCEPTIONS": True}), []

    def failing():
        raise StoreUnavailable("of the project's own lock")

    with pytest.raises(StoreUnavailable, match="own lock"):
        cache.get_or_set("a", failing)
    assert cache.get_or_set("a", lambda: calls.append(own_redis.kill()) or "once") == "once"
    assert len(calls) == 1


def test_django_redis_settings_for_ignoring_and_logging_errors_apply(make, dead, settings, caplog):
    settings.DJANGO_REDIS_IGNORE_EXCEPTIONS = settings.DJANGO_REDIS_LOG_IGNORED_EXCEPTIONS = True
    settings.DJANGO_REDIS_LOGGER = "shop.cache"

    assert make(at=dead).get("a") is None

    assert ("shop.cache", logging.ERROR, "Exception ignored") in caplog.record_tuples
    with pytest.raises(StoreUnavailable):
        make(at=dead, options={"IGNORE_EXCEPTIONS": False}).get("a")


def test_unsupported_django_redis_api_names_the_alternative(settings, make):
    settings.CACHES = {"default": entry("WriteNotifyCache")}
    cache = make()

    for name, alternative in (("client", "alias"), ("sadd", "alias"), ("pexpire", "expire")):
        assert not hasattr(cache, name)
        if name == "sadd" and not hasattr(RedisCache, name):  # new in django-redis 6
            continue
        with pytest.raises(NotSupportedByStore, match=rf"cache\.{name}\. .*{alternative}"):
            getattr(cache, name)
    with pytest.raises(NotImplementedError, match="Keep a django-redis alias"):
        get_redis_connection()
    with pytest.raises(NotSupportedByStore, match="set_many"):
        cache.set("a", 1, client=object())


def messages(settings, **caches):
    settings.CACHES = caches
    return [each for each in run_checks(tags=["concord"], databases=[]) if "CACHES" in each.msg]


@pytest.mark.parametrize(
    ("backend", "options", "alternative"),
    [
        ("WriteNotifyCache", {"CLIENT_CLASS": "django_redis.client.HerdClient"}, "get_or_set"),
        ("WriteNotifyCache", {"CLIENT_CLASS": "django_redis.client.ShardClient"}, "Cluster"),
        ("WriteNotifyCache", {"CLIENT_CLASS": "shop.Client"}, "subclass the cache backend"),
        ("WriteNotifyCache", {"MASTER_CACHE": "x"}, "keep django-redis for this alias"),
        ("WriteBackCache", {"IGNORE_EXCEPTIONS": True}, "WriteNotifyCache"),
    ],
)
def test_unsupported_option_names_the_alternative(settings, backend, options, alternative):
    (message,) = messages(settings, default=entry(backend, **options))

    assert message.id == "concord.E050"
    assert alternative in message.msg


def test_missing_connection_factory_in_the_settings_is_rejected(settings):
    settings.DJANGO_REDIS_CONNECTION_FACTORY = "shop.TokenFactory"

    (message,) = messages(settings, default=entry("WriteNotifyCache", **CLIENT))

    assert "'CONNECTION_FACTORY' cannot be imported" in message.msg
    assert not messages(settings, default=entry("WriteNotifyCache"))


def test_switching_one_of_two_aliases_in_a_database_is_only_a_warning(settings):
    ours = entry("WriteNotifyCache", **CLIENT) | {"LOCATION": [location()]}
    theirs = ours | {"BACKEND": "django_redis.cache.RedisCache"}

    assert [each.id for each in messages(settings, default=ours, other=theirs)] == ["concord.W052"]


@pytest.mark.parametrize(
    "wrong",
    [
        {"LOCATION": [["redis://:hunter2@host/1"]]},
        {"LOCATION": ["redis://:hunter2@host/cache"]},
        {"LOCATION": "redis://app:hunter2/x@host/1"},
        {"LOCATION": "app:hunter2@host"},
        {"OPTIONS": {"PASSWORD": "hunter2", "SOCKET_TIMEOUT": "long"}},
    ],
)
def test_check_never_prints_a_password(settings, wrong):
    (message,) = messages(settings, default=entry("WriteNotifyCache") | wrong)

    assert "hunter2" not in str(message)
