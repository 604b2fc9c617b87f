"""Lock events from SQLite and ZooKeeper are imported once and applied like those from Redis."""

from __future__ import annotations

import json
import secrets
import threading
from collections.abc import Callable, Iterator

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import barrier, lock, registry, semaphore
from coordination.base.observer.guarantee_checks.store_comparer import CATCH_UPS
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Verdict, Violation
from coordination.base.observer.tables import Cursor, Event
from coordination.locks.core.types import LockRequest, Resource, ResourceKind
from coordination.locks.observe.reconciler import LockReconciler
from coordination.locks.observe.records import LockGrant, LockRecord, LockRefusal
from coordination.locks.observe.replay import replay_lock_history
from coordination.locks.stores.backends import event_sources, lock_store
from coordination.locks.stores.event_source import LockEventSource
from coordination.locks.stores.redis.store import keys_of
from coordination.locks.stores.zookeeper import deleted_nodes, event_log
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from coordination.locks.stores.zookeeper.wait_queue import ClaimQueue
from tests.support.connections.own_redis import OwnRedis, as_only_store
from tests.support.locks.lock_stores import SQLITE
from tests.support.locks.observers import an_auditor, an_importer, an_observer, observe, record, use
from tests.support.locks.sqlite_locks import look, sidecar
from tests.support.locks.store_requests import expect_granted, held, make_request
from tests.support.locks.zookeeper_store import client_of, other_process
from tests.support.observing.observer_steps import run_sql
from tests.support.threads import at_once
from tests.support.unusual_arguments import unusual_names
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True)

ZOOKEEPER = "zookeeper"
NOWHERE = {"BACKEND": "zookeeper", "LOCATION": "127.0.0.1:1", "OPTIONS": {"DEADLINE": 0.2}}
Stores = dict[str, dict[str, object]]


def only(settings: Settings, stores: Stores) -> None:
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": next(iter(stores))}


@pytest.fixture
def sqlite(sqlite_locks: str, settings: Settings) -> str:
    only(settings, {SQLITE: django_settings.COORDINATION["STORES"][SQLITE]})
    return SQLITE


@pytest.fixture
def location(zookeeper_hosts: str) -> str:
    """Return a location with a root node for this test."""
    return f"{zookeeper_hosts}/test-{secrets.token_hex(4)}"


@pytest.fixture
def zookeeper(location: str, settings: Settings) -> Iterator[str]:
    store = {"BACKEND": "zookeeper", "LOCATION": location, "OPTIONS": {"DEADLINE": 10}}
    only(settings, {ZOOKEEPER: store})
    yield ZOOKEEPER
    registry.zookeeper_store(ZOOKEEPER).close()


@pytest.fixture
def redis(own_redis: OwnRedis, settings: Settings) -> str:
    """Use a private Redis. Other tests' events would enlarge the batch, which samples grants."""
    as_only_store(own_redis, settings, deadline_s=10)
    return "redis"


@pytest.fixture
def database(settings: Settings) -> str:
    """Use PostgreSQL, which writes directly to `concord_event`."""
    only(settings, {"database": {"BACKEND": "database", "USING": "default"}})
    return "database"


@pytest.fixture(params=["redis", "database", SQLITE, ZOOKEEPER])
def every_alias(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(request.param))


@pytest.fixture(params=[SQLITE, ZOOKEEPER])
def alias(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(request.param))


@pytest.fixture(params=["redis", SQLITE, ZOOKEEPER])
def any_alias(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(request.param))


def source() -> LockEventSource:
    (found,) = event_sources()
    return found


def zookeeper_locks() -> ZooKeeperLocks:
    found = lock_store(ZOOKEEPER)
    assert isinstance(found, ZooKeeperLocks)
    return found


def positions() -> list[int]:
    """Return the positions of the imported events, in import order."""
    events = Event.objects.filter(object="lock").exclude(kind="lock.resynced").order_by("id")
    return [data["position"] for data in events.values_list("data", flat=True)]


def kinds(alias: str, name: str) -> list[str]:
    events = Event.objects.filter(object="lock", name=f"{alias} lock {name}").order_by("version")
    return [kind.removeprefix("lock.") for kind in events.values_list("kind", flat=True)]


def expired(name: str) -> None:
    """Let a lease expire, so that the next request records the expiry."""
    held(lock(name, owner="brief", ttl=0.05, renew=False).acquire())
    pass_time(0.1)
    with lock(name, owner="next", wait=20):
        pass


