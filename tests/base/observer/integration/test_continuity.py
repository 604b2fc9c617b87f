"""A store that forgets or goes back in time is reported once, and a healthy one never."""

import shutil
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from uuid import uuid4

import pytest
from django.core.cache import caches
from django.db import connection, connections

from coordination import counter, registry
from coordination.base.observer import poller as polling
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.losses import marks, monitor
from coordination.base.observer.losses.tables import LossReport, StoreMark
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.tables import Cursor
from coordination.connections.rabbitmq import namespace_cleanup
from coordination.connections.sqlite.django_file import close_replaced_files
from coordination.connections.zookeeper.requests import Delete, Multi, SetData
from coordination.counters.stores.redis import events as counter_events
from coordination.counters.stores.zookeeper import events as zookeeper_events
from coordination.counters.stores.zookeeper import store as zookeeper_counters
from coordination.exceptions import OutcomeUnknown
from coordination.management.marked_stores import marked_stores
from tests.support.connections.own_redis import OwnRedis, as_only_store, own
from tests.support.counters.counter_observing import an_importer
from tests.support.waiting import until

__all__ = ["own"]

pytestmark = pytest.mark.django_db(transaction=True)

COORDINATOR = "database default"


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(monitor, "RETRY_S", 0)
    monkeypatch.setattr(polling, "LATE_INTERVALS", 600)
    monkeypatch.setattr(polling, "DEADLINE_MS", 30_000)
    monkeypatch.setattr(marks, "DEADLINE_MS", 30_000)
    monkeypatch.setattr(marks.RabbitMQMarks, "interval_us", 0)


def a_monitor(*subjects):
    stores = [each for each in marked_stores() if not subjects or each.subject in subjects]
    poller = polling.Poller("default")
    poller.step()
    return monitor.ContinuityMonitor("default", stores, lambda: True, poller)


def losses(running=None):
    """Check three times, by default as a newly started observer, and return all reports."""
    running = running or a_monitor()
    for _ in range(3):
        close_replaced_files()
        running.step()
    return list(LossReport.objects.order_by("id").values_list("store", "kind"))


def state_of(alias):
    (state,) = monitor._read_states("default", monitor._cursor_prefix(alias))[0].values()
    return state


def send(server, *command):
    with server.client() as client:
        return client.execute_command(*command)


def restart(server):
    server.kill()
    server.start()
    registry.redis_store("redis").close()


def back_up(*models):
    saved = {model: list(model.objects.all()) for model in models}

    def restore():
        for model, rows in saved.items():
            model.objects.all().delete()
            model.objects.bulk_create(rows)

    return restore


def test_each_flush_of_an_idle_redis_is_one_loss(own):
    for flushes in range(3):
        assert losses() == [("redis", "emptied")] * flushes
        send(own, "FLUSHALL")


def test_marks_keep_rising_with_the_poll_alone(own, monkeypatch):
    running = a_monitor()
    running.step()
    before = state_of("redis").confirmed
    with monkeypatch.context() as patch:
        patch.delattr(monitor.database, "run")
        running.step()
    assert state_of("redis").confirmed == StoreMark.objects.get().mark > before
    StoreMark.objects.update(mark=before)

    assert losses(running) == [(COORDINATOR, "went_back")]


def test_only_a_restart_from_an_old_snapshot_is_a_loss(own):
    losses()
    send(own, "SAVE")
    saved_us = state_of("redis").confirmed
    restart(own)
    assert losses() == []
    restart(own)

    assert losses() == [("redis", "went_back")]
    assert round(LossReport.objects.get().since.timestamp() * 1e6) == saved_us


@pytest.mark.parametrize("lags", [False, True])
def test_failover_is_a_loss_only_if_the_replica_lagged(own, replica, settings, lags):
    losses()
    (key,) = send(own, "KEYS", "*:mark:*")
    until(lambda: send(replica, "GET", key) == send(own, "GET", key))
    send(replica, "REPLICAOF", "NO", "ONE")
    if lags:
        losses()
    as_only_store(replica, settings)

    assert losses() == [("redis", "went_back")] * lags


