"""Routine grants, lock records and message records are packed, and stay visible."""

import threading
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db import connection, transaction
from django.db.models import Q
from django.urls import reverse
from django.utils import timezone

from coordination import lock, queue
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.guarantee_checks.violations import ViolationRow, save_violations
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.storage import record_moves
from coordination.connections.django_db import database
from coordination.kernel.events import StoreEvent
from coordination.locks.observe import stale_writes
from coordination.locks.observe.record_lookups import has_name
from coordination.locks.observe.records import LockWatch
from coordination.locks.observe.writer import LockProjection
from coordination.models import Event, LockGrant, LockRecord, MessageRecord
from coordination.queues.observe.writer import QueueProjection
from dashboard.format import links
from dashboard.package import reverse_page
from dashboard.search.objects import find_objects
from tests.support.dashboard.users import make_user, signed_in
from tests.support.locks.observers import audit
from tests.support.observing.observer_steps import observer_of, run_sql
from tests.support.observing.packing import contents, pack_and_prune, rows_in
from tests.support.queues.consumption import one
from tests.support.threads import disconnected
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

MODELS = (LockGrant, LockRecord, MessageRecord)
TABLES = ("lock_grant", "lock_record", "message_record")
COUNT = record_moves.BATCH_RECORDS_MIN


def observe():
    drain(observer_of(LockProjection(), QueueProjection()).step)


def use(name):
    with lock(name):
        pass


@pytest.fixture
def routine(settings):
    """Use some locks once, process some messages, and return their records."""
    store = {"BACKEND": "database", "USING": "default"}
    settings.COORDINATION = {"NODE": "test", "STORES": {"database": store}, "DEFAULT": "database"}
    for number in range(COUNT):
        use(f"order:{number}")
        queue("packed").publish(number)
        one(queue("packed")).ack()
    observe()
    audit()
    run_sql("UPDATE concord_lock_record SET changed_at = changed_at - interval '1 hour'")
    return contents(*MODELS)


@pytest.fixture
def packed(routine):
    pack_and_prune()
    assert rows_in(*TABLES) == [0, 0, 0]
    return routine


def add_grants(minutes_ago, *, ended="released"):
    times = {age: timezone.now() - timedelta(minutes=age) for age in minutes_ago}
    LockGrant.objects.bulk_create(
        LockGrant(
            key=f"database lock order:{age % 2}",
            token=age,
            granted_at=at,
            until=at,
            ended_at=at,
            ended=ended,
        )
        for age, at in times.items()
    )


def save_late_event(message):
    batch = QueueProjection().batch({})
    data = {"ids": [message]}
    batch.apply([StoreEvent("message.refused", "queue", "database packed 1", 1, 1, "", data=data)])
    database.run("default", *batch.statements())


def test_models_and_rebuild_see_packed_records(packed):
    assert contents(*MODELS) == packed
    rebuild(EventLog("default"), [LockProjection(), QueueProjection()])

    assert [model.objects.count() for model in MODELS] == [COUNT] * 3
    assert rows_in("packed_record", "name_record") == [0, 0]


def test_pages_search_and_admin_find_packed_records(packed):
    client = signed_in(make_user("root", is_staff=True, is_superuser=True))
    message = MessageRecord.objects.last().message
    for url, text in (
        (reverse_page("locks"), "order:3"),
        (links.lock_url("database", "lock", "order:3"), "order:3"),
        (links.queue_url("database", "packed"), message),
        (links.message_url("database", message), message),
    ):
        response = client.get(url)
        assert (response.status_code, text in response.text) == (200, True), url
    for name in ("order:3", message):
        assert [result.name for result in find_objects(name, 5).results] == [name]
    for model in MODELS:
        page = f"admin:coordination_{model._meta.model_name}"
        listed = client.get(reverse(f"{page}_changelist")).context["cl"].result_list
        assert len(listed) == COUNT
        assert client.get(reverse(f"{page}_change", args=[listed[0].pk])).status_code == 200


def test_packed_lock_is_found_by_name_without_its_store_in_the_settings(packed, settings):
    settings.COORDINATION = {
        "NODE": "test",
        "STORES": {"other": {"BACKEND": "database"}},
        "DEFAULT": "other",
    }
    for store in ("data", "database-2"):
        LockWatch.objects.create(key=f"{store} lock a", version=1, state={})

    assert LockRecord.objects.get(has_name(["order:3"], "default")).key == "database lock order:3"


