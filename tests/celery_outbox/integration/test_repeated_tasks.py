"""After a recovery, an operator can tell which tasks were sent again or started twice."""

import json
import secrets

import pytest
from django.core.management import call_command
from django.db import connection, transaction

from coordination import conf
from coordination.base.admin import windows
from coordination.celery_outbox import reencryption, row_changes, secret_removal
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.operator import listing
from coordination.celery_outbox.operator.arguments import masked_line
from coordination.celery_outbox.operator.failures import error_line_of
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.sweeper import surroundings
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.health.api import read_health
from coordination.health.causes import Cause
from coordination.health.records import Incident
from coordination.health.tracker import IncidentTracker
from coordination.runtime import clock
from tests.support.celery_outbox.stopped_clocks import (
    DAY_US,
    SECOND_US,
    named,
    row,
    rows,
)
from tests.support.celery_rows import store_messages
from tests.support.dashboard.task_results import task_operator
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES
from tests.support.security.key_rotation import KEYS

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

SECRET = "plum" + secrets.token_hex(6)
ADMIN = "/admin/coordination/celerymessage/"


@pytest.fixture
def ship(shop):
    @shop.task(name="shop.ship", bind=True)
    def ship(self, order, password=None, *, retries=False):
        if retries and not self.request.retries:
            raise self.retry(exc=ValueError(f"refused: {password}"), countdown=0)

    return ship


def send(worker, signature, task_id="task"):
    with transaction.atomic():
        signature.apply_async(task_id=task_id)
    worker.flush()


def lose_and_resend(outbox):
    rows().filter(state="sent").update(created_us=outbox.clocks.now_us)
    outbox.lose_data()
    outbox.sweep_twice()


def start_twice(_outbox):
    rows().filter(state="sent").update(starts=1)


def send_twice(_outbox):
    rows().filter(state="sent").update(sends=2)


def run(worker, task_id="task"):
    worker.receive()
    worker.settle()
    worker.jobs[task_id].finish()
    worker.settle()


def has_secret():
    values = (value for stored in rows().values_list() for value in stored)
    return any(SECRET in repr(bytes(v) if isinstance(v, memoryview) else v) for v in values)


def listed(client, query):
    return [item.row.task_id for item in client.get("/celery-tasks/", {"q": query}).context["rows"]]


def in_admin(client, **query):
    return [each.task_id for each in client.get(ADMIN, query).context["cl"].result_list]


@pytest.mark.parametrize("repeat", [lose_and_resend, start_twice, send_twice])
@pytest.mark.parametrize("password", [None, SECRET], ids=["none", "secret"])
def test_repeated_task_keeps_its_arguments_but_no_secret(worker, outbox, ship, repeat, password):
    send(worker, ship.s(4711, password))
    repeat(outbox)
    assert has_secret() == bool(password)

    run(worker)

    assert (row("task").state, has_secret()) == ("succeeded", False)
    assert masked_line(row("task")) == '4711, "[redacted]"'
    assert (row_changes.send_again(rows()), row("task").state) == (0, "succeeded")
    assert rows().filter(listing.is_repeated()).count() == 1


@pytest.mark.parametrize("state", ["failed", "lost", "held"])
def test_task_that_an_operator_sent_again_is_listed_as_resent(worker, outbox, ship, state):
    send(worker, ship.s(4711))
    outbox.purge()
    rows().update(state=state)
    assert row_changes.send_again(rows()) == 1
    resent = rows().get(state="saved")
    client = signed_in(task_operator())
    assert listed(client, "is:resent state:waiting") == ["task"]

    outbox.sweep()
    run(worker)

    assert rows().get(pk=resent.pk).state == "succeeded"
    assert listed(client, "is:resent state:succeeded") == ["task"]


def test_large_message_is_searched_by_its_worker(worker, outbox, ship):
    send(worker, ship.s("x" * secret_removal.SMALL_BYTES, SECRET))
    lose_and_resend(outbox)
    assert row("task").retained == ""

    run(worker)

    assert (row("task").retained, has_secret()) == ("masked", False)


def test_ordinary_task_keeps_nothing_and_ends_in_the_batch(outbox):
    outbox.send("ordinary", "repeated")
    rows().update(state="running", starts=1)
    rows("repeated").update(starts=2)
    endings = [
        RunEnding(
            id=each.pk,
            owner=each.task_id,
            using="default",
            event=MessageEvent.END_RUN,
            state=CeleryState.SUCCEEDED,
        )
        for each in rows()
    ]

    assert ClaimedMessages("default").end_and_claim(endings, []) == ({"ordinary"}, {})
    assert named(payload=None, failure=None, retained="") == ["ordinary"]


def test_repeated_run_that_retries_keeps_its_error_and_its_masked_arguments(worker, outbox, ship):
    send(worker, ship.s(4711, SECRET, retries=True))
    start_twice(outbox)

    run(worker)
    run(worker)

    retried = rows().get(state="retried")
    assert masked_line(retried).startswith('4711, "[redacted]"')
    assert (error_line_of(retried), has_secret()) == ("ValueError: refused: [redacted]", False)
    assert "4711" in signed_in(task_operator()).get("/celery-tasks/task/").text


def test_resent_task_that_ends_without_a_run_keeps_its_arguments(worker, outbox, ship):
    send(worker, ship.s(4711, SECRET))
    lose_and_resend(outbox)

    ClaimedMessages("default").revoke(["task"])

    assert (row("task").state, has_secret()) == ("revoked", False)
    assert masked_line(row("task")) == '4711, "[redacted]"'


