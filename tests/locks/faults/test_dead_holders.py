"""A dead holder's lock goes to the next waiter at once, and a live holder's never unnoticed."""

import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field

import pytest

from coordination import CommitRefused, CoordinationError, LockLost, lock, semaphore
from coordination.locks.client.grant import Grant
from coordination.locks.stores.backends import lock_store
from tests.support.deadlines import within
from tests.support.locks.guarded_rows import rows, write
from tests.support.locks.holder_sites import (
    GRACE_S,
    STORES,
    name,
    other_process,
    postgresql,
    short_grace,
    site,
)
from tests.support.threads import at_once
from tests.support.waiting import BEFORE_EXPIRY_S, hold_gil, pass_time, until

__all__ = ["name", "postgresql", "short_grace", "site"]

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(valkey="redis")]


# A killed holder


@pytest.mark.guarantee(name="dead-holder")
@pytest.mark.cases(quick=2, ci=2)
@pytest.mark.usefixtures("short_grace")
@pytest.mark.parametrize("using", [*STORES, "clustered"])
def test_killed_holders_lock_is_free_before_its_lease_ends(request, name, using):
    if using == "clustered":
        request.getfixturevalue("clustered")
    names = [f"{name}:{number}" for number in range(8)]  # in several shards
    with other_process(lambda: [lock(each, using=using, ttl=600).acquire() for each in names]):
        tokens = [lock(each, using=using).info().token for each in names]

    for each, token in zip(names, tokens, strict=True):
        with lock(each, using=using, wait=60) as grant:
            assert grant.token > token


@pytest.mark.guarantee(name="dead-holder")
def test_killed_holders_lock_is_free_in_three_seconds_by_default(name):
    unwanted = [lock(name, using=using) for using in STORES]
    awaited = [lock(f"{name}:awaited", using=using) for using in STORES]

    def hold():
        names = (name, f"{name}:awaited")
        return [lock(each, using=using).acquire() for each in names for using in STORES]

    with ThreadPoolExecutor() as threads:
        with other_process(hold):
            waits = [threads.submit(made.acquire, 20) for made in awaited]
            until(lambda: all(made.info().waiters for made in awaited))
        pass_time(3)

        # A busy machine only delays these calls, so it cannot make them fail.
        grants = [made.acquire(wait=0) for made in unwanted]
        assert None not in grants
        grants += [wait.result(timeout=3) for wait in waits]
    for grant in grants:
        grant.release()


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("using", STORES)
def test_handover_takes_three_seconds_although_waiters_died_with_the_holder(name, using):
    made = lock(name, using=using)

    def hold_and_wait():
        grant = lock(name, using=using).acquire()
        for _ in range(4):
            threading.Thread(target=lock(name, using=using).acquire, args=[None]).start()
        return until(lambda: len(made.info().waiters) == 4) and grant

    with other_process(hold_and_wait):
        pass_time(1)
    with within(3, slack_s=0), made:
        pass


@pytest.mark.usefixtures("short_grace")
@pytest.mark.parametrize("using", STORES)
def test_permit_of_a_holder_that_was_handed_it_is_free_without_waiting(name, using):
    def made():
        return semaphore(name, 2, using=using, ttl=600)

    first, second = made().acquire(), made().acquire()
    releaser = threading.Thread(
        target=lambda: until(lambda: made().info().waiters) and second.release()
    )
    releaser.start()
    with other_process(lambda: made().acquire(wait=60)):
        until(lambda: [each.state for each in made().info().holders] == ["held", "held"])
    releaser.join()

    third = until(lambda: made().acquire(wait=0))
    assert [each.token for each in made().info().holders] == [first.token, third.token]
    first.release(), third.release()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("using", STORES)
@pytest.mark.parametrize(("options", "grace"), [({"renew": False}, GRACE_S), ({}, None)])
def test_fixed_lease_outlasts_its_process(settings, name, using, options, grace):
    settings.COORDINATION = settings.COORDINATION | {"LOCKS": {"DISCONNECT_GRACE": grace}}
    with other_process(lock(name, using=using, ttl=600, **options).acquire):
        pass

    assert lock(name, using=using).acquire(wait=3) is None


# A live holder


@pytest.mark.guarantee(name="dead-holder")
@pytest.mark.usefixtures("short_grace")
@pytest.mark.parametrize("using", STORES)
def test_paused_holder_keeps_its_lease(name, using):
    with other_process(lock(name, using=using, ttl=600).acquire) as holder:
        holder.send_signal(signal.SIGSTOP)
        assert lock(name, using=using).acquire(wait=2 * GRACE_S) is None


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("short_grace")
@pytest.mark.parametrize("using", STORES)
def test_stalled_holder_goes_on(name, using):
    losses = []
    with lock(name, using=using) as grant:
        grant.when_lost(losses.append)
        hold_gil(2 * GRACE_S)
        grant.ensure_held()
        write()

    assert (rows(), losses) == (["row"], [])


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("short_grace")
@pytest.mark.parametrize("using", STORES)
def test_one_report_covers_a_thousand_locks_and_a_brief_one_needs_none(name, using, monkeypatch):
    store, reports = lock_store(using), []
    report = store.report_alive
    monkeypatch.setattr(
        store,
        "report_alive",
        lambda requests, **kw: reports.append(len(requests)) or report(requests, **kw),
    )
    with lock(name, using=using):
        pass
    pass_time(GRACE_S)
    assert reports == []

    grants = [lock(f"{name}:{each}", using=using, ttl=600).acquire() for each in range(1000)]
    until(lambda: 1000 in reports)
    for grant in grants:
        grant.ensure_held()
        grant.release()


