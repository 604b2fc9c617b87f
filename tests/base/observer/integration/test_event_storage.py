"""History is stored in batches, which the `Event` model shows and the pruners keep small."""

from datetime import timedelta
from importlib import import_module
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from django.core.management import call_command
from django.db import connection
from django.utils import timezone
from hypothesis import given
from hypothesis import settings as hypothesis_settings
from pytest_django import Settings

from coordination import counter, lock
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.records import Violation
from coordination.base.observer.storage.reading import read_events
from coordination.base.observer.storage.writing import insert_events
from coordination.base.observer.tables import Event
from coordination.connections.django_db import database
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from coordination.locks.observe.pruner import LockPruner
from coordination.locks.observe.replay import replay_lock_history
from coordination.locks.observe.writer import LockProjection
from tests.support.connections.own_redis import OwnRedis
from tests.support.locks.observers import audit, kinds, observe, own, record, records, use
from tests.support.locks.store_requests import held
from tests.support.observing.event_lists import event_lists
from tests.support.observing.observer_steps import observer_of, run_sql

__all__ = ["own"]

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def on_postgresql(settings: Settings) -> None:
    store = {"BACKEND": "database", "USING": "default"}
    settings.COORDINATION = {"NODE": "test", "STORES": {"database": store}, "DEFAULT": "database"}


def all_events() -> list[dict[str, Any]]:
    return list(Event.objects.order_by("seq", "id").values())


def stored() -> tuple[int, int]:
    """Return the number of event rows and of batches."""
    return run_sql(
        "SELECT count(*), (SELECT count(*) FROM concord_event_batch) FROM concord_event_row"
    )[0]


def age_batches() -> None:
    """Make all batches and lock records eight days old."""
    run_sql("UPDATE concord_event_batch SET newest_us = newest_us - 8 * 86400000000")
    run_sql("UPDATE concord_lock_record SET changed_at = changed_at - interval '8 days'")


@hypothesis_settings(max_examples=25, deadline=None)
@given(event_lists())
def test_sql_and_python_decode_a_batch_alike(events: list[StoreEvent]) -> None:
    run_sql("DELETE FROM concord_event_batch")
    database.run("default", *insert_events(events))
    from_view = [StoreEvent(at_us=to_us(row.pop("at")), **row) for row in all_events()]

    assert from_view == read_events("default", 0, 10**6) == events


def test_imported_events_take_no_rows_and_few_bytes(own: OwnRedis) -> None:
    for number in range(500):
        use(f"order:{number % 50}")
    observe()
    ((size,),) = run_sql(
        "SELECT pg_column_size(body) + pg_column_size(offsets) + pg_column_size(ages)"
        " FROM concord_event_batch"
    )

    assert stored() == (0, 1)
    assert Event.objects.count() == 1_000
    assert size / 500 < 150


def test_rows_of_a_postgresql_store_move_into_a_batch(on_postgresql: None) -> None:
    use("a", 3)
    lock("a").acquire()
    lock.force_release("a", actor="me", reason="the holder has hung")
    written = all_events()
    observe()

    assert stored() == (1, 1)  # The operator's event stays a row.
    assert all_events() == [row | {"seq": seq} for seq, row in enumerate(written, 1)]


def test_a_lock_continues_its_versions_after_its_row_was_deleted(on_postgresql: None) -> None:
    use("a", 2)
    observe()
    run_sql("DELETE FROM concord_lock")
    use("a")

    assert [row["version"] for row in all_events()] == [1, 2, 3, 4, 5, 6]


def test_small_batches_are_merged(own: OwnRedis) -> None:
    for _ in range(2):
        for _ in range(5):
            use("a")
            observe()
        before = all_events()
        drain(LockPruner("default").step)

        assert stored() == (0, 1)
        assert all_events() == before


def test_events_in_a_batch_can_be_changed_and_deleted(own: OwnRedis) -> None:
    use("a", 3)
    observe()

    assert Event.objects.filter(version=3).update(node="other") == 1
    assert Event.objects.filter(version__in=[1, 5]).delete()[0] == 2
    expected = [(2, "test"), (3, "other"), (4, "test"), (6, "test")]
    assert [(row["version"], row["node"]) for row in all_events()] == expected
    assert [(e.version, e.node) for e in read_events("default", 0, 6)] == expected

    Event.objects.filter(at__lt=timezone.now() + timedelta(days=1)).delete()
    assert stored() == (0, 0)


