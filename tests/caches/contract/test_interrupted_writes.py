"""A write that may have been applied says so, and leaves no old local copy."""

import pytest

from coordination.caches.stores.redis.store import PAGE
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from tests.support.caches.backends import is_copied
from tests.support.runtime.interrupted_calls import Interrupted
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("backend", ["WriteNotifyCache"])

CALLS = {
    "write": lambda cache: cache.set("key", 2),
    "write_many": lambda cache: cache.set_many({"key": 2}),
    "delete_many": lambda cache: cache.delete("key"),
    "touch": lambda cache: cache.touch("key", 5),
    "add": lambda cache: cache.incr("key"),
}


@pytest.mark.parametrize("method", CALLS)
def test_local_copy_is_dropped_if_the_outcome_is_unknown(cache, monkeypatch, method):
    errors = [Interrupted(), OutcomeUnknown("no reply")]

    def fail(*_, **__):
        raise errors.pop()

    cache.set("key", 1)
    monkeypatch.setattr(cache.tiers.values, method, fail)
    while errors:
        until(lambda: is_copied(cache, "key"))
        with pytest.raises(type(errors[-1])):
            CALLS[method](cache)
        assert cache.name_of("key") not in cache.tiers.near.copies


def test_deletion_that_fails_after_its_first_page_has_an_unknown_outcome(cache, monkeypatch):
    delete_many = cache.tiers.values.delete_many

    def fail_second_page(page):
        if len(page) < PAGE:
            raise StoreUnavailable("refused")
        return delete_many(page)

    monkeypatch.setattr(cache.tiers.values, "delete_many", fail_second_page)
    with pytest.raises(OutcomeUnknown):
        cache.delete_many(map(str, range(PAGE + 1)))