def test_encrypted_task_stays_whole_and_its_secret_needs_the_permission(
    worker, outbox, ship, settings
):
    settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": {"KEYS": KEYS}}
    send(worker, ship.s(4711, SECRET))
    start_twice(outbox)
    run(worker)

    assert (row("task").payload is not None, has_secret()) == (True, False)
    viewer = signed_in(make_user("vera", "view_dashboard"))
    page = viewer.get("/celery-tasks/task/").text
    assert ("4711" in page, SECRET in page, "confirm-resend" in page) == (True, False, False)
    assert listed(viewer, SECRET) == []
    scanned = reencryption.locations()[0].scan(None, False)
    assert scanned != type(scanned)()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("password", [None, SECRET], ids=["none", "secret"])
def test_arguments_go_with_the_retention_and_the_row_still_stops_a_copy(
    worker, outbox, ship, password
):
    send(worker, ship.s(4711, password))
    send_twice(outbox)
    run(worker)
    worker.stop()

    outbox.sweep(7 * DAY_US - 1)
    assert masked_line(row("task"))
    outbox.sweep(1)
    assert named(payload=None, failure=None) == ["task"]
    outbox.sweep(23 * DAY_US - 1)
    assert named() == ["task"]
    outbox.sweep(1)
    assert named() == []


def test_without_a_retention_a_repeated_task_is_only_listed(worker, outbox, ship, settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_FAILED_TTL": 0}
    send(worker, ship.s(4711, SECRET))
    send_twice(outbox)
    run(worker)

    assert rows().filter(listing.is_repeated(), payload=None, failure=None).count() == 1


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("password", [None, SECRET], ids=["none", "secret"])
def test_lists_and_command_find_a_repeated_task_behind_newer_ones(
    worker, outbox, ship, monkeypatch, capsys, password
):
    send(worker, ship.s(4711, password))
    start_twice(outbox)
    run(worker)
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    monkeypatch.setattr(listing, "PAGE_ROWS", 1)
    for ahead_s in (60, 61, 62):
        store_messages("succeeded", ago_s=-ahead_s)
    client = signed_in(task_operator())

    assert listed(client, "is:resent") == listed(client, "4711") == ["task"]
    assert listed(client, "is:resent 4711") == listed(client, "state:succeeded 4711") == ["task"]
    assert in_admin(client, resent=1) == in_admin(client, q="4711") == ["task"]
    assert client.get(ADMIN, {"resent": "no"}).status_code == 302
    for url in ("/celery-tasks/task/", f"{ADMIN}{row('task').pk}/change/"):
        page = client.get(url).text
        assert ("4711" in page, "cannot be sent again" in page) == (True, False)

    store_messages("succeeded", 2, using="bank_a", starts=2)
    call_command("concord", "celery-tasks", "--resent", "--json")
    tasks = json.loads(capsys.readouterr().out)["tasks"]
    assert sorted(task["database"] for task in tasks) == ["bank_a", "bank_a", "default"]
    call_command("concord", "celery-tasks", "--resent", "--task=shop.ship")
    _header, line = capsys.readouterr().out.splitlines()
    assert line.split()[2:] == ["succeeded", "shop.ship", "task", "1", "2", "4711,", '"[redacted]"']


@pytest.mark.parametrize("has_statistics", [False, True])
def test_filter_reads_no_ordinary_rows(shop, has_statistics, monkeypatch):
    monkeypatch.setattr(windows, "WINDOW_ROWS", 20)
    monkeypatch.setattr(listing, "PAGE_ROWS", 20)
    read = """
SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables
WHERE relname = 'concord_celery_message'"""
    store_messages("succeeded", 3, ago_s=60, starts=2, retained="message", call=([4711], {}))
    client = signed_in(task_operator())
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("ANALYZE concord_celery_message")
        cursor.execute(
            """
INSERT INTO concord_celery_message (id, node, task_id, task, retries, queue, priority, state,
    created_us, eta_us, expires_us, due_us)
SELECT n, %s, n, 'task', 0, 'celery', 0, 'succeeded', 2e15 + n, 0, 0, 2e15 + n
FROM generate_series(1, 20000) n""",
            [conf.current().node],
        )
        if has_statistics:
            cursor.execute("ANALYZE concord_celery_message")
        cursor.execute(read)
        (before,) = cursor.fetchone()

        assert len(in_admin(client, resent=1)) == len(in_admin(client, resent=1, q="4711")) == 3
        assert sum(map(len, listing.repeated_pages(row_changes.messages("default")))) == 3

        cursor.execute(read)
        assert cursor.fetchone()[0] - before < 1_000
        transaction.set_rollback(True)


def track():
    IncidentTracker("default").record(read_health(fresh=True), clock.time_ms())
    return list(Incident.objects.filter(cause=Cause.DATA_LOST).order_by("id"))


def test_brokers_loss_is_a_past_incident_that_links_to_its_tasks(outbox, shop, clocks):
    surroundings.watch()
    assert track() == []
    for name in ("earlier", "lost", "later"):
        outbox.lose(name)
        outbox.sweep_twice()
        assert shop.run() == name
        incidents = track()
        clocks.advance_database(600 * SECOND_US)
    client = signed_in(task_operator())

    assert [bool(each.ended_at) for each in track()] == [True] * 3
    problems = read_health(fresh=True).problems
    assert Cause.DATA_LOST not in {problem.cause for problem in problems}
    page = client.get(f"/incidents/{incidents[1].id}/")
    assert "Review resent tasks" in page.text
    linked = client.get(page.context["link"].url).context["rows"]
    assert [(item.row.task_id, item.row.arguments) for item in linked] == [("lost", '"lost"')]


def test_losses_within_a_minute_are_one_incident(outbox, clocks):
    for _ in range(2):
        outbox.lose("lost")
        rows().delete()
        surroundings.watch()
        (incident,) = track()
        clocks.advance_database(59 * SECOND_US)

    assert (incident.ended_at - incident.started_at).seconds == 59