def test_every_store_produces_the_same_records(any_alias: str) -> None:
    name, store = secrets.token_hex(4), lock_store(any_alias)
    first = held(lock(name, owner="first", metadata={"why": "invoice"}).acquire())
    waiter = make_request(name)
    store.acquire(waiter, waiter_ttl_ms=5_000)
    observe()

    row = record(name)
    assert (row.store, row.owner, row.holding, row.waiting) == (any_alias, "first", 1, 1)
    (holder,) = row.holders
    assert (holder["node"], holder["metadata"]) == ("test", {"why": "invoice"})
    assert (holder["token"], holder["limit"]) == (first.token, 1)
    assert [each["owner"] for each in row.waiters] == [waiter.owner]

    first.renew()
    first.release()
    expect_granted(store.acquire(waiter, waiter_ttl_ms=5_000))
    store.release(waiter)
    expired(name)
    late = held(lock(name, owner="late", renew=False).acquire())
    lock.force_release(name, actor="m.keller", reason="stuck")
    store.release(late.request)
    observe()

    row = record(name)
    assert (row.holding, row.waiting, row.gap, row.last_end) == (0, 0, False, "forced")
    found = LockGrant.objects.filter(key=row.key).order_by("token")
    assert [
        (each.owner, each.renewals, each.ended, each.actor, each.asked_at is not None)
        for each in found
    ] == [
        ("first", 1, "released", "", True),
        (waiter.owner, 0, "released", "", True),
        ("brief", 0, "expired", "", True),
        ("next", 0, "released", "", True),
        ("late", 0, "forced", "m.keller", True),
    ]
    assert row.token == late.token == found[4].token
    # Stores differ in which call hands over, and in whether the expiry precedes the wait.
    told = [each for each in kinds(any_alias, name) if each not in ("handed", "waiting")]
    expected = "granted renewed released granted released granted expired granted released granted"
    assert told == [*expected.split(), "forced", "release_refused"]
    assert LockRefusal.objects.get(key=row.key).owner == "late"


@pytest.mark.cases(ci=1)
def test_expiry_is_recorded_without_another_request(every_alias: str) -> None:
    name = secrets.token_hex(4)
    held(lock(name, owner="brief", ttl=0.05, renew=False).acquire())
    observe()
    reconciler = LockReconciler("default", an_importer())
    pass_time(0.1)
    run_sql("UPDATE concord_lock_record SET until = until - interval '5 s' WHERE name = %s", name)

    def told() -> bool:
        reconciler.reconcile()
        observe()
        return record(name).holding == 0

    until(told)
    assert kinds(every_alias, name) == ["granted", "expired"]
    assert LockGrant.objects.get(key=record(name).key).ended == "expired"


def test_each_event_is_imported_once_across_importers(alias: str) -> None:
    for _ in range(3):
        use("a", 5)
        observe()
        drain(an_importer().step)
    entries = source().read({0: 0}, limit=1_000)[0].entries

    assert positions() == [each.position for each in entries] == list(range(1, 31))
    assert not LockRecord.objects.filter(gap=True).exists()
    assert LockGrant.objects.filter(ended="released").count() == 15


def test_imported_history_passes_the_audit(alias: str) -> None:
    permits = [held(semaphore("s", permits=2).acquire()) for _ in range(2)]
    lock_store(alias).acquire(make_request("a"), waiter_ttl_ms=5_000)
    waiter = make_request("a")
    lock_store(alias).acquire(waiter, waiter_ttl_ms=5_000)
    lock.force_release("a", actor="m.keller", reason="stuck")
    expect_granted(lock_store(alias).acquire(waiter, waiter_ttl_ms=5_000))
    permits.pop().release()
    observe()
    assert record("s", kind="semaphore").holders[0]["limit"] == 2

    drain(an_auditor().step)
    verdict = Verdict.objects.get(name="mutual_exclusion")
    assert (verdict.state, verdict.checked) == ("HOLDS", 4)
    permits.pop().release()


def test_read_starts_with_the_event_at_the_given_position(alias: str) -> None:
    use("a", 5)
    whole = source().read({0: 0}, limit=1_000)[0]
    page = source().read({0: 4}, limit=3)[0]

    assert [each.position for each in page.entries] == [4, 5, 6, 7]
    assert page.has_more
    assert list(page.entries) == list(whole.entries[3:7])
    assert (whole.untrimmed, whole.has_more) == (True, False)
    assert len({each.checksum for each in whole.entries}) == 10
    assert source().read({0: 10}, limit=3)[0].entries == whole.entries[9:]


