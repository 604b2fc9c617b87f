"""An idle observer sends one statement a round, yet stays green and misses no change or damage."""

import math
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
from django.core.cache import caches

from coordination import counter, lock, queue
from coordination.base.observer import observer, poller
from coordination.base.observer.event_import import repository
from coordination.base.observer.guarantee_checks import store_comparer
from coordination.base.observer.guarantee_checks.comparisons import TimeBudget, saved_comparisons
from coordination.base.observer.idle import rest, resting_loops, viewers
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.pipeline import LoopRole
from coordination.base.observer.records import Verdict
from coordination.base.observer.work_share import LIVE_OBSERVERS, TAKEOVER_S, WorkShare
from coordination.connections.django_db.pipeline import Pipeline
from coordination.counters.observe.records import CounterRecord
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.management import observer_pacing as pacing
from coordination.management.subcommands.observe import _make_loops
from coordination.queues.observe import auditor as queue_auditor
from coordination.queues.observe import poll_schedule
from coordination.transactions.deciding import importing
from tests.support.connections.own_redis import as_only_store
from tests.support.observing.observer_steps import run_sql
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

VERDICTS = {"mutual_exclusion", "counter_history", "queue_balance"}


@pytest.fixture(autouse=True)
def _private_cache(own_redis, settings):
    """Avoid the shared cache, where a report that arrives or expires wakes the cache auditor."""
    settings.CACHES = {"default": settings.CACHES["default"] | {"LOCATION": own_redis.url}}


@pytest.fixture(autouse=True)
def _no_timers(monkeypatch, own_redis, settings):
    """Make each round poll and recheck, and let only a change end a rest."""
    as_only_store(own_redis, settings)
    database = {"BACKEND": "database", "OPTIONS": {"DEADLINE": 30}}
    stores = settings.COORDINATION["STORES"] | {"database": database}
    as_only_store(own_redis, settings, STORES=stores, DEFAULT="redis")
    for module, name in [
        (resting_loops, "INTERVAL_S"), (pacing, "PERIODIC_S"), (observer, "FEED_CHECK_S"),
        (repository, "PROGRESS_EVERY_S"), (store_comparer, "PAUSE_S"), (queue_auditor, "IDLE_S"),
        (poll_schedule, "BUSY_S"), (poll_schedule, "IDLE_S"),
    ]:  # fmt: skip
        monkeypatch.setattr(module, name, 0)
    monkeypatch.setattr(poll_schedule, "TIME_SHARE_MAX", math.inf)
    monkeypatch.setattr(poll_schedule.PollSchedule, "is_idle", lambda *_: True)
    monkeypatch.setattr(TimeBudget, "allows", lambda *_: True)
    monkeypatch.setattr(resting_loops, "LATE_S", 600)
    monkeypatch.setattr(poller, "DEADLINE_MS", 60_000)
    # A stalled test would let the observer's own heartbeat expire, which wakes every loop.
    without_expiry = LIVE_OBSERVERS.replace(f"'{TAKEOVER_S} s'", "'1 hour'")
    poll = resting_loops._CONCERNS_ALL.replace(LIVE_OBSERVERS, without_expiry)
    monkeypatch.setattr(resting_loops, "_CONCERNS_ALL", poll)
    monkeypatch.setattr(rest.Rest, "length_s", lambda _, quiet_s: math.inf if quiet_s else 0)


class SteppedObserver:
    def __init__(self):
        self.resting = resting_loops.RestingLoops("default")
        self.poller = self.resting.poller
        self.poller._late_s = 600
        self._steps = []
        self.share = WorkShare("default")
        self.loops = {
            each.name: pacing.PacedLoop(replace(each, step=partial(self._step, each)), self.resting)
            for each in _make_loops(self.share)
            if each.rest and each.role is not LoopRole.SAMPLER
        }

    def _step(self, loop):
        self._steps.append(loop.name)
        return loop.step()

    def run_round(self):
        """Return the names of the loops that stepped."""
        self._steps = []
        self.poller.step()
        for loop in self.loops.values():
            if (ongoing := loop.subscription.ongoing) and ongoing.rest.is_unchanged:
                loop.subscription.ongoing = ongoing._replace(recheck_at=0)
            loop.step()
        return self._steps


def settle(*observers):
    for _ in range(20):
        if not (stepped := [name for each in observers * 2 for name in each.run_round()]):
            return
    pytest.fail(f"these loops never rest: {stepped}")


def use(store):
    counter("c", using=store).add(1)
    queue("q", using=store).publish("m")
    with lock("l", using=store):
        pass


def resting_after(*stores):
    running = SteppedObserver()
    settle(running)
    for store in stores:
        use(store)
    settle(running)
    return running


