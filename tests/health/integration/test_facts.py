"""`read_health()` on real servers."""

import threading
from contextlib import closing
from datetime import timedelta

import pytest
from celery import Celery
from django.db import connections
from django.db.models.functions import Now

from coordination import distributed_transaction
from coordination.base.observer.records import Violation
from coordination.base.observer.tables import Event
from coordination.caches.observe.records import CacheRecord
from coordination.exceptions import StoreUnavailable
from coordination.health import server_checks
from coordination.health.api import read_health, read_observer_progress, reset_health
from coordination.health.probes.broker_check import BrokerConnection
from coordination.health.queries import PENDING_EVENTS_MAX, ROWS_MAX
from coordination.health.records import Incident
from coordination.health.types import AffectedObject, Cause, HealthStatus
from coordination.health.write_rejections import is_write_rejection
from coordination.queues.observe.records import QueueBucket
from coordination.transactions.core.types import Outcome
from coordination.transactions.execution import action_runner
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.connections.own_redis import OwnRedis
from tests.support.dashboard import locks, queues
from tests.support.dashboard.workers import tell
from tests.support.databases import WITH_LEDGERS
from tests.support.health import all_processes_running, observer_reported
from tests.support.observing.observing import move
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


@pytest.fixture(autouse=True)
def _running(ledgers):
    with all_processes_running():
        yield


def ago(seconds):
    return Now() - timedelta(seconds=seconds)


def problems():
    """Return the current problems by cause, without the memory of earlier ones."""
    reset_health()
    return {problem.cause: problem for problem in read_health(fresh=True).problems}