# A holder whose connection fails


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("site", "short_grace")
def test_holder_that_reconnects_keeps_its_lock(site, name):
    with lock(name, using="far") as grant:
        for _ in range(3):
            site.proxy.cut()
            assert lock(name).acquire(wait=GRACE_S / 2) is None
        with site.proxy.refusing():  # and no other caller wants the lock
            pass_time(2 * GRACE_S)
        grant.ensure_held()


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("site", "short_grace")
def test_restart_frees_no_lock_and_a_later_death_does(site, name):
    for restart in site.restarts:
        with other_process(lock(name, using="near", ttl=600).acquire) as holder:
            holder.send_signal(signal.SIGSTOP)
            restart()
            until(lock(name).info, retry_on=CoordinationError)
            assert lock(name).acquire(wait=2 * GRACE_S) is None

            lease = lock(name).info().holders[0].until
            holder.send_signal(signal.SIGCONT)
            until(lambda lease=lease: lock(name).info().holders[0].until > lease)
        lock(name).acquire(wait=60).release()


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("site", "short_grace")
def test_holder_that_was_cut_off_and_its_successor_never_both_commit(site, name):
    def succeed():
        with lock(name, wait=BEFORE_EXPIRY_S):
            write("row of the successor")

    if site.hides_death:
        with lock(name, using="far") as grant, site.proxy.half_open():
            assert lock(name).acquire(wait=2 * GRACE_S) is None
            grant.ensure_held()
        return
    with ExitStack() as outage, pytest.raises(CommitRefused, match="no longer has"):
        with lock(name, using="far", ttl=600):
            outage.enter_context(site.proxy.half_open())
            at_once(succeed)
            threading.Timer(GRACE_S, outage.close).start()  # the write waits for that
            write()
    assert rows() == ["row of the successor"]


@pytest.mark.usefixtures("site", "short_grace")
@pytest.mark.parametrize("site", ["redis"], indirect=True)
@pytest.mark.parametrize("check", [Grant.ensure_held, lambda _: write(), lambda _: None])
def test_holder_that_stays_cut_off_loses_its_lock_when_the_lease_ends(site, name, check):
    with ExitStack() as outage, pytest.raises(LockLost, match="lease expired"):
        with lock(name, using="far", ttl=3) as grant:
            outage.enter_context(site.proxy.refusing())
            pass_time(GRACE_S)
            check(grant)

    assert rows() == []


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("site", ["postgresql", "redis"], indirect=True)
@pytest.mark.parametrize("fault", ["half_open", "refusing"])
def test_callback_runs_before_the_next_waiter_gets_the_lock(site, name, fault):
    losses = []
    with pytest.raises(LockLost), lock(name, using="far") as grant:
        grant.when_lost(losses.append)
        with getattr(site.proxy, fault)(), ThreadPoolExecutor(1) as rival:
            assert rival.submit(lambda: lock(name).acquire() and len(losses)).result() == 1


@dataclass
class Contender:
    """Acquires the lock again and again, and notes when it believes that it holds it."""

    name: str
    using: str
    holds_s: float
    stop: threading.Event
    beliefs: list = field(default_factory=list)
    """Each is a token, and the times before and after the grant has said that it is held."""
    losses: int = 0

    def run(self):
        while not self.stop.is_set():
            try:
                with lock(self.name, using=self.using, ttl=4, wait=1) as grant:
                    self._hold(grant)
            except LockLost:
                self.losses += 1
            except CoordinationError:
                pass_time(0.05)

    def _hold(self, grant):
        ends = time.monotonic() + self.holds_s
        while (before := time.monotonic()) < ends and not self.stop.is_set():
            grant.ensure_held()
            self.beliefs.append((grant.token, before, time.monotonic()))
            pass_time(0.005)

    def holds_now(self):
        count = len(self.beliefs)
        return until(lambda: len(self.beliefs) > count)


def overlaps(beliefs):
    """Return the tokens that were believed in after a later one had been."""
    first, last = {}, {}
    for token, before, after in beliefs:
        first[token] = min(first.get(token, after), after)
        last[token] = max(last.get(token, before), before)
    return [(old, new) for old in last for new in first if old < new and last[old] > first[new]]


@pytest.mark.guarantee(name="dead-holder")
@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("site", "short_grace")
def test_two_holders_never_both_believe(site, name, request):
    rounds = 10 if request.config.getoption("soak") else 1
    seed = int(os.environ.get("PROPERTY_SEED", "1"))
    chance, stop = random.Random(seed), threading.Event()
    far, near = Contender(name, "far", 6, stop), Contender(name, "near", 0.05, stop)
    outages = [site.proxy.frozen, site.proxy.half_open, site.proxy.refusing] * rounds
    faults = [*outages, *[site.proxy.cut, chance.choice(site.restarts)] * rounds]
    chance.shuffle(faults)

    with ThreadPoolExecutor(2) as threads:
        running = [threads.submit(each.run) for each in (far, near)]
        try:
            for fault in faults:
                far.holds_now()
                pass_time(chance.uniform(0, GRACE_S / 2))
                if fault not in outages:
                    fault()
                    continue
                with fault():
                    if fault == site.proxy.half_open:
                        near.holds_now()
                    pass_time(chance.uniform(0, 1.5 * GRACE_S))
        finally:
            stop.set()
    for each in running:
        each.result()

    assert overlaps(far.beliefs + near.beliefs) == [], f"seed {seed}"
    assert far.losses > 0