def era(alias: str) -> str:
    """Return the event stream's generation, which rises after lost events, and whether the records
    have been restored since.
    """
    return ":".join(Cursor.objects.get(name=f"lock:{alias}:0").epoch.split(":")[:2])


def forget_up_to(position: int) -> None:
    look(f"DELETE FROM event WHERE position <= {position}")


def test_lost_sqlite_events_start_a_new_generation(sqlite: str) -> None:
    keeper = held(lock("kept", owner="keeper", renew=False).acquire())
    use("a")
    observe()
    held(lock("late", owner="late", renew=False).acquire())
    gone = held(lock("gone", owner="gone", renew=False).acquire())
    use("a", 5)
    forget_up_to(8)
    gone.release()
    observe()
    importer = an_importer()
    LockReconciler(
        "default", importer
    ).reconcile()  # a release without a known grant triggers a resync
    drain(importer.step)
    observe()

    assert era(sqlite) == "1:whole"
    owners = dict(LockRecord.objects.values_list("name", "owner"))
    assert owners == {"kept": "keeper", "late": "late", "a": "", "gone": ""}
    assert not LockRecord.objects.filter(gap=True).exists()
    assert record("kept").token == keeper.token


def test_replaced_sqlite_file_starts_a_new_generation(sqlite: str) -> None:
    held(lock("lost", owner="lost", renew=False).acquire())
    use("a", 3)
    observe()
    for end in ("", "-wal", "-shm"):
        sidecar().with_name(sidecar().name + end).unlink(missing_ok=True)
    held(lock("new", owner="new", renew=False).acquire())
    observe()

    owners = dict(LockRecord.objects.values_list("name", "owner"))
    assert owners == {"lost": "", "a": "", "new": "new"}
    assert era(sqlite) == "1:whole"


def test_reading_events_does_not_block_acquire(sqlite: str) -> None:
    use("a")
    events = event_sources()[0]
    events.read({0: 0}, limit=10)
    with events._sidecar.transaction(1_000, reads=True) as reading:  # type: ignore[attr-defined]
        before = reading.execute("SELECT count(*) FROM event").fetchall()
        use("a")
        assert reading.execute("SELECT count(*) FROM event").fetchall() == before


def test_lost_zookeeper_events_start_a_new_generation(
    zookeeper: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_log, "SEGMENT_EVENTS", 10)
    monkeypatch.setattr(event_log, "SEGMENTS_RETAINED", 1)
    held(lock("kept", owner="keeper", renew=False).acquire())
    use("a")
    observe()
    imported = positions()[-1]
    held(lock("late", owner="late", renew=False).acquire())

    def forgotten() -> bool:
        use("a")
        return zookeeper_locks().events(limit=1)[0].position > imported

    until(forgotten)
    observe()

    assert era(zookeeper) == "1:whole"
    owners = dict(LockRecord.objects.values_list("name", "owner"))
    assert owners == {"kept": "keeper", "late": "late", "a": ""}
    assert not LockRecord.objects.filter(gap=True).exists()


def test_entries_before_a_gap_are_dropped(zookeeper: str, location: str) -> None:
    """While an old segment is being deleted, any of its events may already be gone."""
    use("a", 4)
    root = location[location.index("/") :]
    client_of().delete(f"{root}/concord/events/0/0000000003")
    page = source().read({0: 2}, limit=100)[0]

    assert [each.position for each in page.entries] == [5, 6, 7, 8]


def test_expiry_of_a_killed_holder_is_imported(zookeeper: str, location: str) -> None:
    importer = an_importer()
    with other_process(location, "hold"):
        until(lambda: importer.step() > 0)
        observe()
        assert (record("a").holding, record("a").holders[0]["node"]) == (1, "other")

    def ended() -> bool:
        importer.step()
        return kinds(zookeeper, "a") == ["granted", "expired"]

    until(ended)
    observe()
    assert (record("a").holding, record("a").last_end) == (0, "expired")


def audited_violations(alias: str) -> tuple[str, list[str]]:
    """Return the verdict's state, and the kinds of violation that a replay finds."""
    observe()
    drain(an_auditor().step)
    replayed = [each["kind"] for each in replay_lock_history("default").findings]
    return Verdict.objects.get(name="mutual_exclusion").state, replayed


