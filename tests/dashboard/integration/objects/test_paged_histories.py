"""The history of each object can be paged to its end, and no row is lost or repeated."""

import pytest
from django.contrib.auth.models import User

from coordination import counter
from coordination.locks.observe.records import LockRefusal
from dashboard.counters import queries as counter_queries
from dashboard.event_log import queries as event_queries
from tests.support.audit_log import WHO
from tests.support.celery_rows import store_messages
from tests.support.dashboard import counters, locks
from tests.support.dashboard.trails import history_pages
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import run_sql

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]


@pytest.fixture
def client():
    return signed_in(viewer())


@pytest.mark.parametrize("shards", [1, 4])
def test_a_counters_changes_in_batches_in_rows_and_unobserved(client, shards, monkeypatch):
    monkeypatch.setattr(counter_queries, "CHANGE_ROWS", 5)
    hot, other = (counter(name, shards=shards, using="database") for name in ("hot", "other"))
    for number in range(36):
        if number in (3, 17):  # an operator's change is never packed
            hot.adjust(1, op_id=f"op-{number}", **WHO)
        else:
            hot.add(op_id=f"op-{number}")
        other.add()
        if number in (2, 11, 23, 28):
            counters.observe()
    assert run_sql("SELECT 1 FROM concord_event_batch WHERE object = 'counter'")

    pages = history_pages(client, "/counters/database/hot", "changes")

    op_ids = [change.op_id for page in pages for change in page.context["changes"].rows]
    assert op_ids == [f"op-{number}" for number in range(35, -1, -1)]


def test_a_locks_grants_and_rejected_operations(client):
    held = locks.record("order:1")
    locks.save(held)
    moment = locks.now()
    for token in range(1, 131):
        same_time = {"granted_at": moment} if token > 50 else {}
        locks.grant(held, token, "web", ago_s=1_000 - token, **same_time)
    LockRefusal.objects.bulk_create(
        LockRefusal(key=held.key, at=moment, what=f"order {token}", token=token)
        for token in range(1, 46)
    )
    url = "/locks/redis/lock/order:1"

    grants = (row for page in history_pages(client, url, "grants") for row in page.context["past"])
    assert [grant.token for grant, *_ in grants] == list(range(130, 0, -1))
    pages = history_pages(client, url, "refusals")
    tokens = [row.token for page in pages for row in page.context["refusals"]]
    assert tokens == list(range(45, 0, -1))


@pytest.mark.usefixtures("celery_outbox")
def test_a_celery_tasks_messages(client):
    rows = store_messages("retried", 105, task_id="again")

    pages = history_pages(client, "/celery-tasks/again/", "runs")

    listed = [row.id for page in pages for row in page.context["task"].listed.rows]
    assert listed == sorted(row.pk for row in rows)


def test_the_download_of_a_transaction_has_the_events_that_its_page_omits(client, monkeypatch):
    story = Story().committed()
    observe(story)
    everything = len(event_queries.transaction_events(story.gid))
    monkeypatch.setattr(event_queries, "TRANSACTION_EVENTS", 2)

    download = client.get(f"/transactions/{story.gid}/events.json")

    assert len(download.json()["events"]) == everything > 2


def test_an_edited_cursor_is_no_error(client):
    counters.count("stock", 1)
    locks.save(locks.record("order:1"))
    for cursor in ("x", "\0", "1.\0", "1.x", f"{'9' * 17}.{'9' * 19}", f"{'9' * 30}.1", "0.0"):
        query = dict.fromkeys(("changes", "grants", "refusals", "interventions"), cursor)
        for url in "/counters/database/stock", "/locks/redis/lock/order:1":
            assert client.get(url, query).status_code == 200


def test_the_writes_of_a_sharded_counter_are_those_of_all_shards():
    hot = counter("hot", shards=4, using="database")
    for number in range(20):
        hot.add(op_id=f"op-{number}")
    counters.observe()
    root = signed_in(User.objects.create_superuser("otto"))

    for query in {}, {"sort": "-value"}:
        export = root.get("/counters/", query | {"format": "json"})
        assert b'"writes": 20' in export.getvalue()
    page = root.get("/admin/coordination/counterrecord/database hot/change/")
    assert page.context["original"].total_writes == 20
