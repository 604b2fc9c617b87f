"""Each object's page says who acted on it and why, and the audit log finds it by its id."""

import re
import secrets
from datetime import timedelta
from html import unescape

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection, transaction
from django.utils import timezone

from coordination import counter, lock, queue
from coordination.base.admin import windows
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.records import Violation
from coordination.celery_outbox.operator import interventions as celery_interventions
from coordination.django_tasks import periodic
from coordination.django_tasks.schedule import declarations
from coordination.django_tasks.schedule.operations import pause_schedule
from coordination.django_tasks.tables import TaskRow
from coordination.health.api import read_health
from coordination.health.causes import Cause
from coordination.queues import operations as queue_operations
from coordination.queues import selection
from coordination.queues.actions import posted_selection
from coordination.queues.app_modules import TASK_MODULES
from coordination.queues.bulk.tables import BulkAction
from coordination.security.audit import verification
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, record_refusal
from coordination.transactions.operations import retry_now
from dashboard.format.links import message_url, queue_url
from tests.support.audit_log import WHO, outcomes, pausing
from tests.support.celery_rows import store_messages
from tests.support.dashboard import counters, locks
from tests.support.dashboard.aging import NAME, create_site
from tests.support.dashboard.interventions import interventions
from tests.support.dashboard.task_results import scheduled, store_tasks
from tests.support.dashboard.trails import history_pages, trail_of
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.follow_up_tasks import sweep
from tests.support.observing.observer_steps import observe_once

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]
REASON = "the campaign was <stopped>"


@pytest.fixture
def root():
    return signed_in(User.objects.create_superuser("otto"))


@pytest.fixture
def viewer():
    return signed_in(make_user("vera", "view_dashboard", is_staff=True))


def confirmed(dialog):
    hidden = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', dialog.text)
    return {key: unescape(value) for key, value in hidden} | {"reason": REASON}


def found(client, text):
    """Return the actions that a search finds, which are the same in the dashboard and the admin."""
    rows = client.get("/interventions/", {"q": f'"{text}"'}).context["rows"]
    in_admin = client.get("/admin/coordination/auditentry/", {"q": text}).context["cl"].result_list
    assert [item.row.id for item in rows] == [entry.number for entry in in_admin]
    return [item.row.action for item in rows]


@pytest.mark.usefixtures("celery_outbox")
def test_a_celery_task_beyond_the_first_thousand_says_who_discarded_it(root, viewer, monkeypatch):
    *_others, done, last = sorted(store_messages("held", 1_003), key=lambda row: row.pk)
    (untouched,) = store_messages("held", task="shop.other")
    form = confirmed(root.post("/celery-tasks/confirm-discard", {"matching": "task:shop.send"}))
    type(done).objects.filter(pk=done.pk).update(state="succeeded")

    root.post("/celery-tasks/discard", form)

    (item,) = trail_of(viewer.get(f"/celery-tasks/{last.task_id}/").text)
    assert item.startswith("Discard Celery task Done bulk action")
    assert item.endswith(f"otto: {REASON}")
    assert "Not changed" in trail_of(viewer.get(f"/celery-tasks/{done.task_id}/").text)[0]
    assert trail_of(viewer.get(f"/celery-tasks/{untouched.task_id}/").text) == []
    (entry,) = outcomes()
    assert entry.before["filter"] == "task:shop.send"
    assert entry.before["tasks"] == {"shop.send": 1_003}
    assert "filter=task:shop.send" in trail_of(root.get(f"/celery-tasks/{last.task_id}/").text)[0]
    assert "otto" in root.get(f"/admin/coordination/celerymessage/{last.pk}/history/").text
    assert found(root, "shop.send") == ["discard_celery_task"]
    assert verification.verify().problems == ()

    # The id is found at any age, although other searches cover only the newest entries.
    monkeypatch.setattr(windows, "WINDOW_ROWS", 1)
    for _ in range(3):
        with pausing():
            pass
    assert found(root, last.task_id) == ["discard_celery_task"]
    assert found(root, untouched.task_id) == []


@pytest.mark.usefixtures("celery_outbox")
def test_the_command_records_every_task_however_many_there_are(viewer, monkeypatch):
    monkeypatch.setattr(celery_interventions, "TASKS_MAX", 2, raising=False)
    rows = store_messages("held", 5)

    call_command(
        "concord",
        "celery-tasks",
        "--discard",
        "--queue=mail",
        "--state=held",
        "--no-input",
        f"--reason={REASON}",
    )

    for row in rows:
        (item,) = trail_of(viewer.get(f"/celery-tasks/{row.task_id}/").text)
        assert "Done" in item
        assert REASON in item
    assert [entry.before["part"] for entry in outcomes()] == ["1 of 3", "2 of 3", "3 of 3"]


