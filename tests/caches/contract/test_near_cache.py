"""The limits of the near cache, and the listener that keeps it fresh."""

import threading
from typing import Any

import pytest

from coordination.caches.client.notification_listener import POLL_S, ChangeListener
from coordination.caches.core.types import NEVER
from tests.support.caches.backends import ON_BOTH_SERVERS, Make, is_copied
from tests.support.deadlines import within
from tests.support.waiting import until

pytestmark = ON_BOTH_SERVERS


@pytest.mark.parametrize("options", [{"L1": {"MAX_ENTRIES": 30}}, {"L1": {"MAX_BYTES": 30 * 1350}}])
def test_full_near_cache_evicts_copies_but_not_values(make: Make, options: dict[str, Any]) -> None:
    cache = make(options=options)
    keys = [f"key-{number}" for number in range(50)]
    for key in keys:
        cache.set(key, "x" * 1000)
    assert 0 < len(cache.tiers.near.copies) <= 30
    assert sorted(cache.get_many(keys)) == sorted(keys)
    assert all(cache.has_key(key) for key in keys)
    assert 0 < len(cache.tiers.near.copies) <= 30


def test_no_copies_are_kept_with_a_staleness_bound_of_zero(make: Make) -> None:
    cache = make(options={"MAX_STALENESS": 0})
    cache.set("key", 1)
    assert cache.get("key") == 1
    assert not cache.tiers.near.copies


@pytest.mark.cases(ci=1)
def test_probe_that_a_fork_interrupts_releases_only_its_own_mutex(make: Make) -> None:
    tiers = make().tiers
    listener = ChangeListener(tiers.values, tiers.near, resend_after_s=1)
    parents_mutex = listener._mutex
    # Under gevent, a greenlet that is in the middle of a probe goes on in the child.
    listener._start = listener.reset_after_fork

    listener.request_probe()

    assert not parents_mutex.locked()


@pytest.mark.cases(ci=2)
@pytest.mark.alone
def test_probe_that_was_not_sent_is_not_awaited(make: Make) -> None:
    cache = make(options={"MAX_STALENESS": 30})
    cache.set("key", 1)
    until(lambda: is_copied(cache, "key"), "there is a copy")
    cache.tiers.values.store.close()
    listener = cache.tiers.listener
    listener.request_probe()
    # After a longer wait, the listener would reconnect and drop the copies.
    with within(0.9 * POLL_S, slack_s=0):
        until(lambda: not listener.is_probe_overdue(0), "nothing is awaited")


@pytest.mark.cases(ci=1)
def test_probes_keep_working_over_tls(make: Make, tls_url: str) -> None:
    cache = make(at=tls_url)
    vouched: list[float] = []

    def is_vouched_for() -> bool:
        assert cache.get("key") is None
        fresh_at = cache.tiers.near.fresh_at
        if fresh_at == NEVER:
            vouched.clear()  # the listener has reconnected
        elif fresh_at not in vouched:
            vouched.append(fresh_at)
        return len(vouched) == 4

    until(is_vouched_for, "Redis has answered several times")


def test_new_process_prunes_reports_of_dead_processes(make: Make) -> None:
    cache = make()
    store, reports = cache.tiers.values.store, f"{cache.tiers.values.prefix}reports"
    store.call("HSET", reports, "dead", '{"at_us": 0}')

    def is_forgotten() -> bool:
        cache.get("key")
        return store.call("HEXISTS", reports, "dead") == 0

    until(is_forgotten, "it is forgotten")


def test_reads_work_when_the_listener_thread_cannot_start(make: Make) -> None:
    cache = make()
    cache.set("key", 1)
    usual = threading.stack_size(2**47)  # more memory than any machine has
    try:
        with pytest.raises(RuntimeError, match="can't start"):
            threading.Thread().start()
        assert cache.get("key") == 1
    finally:
        threading.stack_size(usual)