def test_pointing_a_store_at_an_unrelated_server_is_no_loss(own, settings, tmp_path):
    other = OwnRedis(tmp_path)
    try:
        for server in (own, other, own):
            as_only_store(server, settings)
            drain(an_importer().step)
            counter("c").add(1)
            drain(an_importer().step)
            assert losses() == []
    finally:
        other.kill()


def test_every_node_of_a_cluster_is_checked_and_resharding_is_no_loss(redis_cluster, clustered):
    running = a_monitor(clustered)
    keys = [f"{{{tag}}}" for tag in registry.redis_store(clustered).hash_tag_per_primary()]
    servers = [redis_cluster.server_of(key) for key in keys]
    assert len(set(servers)) == 3
    for server in (servers[1], servers[0]):
        assert losses(running) == []
        redis_cluster.move(keys[0], server)
    for flushed, server in enumerate(servers, 1):
        send(server, "FLUSHALL")
        assert losses(running) == [(clustered, "emptied")] * flushed


@pytest.mark.parametrize("fault", ["request lost", "reply lost", "flush", "other observer"])
def test_fault_during_a_write_neither_hides_nor_invents_a_loss(own, monkeypatch, fault):
    losses()
    write = marks.RedisMarks.write

    def faulty(*arguments):
        monkeypatch.setattr(marks.RedisMarks, "write", write)
        if fault == "flush":
            send(own, "FLUSHALL")
        if fault == "other observer":
            losses()
        written = fault != "request lost" and write(*arguments)
        if "lost" in fault:
            raise OutcomeUnknown(fault)
        return written

    monkeypatch.setattr(marks.RedisMarks, "write", faulty)
    with suppress(CursorMoved):
        a_monitor().step()

    assert losses() == [("redis", "emptied")] * (fault == "flush")


def test_only_a_write_back_cache_can_lose_data(own_redis, settings):
    plain = {"BACKEND": "coordination.caches.WriteNotifyCache", "LOCATION": own_redis.url}
    options = {"SOURCE": "tests.support.shop.sources.Sink"}
    stock = plain | {"BACKEND": "coordination.caches.WriteBackCache", "OPTIONS": options}
    settings.CACHES = {"default": plain, "stock": stock | {"KEY_PREFIX": "stock"}}
    with closing(caches["default"].tiers), closing(caches["stock"].tiers):
        running = a_monitor("cache default", "cache stock")
        losses(running)
        caches["default"].clear()
        caches["stock"].clear()
        assert losses(running) == []
        send(own_redis, "FLUSHDB")

        assert losses(running) == [("cache stock", "emptied")]


@pytest.mark.parametrize("suffix", ["", "-locks"])
@pytest.mark.parametrize("kind", ["went_back", "emptied"])
def test_sqlite_file_is_replaced_or_deleted(sqlite_counters, tmp_path, suffix, kind):
    running = a_monitor(sqlite_counters)
    file = connections.settings[registry.settings_of(sqlite_counters).using]["NAME"] + suffix
    losses(running)
    with closing(sqlite3.connect(file)) as db:
        db.execute("VACUUM INTO ?", (str(tmp_path / "backup"),))
    assert losses(running) == []
    for ending in ("", "-wal", "-shm"):
        Path(file + ending).unlink(missing_ok=True)
    if kind == "went_back":
        shutil.move(tmp_path / "backup", file)

    assert losses(running) == [(sqlite_counters, kind)]


def test_zookeeper_goes_back_and_is_emptied(zookeeper_store):
    running, store = a_monitor(zookeeper_store), registry.zookeeper_store(zookeeper_store)
    losses(running)
    old = state_of(zookeeper_store)
    path = f"{store.root}/concord/marks/{old.name}"
    for damage in (SetData(path, b"%d" % old.confirmed), Delete(path)):
        losses(running)
        store.execute(Multi([damage]))

    assert losses(running) == [(zookeeper_store, "went_back"), (zookeeper_store, "emptied")]