def test_taking_over_from_a_killed_holder_is_no_violation(zookeeper: str, location: str) -> None:
    with other_process(location, "hold") as holder:
        holder.kill()
        use("a", wait=30)
    assert zookeeper_locks().reconcile() == 1

    assert audited_violations(zookeeper) == ("HOLDS", [])
    assert kinds(zookeeper, "a")[-3:] == ["granted", "released", "expired"]


def test_grant_beside_a_live_zookeeper_holder_is_a_violation(
    zookeeper: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ClaimQueue, "admits", lambda *_: True)
    with lock("a"):
        expect_granted(zookeeper_locks().acquire(make_request("a"), waiter_ttl_ms=0))
        audited_violations(zookeeper)  # The auditor must remember the overlap between its passes.

    assert audited_violations(zookeeper) == ("VIOLATED", ["overlap"])


def test_unreadable_event_does_not_block_the_import(zookeeper: str, location: str) -> None:
    keeper = held(lock("a", owner="keeper", renew=False).acquire())
    segment = f"{location[location.index('/') :]}/concord/events/0/"
    unknown = b'{"kind":"lock.granted","of":"ballot","name":"b","id":"x","node":"n"}'
    for data in (unknown, b"[]", b"{"):
        client_of().create(segment, data, sequence=True)
    keeper.release()
    observe()

    assert zookeeper_locks().reconcile() == 0
    assert positions() == [1, 5]
    assert record("a").holding == 0


def test_waiter_that_leaves_on_its_turn_is_not_a_former_holder(
    zookeeper: str,
) -> None:
    holder, waiter = make_request("a"), make_request("a")
    locks = zookeeper_locks()
    expect_granted(locks.acquire(holder, waiter_ttl_ms=0))
    locks.acquire(waiter, waiter_ttl_ms=5_000)
    locks.release(holder)
    locks.release(waiter)
    observe()
    drain(an_auditor().step)

    assert (record("a").gap, record("a").waiting, record("a").holding) == (False, 0, 0)
    assert Verdict.objects.get(name="mutual_exclusion").state == "HOLDS"


def test_snapshot_includes_expired_holders(alias: str) -> None:
    request = make_request("a", ttl_ms=20)
    expect_granted(lock_store(alias).acquire(request, waiter_ttl_ms=0))
    pass_time(0.05)
    resource = Resource(ResourceKind.LOCK, "a")
    (told,) = source().snapshots([resource])

    assert told.position == 1
    assert [each.id for each in told.info.holders] == [request.id]
    assert list(source().live()) == [resource]


def test_unreachable_store_does_not_block_other_imports(sqlite: str, settings: Settings) -> None:
    stores = dict(django_settings.COORDINATION["STORES"])
    settings.COORDINATION = {
        "NODE": "test",
        "DEFAULT": sqlite,
        "STORES": {ZOOKEEPER: NOWHERE, **stores},
    }
    use("a", 2)
    observe()

    assert [each.alias for each in event_sources()] == [ZOOKEEPER, SQLITE]
    assert positions() == [1, 2, 3, 4]
    registry.zookeeper_store(ZOOKEEPER).close()


def test_unusual_names_get_their_own_records(every_alias):
    names = unusual_names()
    for times, name in enumerate(names, 1):
        use(name, times, owner="job [7]")
    observe()

    for times, name in enumerate(names, 1):
        grants = LockGrant.objects.filter(key=record(name).key)
        assert [each.owner for each in grants] == ["job [7]"] * times


def findings(traffic: Callable[[], object] = tuple) -> tuple[list[str], list[dict[str, int]]]:
    """Compare twice over, with `traffic` unobserved at each pass. Return violations and losses."""
    auditor = an_auditor()
    for _ in range(2 * (CATCH_UPS + 2)):
        observe()
        traffic()
        drain(auditor.step)
    kinds = Violation.objects.values_list("kind", flat=True)
    return list(kinds), list(LossReport.objects.values_list("lost", flat=True))


def audited_holder(alias: str) -> LockRequest:
    request = make_request("a", ttl_ms=600_000)
    expect_granted(lock_store(alias).acquire(request, waiter_ttl_ms=0))
    assert audited_violations(alias) == ("HOLDS", [])
    return request