def test_one_delete_removes_events_from_several_batches(own: OwnRedis) -> None:
    for _ in range(3):
        use("a", 2)
        observe()

    assert Event.objects.filter(version__range=(3, 10)).delete()[0] == 8
    assert [row["version"] for row in all_events()] == [1, 2, 11, 12]
    assert stored() == (0, 2)


def test_dump_flush_and_load_keep_each_event_once(on_postgresql: None, tmp_path: Path) -> None:
    use("a", 2)
    observe()
    use("a")
    before, dump = [(row["id"], row["data"]) for row in all_events()], tmp_path / "events.json"
    models = [f"coordination.{name}" for name in ("Event", "EventRowTable", "EventBatchTable")]
    call_command("dumpdata", *models, all=True, output=dump)
    call_command("flush", interactive=False)
    assert stored() == (0, 0)
    call_command("loaddata", dump, stdout=StringIO())
    use("b")

    assert [(row["id"], row["data"]) for row in all_events()][:6] == before
    assert len({row["id"] for row in all_events()}) == 8


def test_a_violation_inside_a_batch_is_found_by_auditor_and_verify(own: OwnRedis) -> None:
    use("a", 60)
    held(lock("a", owner="first", renew=False).acquire())
    own.client().delete(*own.client().keys("*:held:lock:a"))
    use("a", 60, owner="second")
    observe()

    assert stored() == (0, 1)
    assert audit().state == "VIOLATED"
    found = [each["sentence"] for each in replay_lock_history("default").findings]
    assert found[0] == Violation.objects.earliest("branch_seq").sentence


def test_pruned_batches_leave_a_history_that_rebuilds(own: OwnRedis) -> None:
    keeper = held(lock("kept", owner="keeper", renew=False).acquire())
    for _ in range(2):
        use("gone")
        keeper.renew()
        observe()
        age_batches()
        run_sql("UPDATE concord_event_row SET at = at - interval '8 days'")
        use("new")
        observe()
        drain(LockPruner("default").step)  # Merges old and new events, and prunes nothing.
        audit()
        drain(LockPruner("default").step)

    assert (kinds("gone"), kinds("kept")) == ([], ["resynced"])
    assert kinds("new") == ["resynced", "granted", "released"]
    result = replay_lock_history("default")
    assert (result.findings, result.unproven) == ([], False)
    rebuild(EventLog("default"), [LockProjection()])
    assert [row["name"] for row in records()] == ["kept", "new"]
    assert (record("kept").owner, record("kept").version) == ("keeper", 3)


@pytest.mark.usefixtures("private_database")
def test_history_of_one_row_per_event_migrates_unchanged(own: OwnRedis) -> None:
    use("a", 5)
    held(lock("b", renew=False).acquire())
    observe()
    before = all_events(), records(), replay_lock_history("default")
    migration = import_module("coordination.migrations.0033_event_batches")
    with connection.schema_editor() as editor:
        migration.drop(None, editor)
        assert "concord_event" in connection.introspection.table_names()
        assert all_events() == before[0]
        migration.create(None, editor)
    assert stored() == (11, 0)

    for step in (lambda: 0, LockPruner("default").step):
        drain(step)
        rebuild(EventLog("default"), [LockProjection()])
        assert (all_events(), records(), replay_lock_history("default")) == before
    assert stored() == (0, 1)
    assert (audit().state, audit().checked) == ("HOLDS", 6)


def test_rows_that_an_earlier_release_imported_come_before_new_events(own: OwnRedis) -> None:
    use("a")
    observe()
    for row in all_events():
        Event.objects.create(**row | {"id": None, "seq": None, "version": row["version"] + 2})
    use("a")
    observe()

    assert kinds("a") == ["granted", "released"] * 3


def test_dropped_rows_make_the_verdict_unproven(own: OwnRedis) -> None:
    use("a")
    observe()
    assert audit().state == "HOLDS"
    run_sql("INSERT INTO concord_event_gap (object, events) VALUES ('lock', 7)")
    try:
        assert audit().reason.startswith("events were lost")
    finally:
        run_sql("DELETE FROM concord_event_gap")


def test_recent_counter_events_come_from_rows_and_batches(on_postgresql: None) -> None:
    for _ in range(3):
        counter("a").add()
        counter("b").add()
        drain(observer_of().step)
    counter("a").add()
    rows = run_sql("SELECT version FROM concord_recent_counter_events('{database a}', 2)")

    assert sorted(version for (version,) in rows) == [2, 3, 4]
