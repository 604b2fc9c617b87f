"""A process that has missed a change stops using its local copy at `MAX_STALENESS`."""

import pytest
from asgiref.sync import async_to_sync

from coordination.runtime import clock
from tests.support.caches.backends import is_copied
from tests.support.waiting import pass_time, until

pytestmark = [pytest.mark.guarantee(name="bounded-staleness"), pytest.mark.cases(valkey=1)]

READS = {
    "get": lambda cache: cache.get("key"),
    "aget": lambda cache: async_to_sync(cache.aget)("key"),
    "get_many": lambda cache: cache.get_many(["key"])["key"],
}


@pytest.fixture
def reader(make, monkeypatch):
    """Return a cache that has copied the value "old", and then missed its change to "new"."""
    writer = make(options={"MAX_STALENESS": 60})
    reader = make()
    writer.set("key", "old")
    until(lambda: is_copied(reader, "key"))
    monkeypatch.setattr(reader.tiers.near, "apply_change", lambda change: None)
    writer.set("key", "new")
    return reader


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("backend", ["WriteNotifyCache"])
@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_copy_that_redis_has_not_confirmed_is_not_read_after_the_bound(reader, read):
    pass_time(reader.tiers.max_staleness_s)

    assert read(reader) == "new"


def test_probe_drops_a_copy_whose_notification_was_lost(reader):
    tiers = reader.tiers
    written_at = clock.monotonic()
    until(lambda: tiers.listener.request_probe() or tiers.near.fresh_at > written_at)

    assert reader.name_of("key") not in tiers.near.copies
    assert reader.get("key") == "new"