def test_queries_give_the_same_results_from_overlapping_batches():
    for first in (1, 2, 40, 90):
        add_grants(range(first, first + 3 * COUNT, 3))
        database.run("default", record_moves.pack(LockGrant.packing, before=None, within_s=1e6))
    add_grants([3, 60], ended="expired")
    middle = LockGrant.objects.get(token=43)
    filters = [
        Q(), Q(key=middle.key), ~Q(key=middle.key), Q(key__in=[]), Q(pk=middle.pk), Q(pk=2**70),
        Q(granted_at__lte=middle.granted_at), Q(granted_at__gt=middle.granted_at) | Q(token=90),
        Q(ended="expired"), Q(ended_at=None), Q(token__in=[2, 93]), Q(ended__gt="f") | Q(pk=0),
        Q(pk__in=LockGrant.objects.order_by("-granted_at").values("pk")[:5]),
    ]  # fmt: skip

    def results():
        ordered = LockGrant.objects.order_by("-granted_at").values_list("token")
        return [
            list(grants.filter(condition)[start:end])
            for condition in filters
            for grants in (ordered, ordered.reverse())
            for start, end in ((0, 3), (10, 30))
        ]

    assert rows_in("packed_record") == [4]
    from_batches = results()
    LockGrant.objects.update(owner="")

    assert rows_in("packed_record", "name_record") == [0, 0]
    assert results() == from_batches


def test_models_save_and_delete_packed_records(packed):
    first, second, third = LockGrant.objects.only("key")[:3]
    first.owner += "!"
    first.save()
    second.delete()
    LockGrant.objects.filter(key=third.key).delete()

    assert LockGrant.objects.get(key=first.key).owner.endswith("!")
    assert LockGrant.objects.count() == len(LockGrant.objects.all()) == COUNT - 2


def test_packed_lock_continues_its_history_after_the_store_forgot_it(packed):
    run_sql("DELETE FROM concord_lock WHERE name = 'order:3'")
    use("order:3")
    observe()

    record = LockRecord.objects.get(name="order:3")
    assert (record.version, record.gap, len(record.former)) == (4, False, 2)


def test_violation_marks_a_packed_lock(packed):
    key = "database lock order:3"
    violation = ViolationRow(subject=key, ordinal=1, kind="overlap", sentence="twice", evidence={})
    database.run("default", *save_violations("mutual_exclusion", [violation]))
    audit()

    assert LockRecord.objects.get(key=key).disputed == "twice"


def test_bare_stale_token_is_matched_to_its_packed_grant(packed, monkeypatch):
    monkeypatch.setattr(stale_writes, "DEADLINE_MS", 10_000)
    grant = LockGrant.objects.first()
    write = stale_writes.StaleWrite(
        what="shop.Order 1", token=grant.token, newer=None, key="", owner=""
    )
    stale_writes._write("default", write)

    assert run_sql("SELECT key FROM concord_lock_refusal") == [(grant.key,)]


@pytest.mark.parametrize("is_killed", [False, True])
def test_event_during_packing_reaches_the_only_record_of_its_message(routine, is_killed):
    message = MessageRecord.objects.first().message
    observer = threading.Thread(target=disconnected, args=[lambda: save_late_event(message)])
    with transaction.atomic():
        database.run("default", record_moves.pack(MessageRecord.packing, before=None, within_s=600))
        observer.start()
        until(
            lambda: run_sql(
                "SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))"
            )
        )
        if is_killed:
            connection.close()
    observer.join()

    kinds = [step["kind"] for step in MessageRecord.objects.get(message=message).life]
    assert kinds == ["published", "taken", "acked", "refused"]
    assert MessageRecord.objects.count() == COUNT
    assert rows_in("packed_record") == [0 if is_killed else 1]


def test_nothing_is_left_after_the_retention(packed, settings):
    settings.COORDINATION = settings.COORDINATION | {"HISTORY": 1}

    def is_empty():
        pack_and_prune()
        return not any(rows_in(*TABLES, "lock_watch", "packed_record", "name_record"))

    until(is_empty)
    assert not Event.objects.filter(object="lock").exists()


def test_limits_on_the_number_of_records_include_packed_ones(packed, monkeypatch):
    use("order:0")
    queue("packed").publish("newest")
    observe()
    for first in (2, 100):
        add_grants(range(first, first + 2 * COUNT, 2))
        pack_and_prune()
    monkeypatch.setattr("coordination.locks.observe.pruner.GRANTS_RETAINED", COUNT + 2)
    monkeypatch.setattr("coordination.queues.observe.writer.MESSAGE_RECORDS_MAX", 1)
    pack_and_prune()

    assert LockGrant.objects.filter(key="database lock order:0").count() == COUNT + 2
    assert MessageRecord.objects.get().state == "waiting"


def test_dump_has_packed_records_and_loads_beside_them(packed, tmp_path):
    dump = str(tmp_path / "records.json")
    labels = ("LockGrant", "RecordBatchTable", "BatchNameTable")
    call_command("dumpdata", *(f"coordination.{label}" for label in labels), output=dump)
    call_command("loaddata", dump, verbosity=0)

    assert [LockGrant.objects.count()] == rows_in("lock_grant") == [COUNT]