def test_rabbitmq_is_blamed_only_for_its_own_loss(own, rabbitmq_url, settings):
    rabbit = {"BACKEND": "rabbitmq", "LOCATION": rabbitmq_url, "OPTIONS": {"DEADLINE": 30}}
    as_only_store(own, settings, STORES={"redis": own.url, "rabbit": rabbit}, DEFAULT="redis")
    losses()
    restore = back_up(Cursor, StoreMark)
    assert losses() == []
    restore()
    assert losses() == [(COORDINATOR, "went_back")]
    state = state_of("rabbit")
    exchanges = [f"concord.mark.{state.name}.{state.confirmed}"]
    namespace_cleanup.delete(registry.rabbitmq_store("rabbit"), queues=(), exchanges=exchanges)

    assert losses()[1:] == [("rabbit", "emptied")]


@pytest.mark.parametrize("witness", ["memory", "store", "both"])
@pytest.mark.parametrize("kind", ["went_back", "emptied"])
def test_coordinator_goes_back(own, monkeypatch, witness, kind):
    monkeypatch.setattr(monitor, "TEST_DATABASE_PREFIX", "none_")
    running = a_monitor(COORDINATOR) if witness == "memory" else a_monitor()
    if kind == "went_back":
        losses(running)
    restore = back_up(Cursor, StoreMark)
    assert losses(running) == []
    restore()

    assert losses(None if witness == "store" else running) == [(COORDINATOR, kind)]


@pytest.mark.parametrize("is_watched", [False, True])
def test_copy_of_a_database_is_trusted_only_if_an_observer_ran(own, is_watched):
    running = a_monitor()
    losses(running)
    with connection.cursor() as cursor:
        cursor.execute("""ALTER TABLE concord_store_mark RENAME TO original;
            CREATE TABLE concord_store_mark (LIKE original INCLUDING ALL);
            INSERT INTO concord_store_mark TABLE original""")
        try:
            found = losses(running if is_watched else None)
        finally:
            cursor.execute("DROP TABLE concord_store_mark")
            cursor.execute("ALTER TABLE original RENAME TO concord_store_mark")

    assert found == ([] if is_watched else [(COORDINATOR, "replaced")])


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("later_changes", [0, 1, 6])
@pytest.mark.parametrize("damage", ["none", "cap", "newest entry", "stream"])
def test_stream_that_went_back_is_a_loss_unless_its_cap_explains_it(
    own, monkeypatch, damage, later_changes
):
    monkeypatch.setattr(counter_events, "EVENTS_KEPT", 10 if damage == "stream" else 3)
    for _ in range(3):
        counter("c").add(1)
    drain(an_importer().step)
    with own.client() as client:
        (stream,) = client.keys("concord:{counter-*}:events")
        if damage == "stream":
            client.delete(stream)
        if damage == "newest entry":
            client.xdel(stream, client.xrevrange(stream, count=1)[0][0])
        for _ in range(later_changes):
            counter("c").add(1)
        if damage == "cap":
            client.xtrim(stream, 3, approximate=False)
    drain(an_importer().step)

    assert losses() == ([] if damage in ("none", "cap") else [("redis", "events_gone")])


def test_zookeeper_counter_that_outruns_a_read_is_no_loss(zookeeper_store, monkeypatch):
    for module in (zookeeper_counters, zookeeper_events):
        monkeypatch.setattr(module, "EVENTS_KEPT", 2)
    busy = counter(f"busy-{uuid4()}", using=zookeeper_store)
    busy.add(1)
    drain(an_importer().step)
    busy.add(1)
    list_counters = zookeeper_events.ZooKeeperCounterEvents._list_counters

    def outrun(source):
        monkeypatch.setattr(type(source), "_list_counters", list_counters)
        listed = list_counters(source)
        for _ in range(3):
            busy.add(1)
        return listed

    monkeypatch.setattr(zookeeper_events.ZooKeeperCounterEvents, "_list_counters", outrun)
    drain(an_importer().step)

    assert not LossReport.objects.exists()


def test_the_store_in_the_coordinators_database_has_not_moved():
    assert losses(a_monitor("database")) == []
    assert not monitor.has_moved("default", "database", since_us=0)