def age_timestamps():
    run_sql("UPDATE concord_verdict SET checked_at = '2000-01-01'")
    run_sql("UPDATE concord_cursor SET updated_at = '2000-01-01' WHERE name ~ '^(feed|progress)'")


def stale():
    rows = run_sql("""SELECT name FROM concord_verdict WHERE checked_at < '2001-01-01'
        UNION SELECT name FROM concord_cursor WHERE updated_at < '2001-01-01'""")
    return {name for (name,) in rows}


def holding():
    return set(Verdict.objects.filter(state="HOLDS").values_list("name", flat=True))


def test_resting_loops_send_no_sql_and_their_evidence_stays_fresh(own_redis, monkeypatch):
    # With a third database, blocks could commit where the poller cannot see it.
    monkeypatch.setattr(importing, "postgresql_aliases", lambda: ["default", "bank_a"])
    running = resting_after("redis")
    ((began,),) = run_sql("SELECT now()")
    settle(running)
    age_timestamps()
    with monkeypatch.context() as patch, own_redis.client() as client:
        patch.delattr(Pipeline, "send")
        client.config_resetstat()
        assert [running.run_round() for _ in range(3)] == [[], [], []]
        assert client.info("commandstats")["cmdstat_xread"]["calls"] == 9

    assert (holding(), stale()) == (VERDICTS, set())
    for verdict in Verdict.objects.filter(name__in=VERDICTS):
        comparisons = saved_comparisons(verdict.evidence)
        assert min(each.all_since_s for each in comparisons) > began.timestamp()


@pytest.fixture(params=["redis", "database"])
def store(request):
    """A store in which a lock is held."""
    with suppress(CoordinationError), lock("held", using=request.param, ttl=600, renew=False):
        yield request.param


@pytest.mark.cases(ci=1)
def test_damage_without_an_event_ends_the_rest(own_redis, store):
    running = resting_after(store)
    assert holding() == VERDICTS
    run_sql(
        "TRUNCATE concord_counter, concord_lock, concord_lock_claim, concord_queue_message CASCADE"
    )
    with own_redis.client() as client:
        for key in client.keys("concord:{*-[0-9]*"):
            if client.type(key) not in ("stream", b"stream"):
                client.delete(key)

    def has_lost_all():
        running.run_round()
        return {name for each in LossReport.objects.all() for name in each.unproven} == VERDICTS

    until(has_lost_all)


def test_nothing_is_renewed_for_a_loop_that_was_woken_and_hangs():
    running = resting_after()
    counter("c", using="database").add(1)
    del running.loops["counter auditor"]
    settle(running)
    counter("c", using="database").add(1)
    running.poller.step()
    age_timestamps()
    running.poller.step()

    assert stale() == {"counter_history", "feed"}


def test_a_store_is_only_as_fresh_as_the_shards_of_the_other_observer():
    one, other = SteppedObserver(), SteppedObserver()
    for each in (one, other, one):
        each.share.refresh()
        each.loops = {"lock importer": each.loops["lock importer"]}
        run_sql("UPDATE concord_cursor SET updated_at = 'infinity' WHERE name ~ '^observer:'")
    settle(one, other)
    run_sql("UPDATE concord_cursor SET updated_at = '2000-01-01' WHERE name ~ 'lock:redis'")
    settle(one)
    assert "lock:redis" in stale()
    settle(one, other)
    assert "lock:redis" not in stale()


def test_loops_step_by_themselves_while_the_poll_fails():
    running = resting_after()
    running.resting.subscribe(["1 / 0"])
    with pytest.raises(StoreUnavailable):
        running.poller.step()
    counter("c", using="database").add(1)

    assert running.loops["observer"].step() == 1


def test_a_write_to_a_cache_ends_the_rest(own_redis, settings):
    backend = {"BACKEND": "coordination.caches.WriteBackCache", "LOCATION": own_redis.url}
    options = {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": "memory"}
    settings.CACHES = {"default": backend | {"OPTIONS": options}}
    running = resting_after()
    try:
        caches["default"].set("key", 1)
        assert running.run_round() == ["cache auditor"]
    finally:
        caches["default"].tiers.close()


def test_only_a_viewer_shortens_the_pause_between_batches():
    running, pauses = resting_after(), []
    for _ in range(2):
        for store in ("redis", "database"):
            counter("c", using=store).add(1)
        running.run_round()
        pauses.append([running.loops[name].due_in() for name in ("counter importer", "observer")])
        viewers.announce("default")

    assert pauses == [[0.25, 0.375], [0.01, 0.01]]
    assert list(CounterRecord.objects.values_list("value", flat=True)) == [2, 2]
