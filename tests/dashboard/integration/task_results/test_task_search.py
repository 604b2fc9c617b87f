"""The dashboard and the admin find tasks by their state and their arguments."""

from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from coordination.django_tasks import cancel
from coordination.django_tasks.errors import TaskExpired, path_of
from coordination.django_tasks.operator import search
from coordination.django_tasks.operator.states import listed_tasks
from coordination.django_tasks.tables import SKIPPED, TaskRow
from dashboard.task_results import queries
from tests.support.dashboard.task_results import every_status, scheduled, store_tasks, task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES
from tests.support.queues.encryption import use_keys
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
ADMIN = "/admin/coordination/taskrow/"


@pytest.fixture
def client():
    return signed_in(task_operator())


def listed(client, text):
    page = client.get("/task-results/", {"q": text})
    return {item.row.id for item in page.context["rows"]}


def in_admin(client, **query):
    return {row.pk for row in client.get(ADMIN, query).context["cl"].result_list}


@pytest.mark.cases(ci=0)
def test_each_task_is_in_one_state(client, either, name):
    ids = every_status(either, name)
    later, unwanted, retrying = scheduled(name, 1, 2, 3)
    cancel(unwanted)
    TaskRow.objects.using(either.database).filter(pk=retrying).update(receipt="1")
    expected = {
        "scheduled": {later},
        "waiting": {ids["ready"]},
        "running": {ids["running"]},
        "retrying": {retrying},
        "failed": {ids["failed"], ids["lost"]},
        "cancelled": {unwanted},
        "successful": {ids["added"], ids["retried"]},
    }

    for state, tasks in expected.items():
        assert listed(client, f"status:{state}") == in_admin(client, state=state) == tasks
    assert listed(client, "status:ready") == {later, ids["ready"], retrying}
    assert listed(client, "-status:ready,failed,successful") == {unwanted, ids["running"]}


@pytest.mark.cases(ci=0)
def test_run_after_may_have_any_offset_or_none(either, name, settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    scheduled(name, 1)
    tasks = listed_tasks(either.database)
    for minutes, state in (10, "scheduled"), (-10, "waiting"):
        due = datetime.now(ZoneInfo("Asia/Tokyo")) + timedelta(minutes=minutes)
        western = due.astimezone(timezone(timedelta(hours=-9.5)))
        for spelling in due, western, due.replace(microsecond=0), due.replace(tzinfo=None):
            tasks.update(call=tasks.get().call | {"run_after": spelling.isoformat()})
            assert tasks.get().state == state, spelling
            assert queries.count_by_state(either.database)[state] == 1, spelling


@pytest.mark.cases(ci=1)
def test_search_finds_arguments_but_no_masked_value(client, either, name):
    ids = scheduled(
        name, {"to": "Zoë", "password": "hunter2"}, ["token=hunter2", 2**70, "a\\b\ud800"]
    )

    assert listed(client, "ZOË") == in_admin(client, q="ZOË") == {ids[0]}
    assert listed(client, f"{2**70} a\\b") == listed(client, "-zoë") == {ids[1]}
    assert listed(client, "hunter") == in_admin(client, q="hunter") == set()
    assert listed(client, "-hunter") == set(ids)
    for url in "/task-results/", *(f"{ADMIN}{task_id}/change/" for task_id in ids):
        page = client.get(url).text
        assert "[redacted]" in page
        assert "hunter" not in page


@pytest.mark.cases(ci=0)
def test_pages_say_that_encrypted_arguments_are_not_searched(client, database, name, settings):
    clear = scheduled(name, "order-7")
    use_keys(settings, "a")
    scheduled(name, "order-7")

    assert listed(client, "order-7") == set(clear)
    for url in "/task-results/", ADMIN:
        assert "arguments of 1 task were not searched" in client.get(url, {"q": "order-7"}).text


@pytest.mark.cases(ci=0)
def test_search_continues_with_older_tasks(client, database, name, monkeypatch):
    monkeypatch.setattr(search, "ARGUMENTS_MAX", 2)
    oldest, *others = scheduled(name, "order-7", 1, 2)
    TaskRow.objects.filter(pk=oldest).update(enqueued_at=datetime.now(UTC) - timedelta(hours=1))

    older = client.get("/task-results/?q=order-7").context["search_older"]

    assert [item.row.id for item in client.get(older).context["rows"]] == [oldest]
    assert listed(client, "-order-7") == set(others)
    assert listed(client, oldest) == {oldest}


@pytest.mark.cases(ci=0)
def test_polling_page_sees_a_change_without_an_observer(client, database, name):
    def polled():
        reply = client.get("/feed.json", {"topic": "task-results", "filter": name}).json()
        return [row["state"] for frame in reply.get("frames", ()) for row in frame.get("rows", ())]

    (task_id,) = scheduled(name, name)
    until(lambda: polled() == ["scheduled"])
    cancel(task_id)
    until(lambda: polled() == ["cancelled"])


@pytest.mark.cases(ci=0)
def test_the_status_filter_accepts_every_badge(client, either):
    def store(state, **columns):
        return set(store_tasks(state, 1, using=either.database, **columns))

    plain = {state: store(state) for state in ("running", "cancelled", "successful")}
    error = {"exception_class_path": path_of(TaskExpired), "traceback": ""}
    special = {
        "stopping": store("running", stop_request="{}"),
        "expired": store("cancelled", errors=[error]),
        "skipped": store("successful"),
    }
    skipped = TaskRow.objects.using(either.database).filter(pk__in=special["skipped"])
    skipped.update(call=skipped.get().call | {SKIPPED: True})

    for badge, ids in special.items():
        assert listed(client, f"state:{badge}") == ids, badge
    assert listed(client, "-status:stopping,expired,skipped") == set().union(*plain.values())
    assert listed(client, "status:expired,running") == (
        special["expired"] | special["stopping"] | plain["running"]
    )