def test_a_bulk_cancellation_in_the_admin_has_its_filter_and_task_names(root, database, name):
    other, *shown = scheduled(name, "other", "spring-sale", "spring-sale")
    url = "/admin/coordination/taskrow/?q=spring-sale&o=1"
    everything = {"action": "cancel", "index": 0, "select_across": 1, "_selected_action": shown[0]}

    root.post(url, confirmed(root.post(url, everything)))

    (entry,) = outcomes()
    assert entry.before["filter"] == "q=spring-sale"
    assert entry.before["tasks"] == {"tests.support.django_tasks.task_bodies.echo": 2}
    assert REASON in trail_of(root.get(f"/task-results/{shown[1]}/").text)[0]
    assert trail_of(root.get(f"/task-results/{other}/").text) == []
    assert found(root, shown[1]) == ["cancel_task"]


@pytest.mark.parametrize("count", [1, 2])
def test_a_stop_without_effect_is_on_the_tasks_page(root, viewer, database, count):
    ids = store_tasks("running", count)
    form = confirmed(root.post("/task-results/confirm-stop", {"ids": " ".join(ids)}))
    TaskRow.objects.filter(pk=ids[0]).update(status="SUCCESSFUL")

    root.post("/task-results/stop", form)

    (item,) = trail_of(viewer.get(f"/task-results/{ids[0]}/").text)
    assert re.match("Stop task (Not changed|Nothing to do)", item)
    assert item.endswith(f"otto: {REASON}")


def test_the_objects_of_an_action_without_a_result_show_it(viewer, database):
    ids = store_tasks("running", 2)
    with intervention(Action.STOP_TASK, object="task", name="2 tasks", ids=ids, **WHO):
        (item,) = trail_of(viewer.get(f"/task-results/{ids[1]}/").text)
    assert "No result recorded" in item


@pytest.mark.parametrize("caller", ["operator", "program"])
def test_a_purged_message_leads_to_the_purge(root, postgresql_queues, caller):
    mail = queue(f"mail:{secrets.token_hex(4)}", using="database")
    *_others, last = mail.publish_many(range(250))
    if caller == "program":
        mail.purge(**WHO)
    else:
        request = queue_operations.BulkRequest(
            op=secrets.token_hex(8),
            verb=BulkAction.PURGE,
            place=queue_operations.QueueRef(store="database", name=mail.name),
            at_most=250,
        )
        queue_operations.start_bulk(request, within_s=60, **WHO)
    later = mail.publish("later")
    observe_once()

    (item,) = trail_of(root.get(message_url("database", last)).text)
    assert item.startswith("Purge messages Done bulk action")
    assert "alice: the holder is stuck" in item
    assert trail_of(root.get(message_url("database", later)).text) == []
    assert found(root, last) == ["purge_queue"]


def test_a_redrive_is_on_the_pages_of_its_messages_and_their_queue(root, postgresql_queues):
    mail = queue(f"mail:{secrets.token_hex(4)}", using="database")
    message = mail.publish("invoice")
    mail.reserve()[0].reject()
    place = queue_operations.QueueRef(store="database", name=mail.name)
    chosen = posted_selection(place, {"scope": "dead_letters"})
    chosen = selection.preview(chosen, BulkAction.REDRIVE).selection

    selection.apply(chosen, BulkAction.REDRIVE, op=secrets.token_hex(8), at_most=1, **WHO)

    observe_once()
    (item,) = trail_of(root.get(message_url("database", message)).text)
    assert re.match("Redrive .* Done bulk action", item)
    assert trail_of(root.get(queue_url("database", mail.name)).text)[0].startswith("Redrive")


def test_a_task_whose_message_was_moved_is_not_said_to_need_a_retry(viewer, database, name):
    (id_,) = scheduled(name, "reminder")
    database.queue(name).move(f"parking:{name}", **WHO)
    TaskRow.objects.update(enqueued_at=timezone.now() - timedelta(hours=1))

    sweep(database)

    page = viewer.get(f"/task-results/{id_}/").text
    assert "or if its message returns to the queue" in page
    assert "it was purged or moved" in page


def test_an_acknowledged_violation_is_on_its_transactions_page(viewer, database, name):
    (gid,) = create_site(database, name)["transaction"]
    violation = Violation.objects.create(
        verdict="atomicity", gid=gid, kind="heuristic", branch_seq=9
    )

    acknowledge([violation.pk], **WHO)

    (item,) = trail_of(viewer.get(f"/transactions/{gid}/").text)
    assert item.startswith("Acknowledge violations")
    assert item.endswith("alice: the holder is stuck")