def damage_holder(alias: str, request: LockRequest, how: str) -> None:
    """Change the holder's owner, or duplicate or delete the holder, directly in the store."""
    owner = json.dumps(request.owner).encode()
    if alias == "redis":
        call, key = registry.redis_store(alias).call, keys_of(request.resource)[0]
        data = call("HGET", key, request.id)
        commands = {
            "change": ("HSET", key, request.id, data.replace(owner, b'"other"')),
            "duplicate": ("HSET", key, "copy", data),
            "delete": ("DEL", key),
        }
        call(*commands[how])
    elif alias == ZOOKEEPER:
        client, parent = client_of(), f"{registry.zookeeper_store(alias).root}/concord/lock/a"
        path = f"{parent}/{client.get_children(parent)[0]}"
        data = client.get(path)[0]
        if how == "change":
            client.set(path, data.replace(owner, b'"other"'))
        elif how == "duplicate":
            client.create(path[:-10], data, sequence=True)
        else:
            client.delete(path)
    else:
        run, table, columns = (
            (look, "claim", "kind, name, bell")
            if alias == SQLITE
            else (run_sql, "concord_lock_claim", "lock_id, channel")
        )
        columns += ", position, mode, capacity, state, token, since_us, until_us, place, owner"
        columns += ", context, metadata"
        statements = {
            "change": f"UPDATE {table} SET owner = 'other'",
            "duplicate": f"INSERT INTO {table} (call, {columns}) SELECT 1, {columns} FROM {table}",
            "delete": f"DELETE FROM {table}",
        }
        run(statements[how])


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("how", ["change", "duplicate"])
def test_damaged_holder_of_a_busy_lock_is_reported_once(every_alias: str, how: str) -> None:
    request = audited_holder(every_alias)
    damage_holder(every_alias, request, how)

    assert findings(lambda: lock_store(every_alias).renew([request])) == (["changed_aside"], [])


@pytest.mark.cases(ci=1)
def test_deleted_holder_is_a_loss(every_alias: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deleted_nodes, "CHECK_EVERY_S", 0)
    damage_holder(every_alias, audited_holder(every_alias), "delete")
    if every_alias == ZOOKEEPER:
        locks = zookeeper_locks()
        locks.reconcile()
        until(lambda: "node deleted" in [each.fields.get("reason") for each in locks.events()])

    assert findings(lambda: use("other")) == ([], [{"locks": 1}])
    assert Verdict.objects.get().state == "UNPROVEN"
    assert record("a").gap or not record("a").holding


def test_token_that_fell_in_sqlite_is_a_loss(sqlite: str) -> None:
    use("a")
    look("UPDATE clock SET token = 1")
    assert findings() == ([], [{"locks": 1}])


@pytest.mark.parametrize(
    ("sql", "uses", "losses"),
    [
        ("UPDATE concord_lock SET token = 1", 0, 1),
        ("TRUNCATE concord_lock, concord_lock_floor", 0, 1),
        ("UPDATE concord_lock SET version = 2", 1, 1),
        ("DELETE FROM concord_lock_answer; SELECT concord_lock_tidy(0, 'database test')", 0, 0),
    ],
)
def test_lock_row_that_went_back_is_a_loss(database: str, sql: str, uses: int, losses: int) -> None:
    use("a", 3)
    audited_violations(database)
    for statement in sql.split(";"):
        run_sql(statement)
    use("a", uses)

    assert findings() == ([], [{"locks": 1}] * losses)
    assert LockGrant.objects.count() == 3 + uses


@pytest.mark.cases(ci=1)
def test_healthy_locks_match_their_store(every_alias: str) -> None:
    store, done = lock_store(every_alias), threading.Event()
    requests = [make_request(name, ttl_ms=600_000) for name in ("revoked", "forced", "renewed")]
    for request in (*requests, make_request("expired", ttl_ms=1)):
        store.acquire(request, waiter_ttl_ms=0)
    store.request_revoke(requests[0].resource, grace_ms=60_000, actor="ada", reason="slow")
    lock.force_release("forced", actor="ada", reason="stuck")
    at_once(*[lambda: barrier("b", parties=2).wait(30)] * 2)

    def work() -> None:
        while not done.wait(0.02):
            with semaphore("s", permits=2, wait=30), lock("a", wait=30):
                pass_time(0.05)

    def compare() -> None:
        auditor, observer = an_auditor(), an_observer()
        try:
            for _ in range(8):
                store.renew(requests[1:])
                an_importer().step()
                observer.step()
                auditor.step()
        finally:
            done.set()

    at_once(work, work, work, compare)
    assert findings() == ([], [])
