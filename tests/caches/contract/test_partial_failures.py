"""An error says whether the cache was changed, also if Redis denies only part of an operation."""

import pytest

from coordination.exceptions import CoordinationError, OutcomeUnknown


@pytest.fixture
def server_url(own_redis):
    return own_redis.url


def restrict(server, *rules):
    with server.client() as client:
        client.execute_command("ACL", "SETUSER", "default", *rules)


def test_writes_need_no_channels(cache, own_redis):
    restrict(own_redis, "resetchannels")

    cache.set("count", 1)
    assert cache.incr("count") == cache.get("count") == 2
    assert cache.get_or_set("computed", lambda: 3) == cache.get("computed") == 3
    assert cache.delete("count")
    cache.clear()
    assert cache.get_many(["count", "computed"]) == {}


def test_batch_that_is_partly_applied_has_an_unknown_outcome(cache, own_redis):
    cache.set_many({"allowed": 1, "x": 1})
    restrict(own_redis, "resetkeys", "~*[^x]")

    with pytest.raises(CoordinationError) as rejected:
        cache.delete_many(["x"])
    assert rejected.value.applied is False
    with pytest.raises(OutcomeUnknown):
        cache.delete_many(["x", "allowed"])


def test_script_that_fails_after_a_write_has_an_unknown_outcome(cache, own_redis):
    with own_redis.client() as client:
        client.set(f"{cache.tiers.values.prefix}changed", "not a hash")

    for write in (lambda: cache.set("key", 1), lambda: cache.set_many({"key": 1}), cache.clear):
        with pytest.raises(OutcomeUnknown):
            write()


@pytest.mark.parametrize("backend", ["WriteNotifyCache"])
def test_value_that_is_copied_but_not_deleted_has_an_unknown_outcome(cache, own_redis):
    cache.set("key", 1)
    restrict(own_redis, "resetkeys", "~*[^y]", "~*:2:key", "~*value:*")

    with pytest.raises(OutcomeUnknown):
        cache.incr_version("key")

    assert cache.get("key", version=2) == 1