def test_a_locks_page_says_who_forced_it_and_hides_refusals_from_a_viewer(root, viewer):
    locks.save(
        locks.record("order:1", store="database"),
        locks.record("order:1", store="database", kind="semaphore"),
        locks.record("order:1", store="redis"),
    )
    lock.force_release("order:1", using="database", **WHO)
    record_refusal(
        Action.FORCE_RELEASE_LOCK,
        object="lock",
        name="order:1",
        actor="mallory",
        reason="",
        cause="No permission.",
        before={"store": "database", "kind": "lock"},
    )

    (item,) = trail_of(viewer.get("/locks/database/lock/order:1").text)
    assert item.startswith("Force release")
    assert item.endswith("alice: the holder is stuck")
    refusal, forced = trail_of(root.get("/locks/database/lock/order:1").text)
    assert "No permission." in refusal
    assert "Python API" in forced
    assert trail_of(root.get("/locks/database/semaphore/order:1").text) == []
    assert trail_of(root.get("/locks/redis/lock/order:1").text) == []
    history = "/admin/coordination/lockrecord/database lock order_3A1/history/"
    assert "the holder is stuck" in viewer.get(history).text
    assert "mallory" not in viewer.get(history).text
    assert "mallory" in root.get(history).text


def test_every_other_kind_of_object_has_its_interventions(viewer, database, name):
    site = create_site(database, name)
    (gid,) = site["transaction"]
    counter(NAME, using="database").adjust(1, **WHO)
    queue_operations.pause(
        queue_operations.QueueRef(store="database", name=site["queue"][1]),
        publishing=True,
        consuming=False,
        **WHO,
    )
    retry_now([gid, "0" * 32], **WHO)
    with intervention(
        Action.FLUSH_CACHE, object="cache", name="rates, other", ids=["rates", "other"], **WHO
    ):
        pass

    for url, label in {
        f"/counters/database/{NAME}": "Adjust counter",
        queue_url(*site["queue"]): "Pause queue",
        f"/transactions/{gid}/": "Retry transaction",
        "/caches/rates/": "Flush cache",
    }.items():
        (item,) = trail_of(viewer.get(url, follow=True).text)
        assert item.startswith(label)
        assert item.endswith("alice: the holder is stuck")


def test_the_schedule_says_who_paused_it(viewer, database, name, monkeypatch):
    TASK_MODULES.load()
    monkeypatch.setattr(declarations, "_declared", {})
    task = periodic(every=3600)(task_bodies.add.using(queue_name=name))

    pause_schedule(task.module_path, **WHO)

    (item,) = trail_of(viewer.get("/schedule/").text)
    assert item.startswith(f"Pause schedule {task.module_path} Done")
    assert item.endswith("alice: the holder is stuck")


@pytest.mark.usefixtures("celery_outbox")
def test_the_advice_for_a_failing_celery_task_points_at_its_page():
    store_messages("failed", 95, ago_s=20, error="KeyError")
    problems = {problem.cause: problem for problem in read_health(fresh=True).problems}
    assert "on the page of a failed task" in str(problems[Cause.CELERY_TASK_FAILING].fix)


def test_the_interventions_can_be_paged_to_the_first(root):
    counters.record("stock", 1, store="redis")
    fields = {"object": "counter", "action": "adjust_counter", "name": "stock"}
    interventions(12, **fields)
    interventions(13, first=13, at="2026-03-02T00:00Z", **fields)

    pages = list(history_pages(root, "/counters/redis/stock", "interventions"))
    in_admin = history_pages(
        root, "/admin/coordination/counterrecord/redis stock/history/", "interventions"
    )

    assert len(pages) == 3
    for each in pages, in_admin:
        tickets = [found for page in each for found in re.findall(r"ticket (\d+)", page.text)]
        assert tickets == [str(number) for number in range(25, 0, -1)]


def test_a_page_reads_only_the_entries_that_it_shows(viewer):
    counters.record("stock", 1, store="redis")
    interventions(200, object="counter", action="adjust_counter", name="stock")
    interventions(1_800, first=201, object="counter", before={"ids": [["other"]]})
    read = """SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
        WHERE relname LIKE 'concord_audit%'"""
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("ANALYZE concord_audit_entry; SET LOCAL enable_seqscan = off")
        (before,) = cursor.execute(read).fetchone()
        assert len(trail_of(viewer.get("/counters/redis/stock").text)) == 10
        (after,) = cursor.execute(read).fetchone()
    assert after - before < 100