def submit(second="bank.b.deposit"):
    tx = distributed_transaction("transfer", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.enlist(second, account=1, cents=1)
    tx.submit()
    # No sweeper runs, so keep its next step from becoming overdue.
    Transaction.objects.filter(gid=tx.gid).update(next_at=ago(-600))
    return tx.gid


def configure(settings, **changes):
    settings.COORDINATION = settings.COORDINATION | changes


def test_a_working_system_is_ok_and_leaves_no_threads():
    move(), move(500)

    health = read_health(fresh=True)
    reset_health()

    assert (health.status, health.problems, health.unknown) == (HealthStatus.OK, (), set())
    assert not [each for each in threading.enumerate() if each.name.startswith("concord-health")]


def test_transactions_are_assessed_while_the_observer_is_stopped():
    in_doubt, stuck = submit(), submit()
    Branch.objects.filter(transaction=in_doubt, seq=1).update(vote="yes", voted_at=ago(20))
    Transaction.objects.filter(gid=in_doubt).update(created_at=ago(20))
    Transaction.objects.filter(gid=stuck).update(deadline_at=ago(20))
    queues.record("emails", ready=5, oldest_s=600)
    observer_reported(ago_s=300)
    tell("observe", kind="observe", ago_s=300)

    found = problems()

    assert set(found) == {Cause.OBSERVER_MISSING, Cause.IN_DOUBT, Cause.STUCK}
    assert found[Cause.IN_DOUBT].affected == (AffectedObject("transaction", in_doubt, "transfer"),)
    assert stuck in found[Cause.STUCK].command
    assert found[Cause.OBSERVER_MISSING].params["age_ms"] >= 300_000


def test_timeouts_mean_that_commits_have_stopped_until_one_commits():
    for gid in (submit(), submit(), submit()):
        Transaction.objects.filter(gid=gid).update(deadline_at=ago(1))
        action_runner.decide(gid, Outcome.ABORTED, reason="the deadline passed")
    move()  # under another name
    stopped = problems()
    decided(0, took_s=1, outcome="committed")

    assert stopped[Cause.COMMITS_STOPPED].affected[0].name == "transfer"
    assert Cause.COMMITS_STOPPED not in problems()


def test_a_participants_own_queue_without_a_worker(settings):
    configure(settings, PARTICIPANTS=[("bank.b.*", "legacy"), ("bank.*", "bank")])
    Transaction.objects.filter(gid=submit()).update(created_at=ago(20))

    (problem,) = problems().values()

    assert problem.key == (Cause.PARTICIPANT_WORKER_MISSING, "legacy.prepare")
    assert [each.name for each in problem.affected] == ["transfer"]


def test_a_silenced_role_raises_nothing(settings):
    tell("sweep", kind="sweep", ago_s=60)
    assert set(problems()) == {Cause.SWEEPER_MISSING}
    settings.SILENCED_SYSTEM_CHECKS = ["concord.W148"]

    assert problems() == {}


def test_the_observers_records_show_queues_caches_deadlocks_and_violations():
    fresh = ago(-600)
    queues.record("emails", ready=5, oldest_s=600, seen_at=fresh)
    queues.record("images", dead=7, seen_at=fresh)
    queues.record("images.dlq", ready=7, oldest_s=600, seen_at=fresh)
    queues.record("old", dead=7, seen_at=fresh)
    queues.record("unsampled", ready=5, oldest_s=600, seen_at=ago(60))
    QueueBucket.objects.create(key="redis images", start=ago(25), died=7)
    journal = {"journal": 3, "oldest_s": 90.0}
    CacheRecord.objects.create(key="rates", max_staleness_ms=1, seen_at=fresh, journal=journal)
    Violation.objects.create(verdict="mutual_exclusion", gid="redis lock a b", kind="overlap")
    Violation.objects.create(verdict="atomicity", gid="x", kind="mixed", acknowledged_at=Now())
    for name, holder, waiter in (("x", "ann", "bob"), ("y", "bob", "ann")):
        waiting = locks.queued(waiter, context=waiter, since="2020-01-01T00:00:00+00:00")
        record = locks.record(
            name, holders=[locks.held(holder, 1, context=holder)], waiters=[waiting]
        )
        record.waiting_since, record.until = ago(60), fresh
        record.save()

    health = read_health(fresh=True)

    assert {each.cause: [one.name for one in each.affected] for each in health.problems} == {
        Cause.CONSUMER_MISSING: ["emails"],
        Cause.DEAD_LETTERS: ["images"],
        Cause.CACHE_UNFLUSHED: ["rates"],
        Cause.VERDICT_VIOLATED: ["a b"],
        Cause.DEADLOCK: ["x", "y"],
    }
    assert [each.key for each in health.notices] == [(Cause.DEAD_LETTERS, "redis old")]


def test_a_queue_of_moved_messages_needs_no_consumer():
    for name, published in (("kept", 0), ("emails", 1)):
        totals = {"acked": 0, "published": published, "moved_in": 5 - published}
        queues.record(name, ready=5, oldest_s=600, seen_at=ago(-600), **totals)
        QueueBucket.objects.create(key=f"redis {name}", start=ago(-600), published=5, ready=5)

    health = read_health(fresh=True)

    assert [each.key for each in health.problems] == [(Cause.CONSUMER_MISSING, "redis emails")]
    assert [each.key for each in health.notices] == [(Cause.CONSUMER_MISSING, "redis kept")]


@pytest.mark.parametrize(("alias", "unknown"), [("default", {"cache_unflushed"}), ("gone", set())])
def test_unflushed_changes_are_unknown_while_their_cache_is_not_sampled(alias, unknown):
    journal = {"journal": 3, "oldest_s": 90.0}
    CacheRecord.objects.create(key=alias, max_staleness_ms=1, seen_at=ago(60), journal=journal)

    health = read_health(fresh=True)

    assert (health.problems, health.unknown) == ((), unknown)


def test_the_observer_lags_only_with_more_than_one_batch_of_old_events():
    def add_events(versions):
        Event.objects.bulk_create(
            Event(kind="k", object="lock", name="n", version=each, at=ago(100)) for each in versions
        )

    add_events(range(PENDING_EVENTS_MAX))
    before = read_observer_progress()
    add_events([PENDING_EVENTS_MAX])
    progress = read_observer_progress()

    assert not before.is_stale
    assert (progress.is_stopped, progress.is_lagging) == (False, True)
    assert progress.age_ms >= 100_000
    assert set(problems()) == {Cause.OBSERVER_LAGGING}


def test_a_frozen_store_is_reported_until_it_responds(settings, own_redis):
    store = {"BACKEND": "redis", "LOCATION": own_redis.url}
    configure(
        settings,
        STORES=settings.COORDINATION["STORES"] | {"other": store},
        TRANSACTIONS=settings.COORDINATION["TRANSACTIONS"] | {"MAILBOX": "redis"},
    )
    own_redis.freeze()

    (problem,) = problems().values()
    own_redis.thaw()

    assert (problem.key, problem.status) == ((Cause.STORE_UNREACHABLE, "other"), HealthStatus.DOWN)
    until(lambda: read_health().status is HealthStatus.OK, "ok again")


@pytest.mark.parametrize(
    ("alias", "change", "title"),
    [
        ("bank_a", {"PORT": "1"}, "The database bank_a is unreachable"),
        ("default", {"PASSWORD": "not-the-one"}, "The database default rejects the login"),
    ],
)
def test_a_database_that_cannot_be_used(monkeypatch, alias, change, title):
    with monkeypatch.context() as patched:
        patched.setitem(connections.settings, alias, connections.settings[alias] | change)
        (problem,) = problems().values()
        reset_health()

    assert (str(problem.title), problem.status) == (title, HealthStatus.DOWN)
    assert "not-the-one" not in repr(problem)


def test_a_missing_table_asks_for_the_migrations():
    def rename(old, new):
        with connections["default"].cursor() as cursor:
            cursor.execute(f"ALTER TABLE {old} RENAME TO {new}")

    statuses = {}
    for table in ("concord_incident", "concord_queue_bucket"):
        rename(table, "renamed")
        try:
            statuses[table] = problems()[Cause.NOT_MIGRATED].status
        finally:
            rename("renamed", table)

    assert statuses == {"concord_incident": "degraded", "concord_queue_bucket": "down"}


def test_the_broker_is_pinged_on_one_connection_until_it_dies(own_redis: OwnRedis):
    broker = BrokerConnection(Celery(broker=own_redis.url, set_as_current=False))
    try:
        broker.ping()
        with own_redis.client() as client:
            before = client.info("stats")["total_connections_received"]
            broker.ping()
            assert client.info("stats")["total_connections_received"] == before
        own_redis.kill()
        with pytest.raises(Exception, match="onnection"):
            broker.ping()
        own_redis.start()
        broker.ping()
    finally:
        broker.close()


def test_rabbitmq_and_zookeeper_respond_to_the_pings(settings, rabbitmq_url, zookeeper_store):
    store = {"BACKEND": "rabbitmq", "LOCATION": rabbitmq_url}
    configure(settings, STORES=settings.COORDINATION["STORES"] | {"rabbit": store})
    broker = BrokerConnection(Celery(broker=rabbitmq_url, set_as_current=False))
    try:
        broker.ping(), broker.ping()
    finally:
        broker.close()
    checks = {
        check.server.alias: check for check in server_checks.configured_checks() if check.server
    }

    assert checks["rabbit"].run() is checks[zookeeper_store].run() is None


def test_many_violations_of_one_guarantee_do_not_hide_another():
    Violation.objects.bulk_create(
        Violation(verdict="atomicity", gid=f"g{each}", kind="mixed") for each in range(ROWS_MAX + 1)
    )
    Violation.objects.create(verdict="mutual_exclusion", gid="redis lock a", kind="overlap")

    counts = {each.subject: each.params["count"] for each in read_health(fresh=True).problems}

    assert counts == {"atomicity": ROWS_MAX, "mutual_exclusion": 1}


def decided(ago_s, *, deadline_s=10, took_s=None, outcome="aborted", reason=""):
    """Store a finished transaction. By default it timed out."""
    began_s = ago_s + (deadline_s + 1 if took_s is None else took_s)
    Transaction.objects.create(
        gid=f"bank-{ago_s}",
        name="transfer",
        outcome=outcome,
        reason=reason,
        pending=0,
        unfinished=0,
        created_at=ago(began_s),
        deadline_at=ago(began_s - deadline_s),
        decided_at=ago(ago_s),
    )


@pytest.mark.parametrize(
    ("ages_s", "deadline_s"),
    [pytest.param((2, 1, 0), 600, id="long deadline"), pytest.param((600, 300, 0), 10, id="rare")],
)
def test_consecutive_timeouts_mean_that_commits_have_stopped(ages_s, deadline_s):
    for ago_s in ages_s:
        decided(ago_s, deadline_s=deadline_s)

    assert problems()[Cause.COMMITS_STOPPED].params["count"] == 3


@pytest.mark.parametrize(
    "later",
    [
        pytest.param({}, id="nothing"),
        pytest.param({0: {"took_s": 1, "reason": "card voted no: declined"}}, id="a no vote"),
        pytest.param({99: {"took_s": 1, "outcome": "committed"}, 0: {}}, id="commit and timeout"),
        pytest.param({each: {"took_s": 900} for each in range(3)}, id="a late sweep"),
    ],
)
def test_the_timeouts_of_a_past_outage_raise_nothing(later):
    for ago_s in (302, 301, 300):
        decided(ago_s)
    for ago_s, fields in later.items():
        decided(ago_s, **fields)

    assert problems() == {}


def test_a_new_process_reports_the_level_backlog_of_an_open_incident():
    for name, ended_at in (("open", None), ("closed", Now())):
        queues.record(name, store="rabbit", ready=500, counts=False, seen_at=ago(-600))
        Incident.objects.create(
            cause="backlog", subject=f"rabbit {name}", started_at=ago(600), ended_at=ended_at
        )

    found = read_health(fresh=True).problems

    assert [each.key for each in found] == [(Cause.BACKLOG, "rabbit open")]


def fill(server):
    with server.client() as client:
        client.config_set("maxmemory", 1)


def demote(server):
    with server.client() as client:
        client.replicaof("127.0.0.1", server.port)


def break_disk(server):
    (server.folder / "dump.rdb").mkdir()
    with server.client() as client:
        client.config_set("save", "3600 1")
        client.bgsave()
        until(lambda: client.info()["rdb_last_bgsave_status"] == "err", "a failed save")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("mailbox", ["redis", "other"])
@pytest.mark.parametrize("fault", [fill, demote, break_disk])
def test_a_redis_store_that_rejects_writes_is_reported(settings, own_redis, fault, mailbox):
    store = {"BACKEND": "redis", "LOCATION": own_redis.url}
    configure(
        settings,
        STORES=settings.COORDINATION["STORES"] | {"other": store},
        TRANSACTIONS=settings.COORDINATION["TRANSACTIONS"] | {"MAILBOX": mailbox},
    )
    assert Cause.STORE_UNREACHABLE not in problems()
    with own_redis.client() as client:
        assert client.dbsize() == 0
    fault(own_redis)

    (problem,) = problems().values()

    assert problem.key == (Cause.STORE_UNREACHABLE, "other")
    assert str(problem.title) == "The store other rejects writes"


@pytest.mark.parametrize("fault", [fill, demote])
def test_a_redis_broker_fails_its_ping_only_if_it_rejects_all_writes(own_redis, fault):
    broker = BrokerConnection(Celery(broker=own_redis.url, set_as_current=False))
    with closing(broker), own_redis.client() as client:
        client.execute_command("ACL", "SETUSER", "default", "resetkeys", "~celery*")
        broker.ping()
        client.execute_command("ACL", "SETUSER", "default", "allkeys")
        fault(own_redis)

        with pytest.raises(StoreUnavailable) as raised:
            broker.ping()
        assert is_write_rejection(str(raised.value))


def test_every_primary_of_a_redis_cluster_is_probed_for_writes(redis_cluster, clustered):
    (check,) = (
        each
        for each in server_checks.configured_checks()
        if each.server and each.server.alias == clustered
    )
    check.run()

    for server in redis_cluster.servers:
        fill(server)
        try:
            with pytest.raises(StoreUnavailable):
                check.run()
        finally:
            redis_cluster.client(server).config_set("maxmemory", 0)
