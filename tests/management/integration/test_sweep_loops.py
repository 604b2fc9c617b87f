"""The sweeper's loops sleep until one poll finds their work."""

import threading
from collections import Counter
from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest
from django.db import connections, transaction
from django.db.backends.signals import connection_created
from django.db.models.functions import Now

from coordination import queue
from coordination.base.observer import poller as polling
from coordination.base.observer import polling_loop
from coordination.base.observer.poller import Poller
from coordination.caches.stores.tables import CacheRemoval
from coordination.connections import read_only_sessions
from coordination.locks.continuations import scheduler
from coordination.locks.continuations.tables import Continuation
from coordination.queues.bulk.tables import QueueSweep
from coordination.transactions.recovery import orphans, retention_loop, sweeper
from coordination.transactions.stores.backends import store
from tests.support.databases import WITH_LEDGERS
from tests.support.management.sweep_loops import sweeping
from tests.support.queues import outbox
from tests.support.threads import at_once
from tests.support.transactions import broker, ledger
from tests.support.transactions.recovery import PAST, begun
from tests.support.waiting import until

pytestmark = WITH_LEDGERS

LONG_AGO = Now() - timedelta(hours=1)
POLLER = "Polling database 'default' for due work"


@pytest.fixture
def steps(monkeypatch):
    """Count the finished steps of each loop. No loop falls back to polling on a slow machine."""
    counts, run_loop = Counter(), polling_loop.run_loop

    def run_counted(name, step, **options):
        def counted():
            done = step()
            counts[name] += 1
            return done

        counts[name] = 0
        run_loop(name, counted, **options)

    monkeypatch.setattr(polling_loop, "run_loop", run_counted)
    monkeypatch.setattr(Poller, "is_late", False)
    monkeypatch.setattr(polling, "DEADLINE_MS", 60_000)
    monkeypatch.setattr(retention_loop, "run", threading.Event.wait)
    monkeypatch.setattr(scheduler, "HOUSEKEEPING_S", 0.1)
    monkeypatch.setattr(sweeper, "ORPHANS_EVERY_S", 0.1)
    for options in connections.settings.values():
        monkeypatch.setitem(options, "CONN_MAX_AGE", 0)
    yield counts
    broker.clear()


def wait_for_polls(steps, count):
    until(lambda: steps["Recovering continuations"] and all(steps.copy().values()))
    goal = steps[POLLER] + count
    until(lambda: steps[POLLER] >= goal)


def test_idle_sweep_only_polls_and_opens_no_connection(steps, django_user_model):
    opened = []

    def note(connection, **_):
        opened.append(connection.alias)

    with sweeping():
        wait_for_polls(steps, 3)
        before = steps.copy()
        connection_created.connect(note)
        django_user_model.objects.create(username="the project's own write")
        wait_for_polls(steps, 4)
        connection_created.disconnect(note)

        assert opened == []
        assert all(name.startswith("Polling") for name in steps - before)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("behind_pgbouncer", [False, True])
def test_work_that_a_killed_process_left_wakes_its_loop(steps, request, behind_pgbouncer):
    if behind_pgbouncer:
        request.getfixturevalue("pool")
    with sweeping():
        wait_for_polls(steps, 1)
        gid = begun(deadline_ms=1)
        ledger.execute("default", PAST)
        with transaction.atomic(using="bank_a"):
            queue(uuid4().hex, using="redis").publish("left")
            assert outbox.rows("bank_a")
            connections["bank_a"].run_on_commit.clear()
        CacheRemoval.objects.create(cache="gone", names=[], created_at=LONG_AGO)
        QueueSweep.objects.create(state="running", at_most=1, stepping=True, stepped_at=LONG_AGO)

        until(lambda: store().readable_snapshots([gid])[0].outcome)
        until(lambda: not outbox.rows("bank_a") and not CacheRemoval.objects.exists())
        until(lambda: QueueSweep.objects.get().state == "stopped")


def test_each_kind_of_pending_row_wakes_its_loop(steps, monkeypatch):
    def wakes(loop, write):
        before = steps[loop]
        write()
        until(lambda: steps[loop] >= before + 3, loop)  # two steps may be due to the previous row

    def continuation(state):
        row = Continuation(id="left", state=state, ttl_ms=1, signature={}, changed_at=LONG_AGO)
        Continuation.objects.all().delete()
        row.save()

    monkeypatch.setattr(orphans, "QUORUM_MIN_AGE_S", 0)
    monkeypatch.setattr(scheduler.ContinuationScheduler, "_start", lambda *_: None)
    monkeypatch.setattr(scheduler, "CLAIM_INTERVAL_S", 0.1)
    with sweeping() as pollers:
        for poller in pollers.values():
            poller.interval_s = 0.05
        wait_for_polls(steps, 1)
        for state in ("waiting", "granted"):
            wakes("Scheduling continuations", partial(continuation, state))
        for state in ("granted", "timed_out", "running"):
            wakes("Recovering continuations", partial(continuation, state))
        prepare = "BEGIN; PREPARE TRANSACTION 'cc:bank-" + uuid4().hex + "'"
        wakes("Finishing the orphans of 'default'", partial(ledger.execute, "default", prepare))


def test_locked_table_blocks_the_poll_but_not_the_other_loops():
    with sweeping() as pollers, transaction.atomic():
        connections["default"].cursor().execute("LOCK TABLE concord_queue_sweep")
        until(lambda: pollers["default"].is_late)
        for _ in range(2):
            at_once(partial(CacheRemoval.objects.create, names=[], created_at=LONG_AGO))
            until(lambda: not CacheRemoval.objects.exists())


def test_poller_sleeps_until_the_due_time_and_skips_missing_tables():
    poller = Poller("default", interval_s=7200)
    later = poller.when_due("SELECT now() + interval '1 hour'")
    missing = poller.when_due("SELECT min(at) FROM nowhere", if_table="nowhere")
    due = poller.when_due("SELECT now()")
    poller.step()

    assert [wakeup.wait(0) for wakeup in (later, missing, due)] == [False, False, True]
    assert 3000 < poller.due_in() <= 3600


@pytest.mark.parametrize("read_only", ["on", "off"])
def test_poller_reconnects_only_from_a_read_only_server(monkeypatch, read_only):
    options = connections.settings["default"]["OPTIONS"]
    poller = Poller("default", interval_s=0)
    sessions = set()
    poller.watch("pg_backend_pid()", sessions.add)
    with monkeypatch.context() as patch:
        patch.setattr(read_only_sessions, "KEEP_S", 0)
        patch.setitem(options, "options", f"-c default_transaction_read_only={read_only}")
        poller.step()
        poller.step()

    assert len(sessions) == (2 if read_only == "on" else 1)
    poller.close()
