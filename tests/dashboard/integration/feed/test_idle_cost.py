"""An idle page repeats no query of its own, and still shows every change with the next poll."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from django.contrib.auth.backends import ModelBackend
from django.db import connection, connections
from django.test.utils import CaptureQueriesContext

from coordination.base.observer.records import Verdict
from dashboard import kept_connections, limits
from dashboard.database import QueryTimeoutError, query_timeout
from dashboard.event_log import changes, freshness
from dashboard.feed import polling, snapshots
from dashboard.feed.polled_stats import OverviewStats
from dashboard.feed.thread_pool import run_query
from dashboard.format.timestamps import now_ms
from tests.support.dashboard import caches, locks, queues
from tests.support.dashboard.browser.transaction_scenes import verdict
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.history import record_incident, record_intervention
from tests.support.dashboard.transactions import Story, in_doubt, observe
from tests.support.dashboard.users import signed_in, viewer
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
# Tasks, schedules and early failures of commits emit no events, so they are read while idle too.
RECORDED_LISTS = sorted(
    {*snapshots.GRAMMARS, *snapshots.DOCUMENT_QUERIES}
    - {"task-results", "celery-tasks", "schedule", "work"}
)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Stop the time, so that only a detected change can repeat a query."""
    clock = SimpleNamespace(ms=now_ms())
    for module in (changes, freshness, snapshots):
        monkeypatch.setattr(module, "now_ms", lambda: clock.ms)
    monkeypatch.setattr(limits, "STATE_QUERY_S", 60)
    monkeypatch.setattr(polling._RATE_LIMIT, "allow", lambda *_: True)
    monkeypatch.setattr(snapshots.SharedStatistic, "read", lambda self, at_ms: self._query(at_ms))
    return clock


def poll(client, *topics):
    return client.get("/feed.json", {"topic": topics}).json()["frames"]


@pytest.mark.cases(ci=0)
def test_an_idle_poll_of_any_topic_only_checks_access_and_changes():
    observe(story := Story().committed())
    locks.save(locks.record("a"))
    queues.record("mails", dead=1)
    caches.record("rates")
    client = signed_in(viewer())
    lists = ["overview", *RECORDED_LISTS]
    details = [f"transaction:{story.gid}", "lock:redis lock a", "counter:redis a", "cache:rates"]
    for topics in (lists, [*details, "queue:redis mails", "history:5m all"]):
        for _ in range(3):
            with CaptureQueriesContext(connection) as queries:
                assert {frame["t"] for frame in poll(client, *topics)} == {"hb", "snap"}
        assert len(queries) == 2


@pytest.mark.cases(ci=0)
def test_each_change_reaches_the_next_poll():
    client, mails = signed_in(viewer()), queues.record("mails")
    verdict(state="HOLDS")
    for part, change in (
        ("doubt", lambda: observe(in_doubt(ago_s=600))),
        ("verdicts", lambda: Verdict.objects.update(state="UNPROVEN")),
        ("figures", lambda: queues.again(mails, ready=7)),
        ("figures", lambda: caches.record("rates")),
        ("incidents", lambda: record_incident(ago_s=600, seconds=120)),
        ("interventions", lambda: record_intervention("queue", "mails", ago_s=5)),
    ):
        before = poll(client, "overview")[1]["agg"][part]
        change()
        assert poll(client, "overview")[1]["agg"][part] != before, part
    stop_observer()
    assert poll(client)[0]["freshness"]["is_stale"]


def test_time_alone_is_a_change_when_a_transaction_becomes_in_doubt(clock):
    observe(in_doubt(ago_s=0))
    before = changes.read_digest().fingerprints
    clock.ms += 3_600_000
    assert changes.read_digest().fingerprints != before


def test_a_locked_table_does_not_hide_a_stopped_observer(monkeypatch):
    monkeypatch.setattr(limits, "STATE_QUERY_S", 0.05)
    stop_observer()
    other = connections.create_connection("default")
    try:
        other.cursor().execute("BEGIN; LOCK concord_queue_record")
        state = changes.read_digest()
    finally:
        other.close()
    assert (state.freshness.is_stale, state.fingerprints) == (True, {})


@pytest.mark.cases(ci=0)
def test_a_polling_viewer_loses_access_with_the_next_poll():
    client = signed_in(user := viewer())
    for _ in range(3):
        poll(client)
    user.user_permissions.clear()
    assert client.get("/feed.json").status_code == 403
    client.session.delete()
    assert client.get("/feed.json").status_code == 401


class SuspendingBackend(ModelBackend):
    def user_can_authenticate(self, user):
        return user.last_name != "suspended"


@pytest.mark.cases(ci=0)
def test_each_poll_asks_a_backend_that_has_its_own_rules(settings):
    settings.AUTHENTICATION_BACKENDS = [f"{__name__}.SuspendingBackend"]
    client = signed_in(user := viewer())
    poll(client)
    user.last_name = "suspended"
    user.save()
    assert client.get("/feed.json").status_code == 401


@pytest.mark.cases(ci=0)
def test_the_overview_is_sent_only_if_it_changed(clock):
    stats = OverviewStats()

    def is_unchanged():
        before = stats.revision
        asyncio.run(stats.refresh(clock.ms, must_reload=False))
        return stats.revision == before

    until(is_unchanged)
    caches.record("rates")
    assert not is_unchanged()


@pytest.mark.cases(ci=0)
def test_threads_share_a_connection_which_closes_after_the_last_read(monkeypatch):
    def session():
        connection.ensure_connection()
        return connection.connection

    monkeypatch.setattr(kept_connections, "KEEP_CONNECTIONS_S", 2)
    until(lambda: asyncio.run(run_query("a", session)) is asyncio.run(run_query("b", session)))
    last = asyncio.run(run_query("a", session))
    until(lambda: last.closed)


@pytest.mark.parametrize("options", [{}, {"server_side_binding": True, "prepare_threshold": 0}])
def test_the_timeout_applies_to_its_statement_only(monkeypatch, options):
    def run():
        with connection.temporary_connection() as cursor:
            with pytest.raises(QueryTimeoutError), query_timeout(0.01):
                cursor.execute("SELECT pg_sleep(%s)", [30])
            with query_timeout():
                assert cursor.execute("SELECT %s || '%%'", ["5%"]).fetchall() == [("5%%",)]
            assert cursor.execute("SHOW statement_timeout").fetchone() == ("0",)

    given = connection.settings_dict
    monkeypatch.setitem(given, "OPTIONS", given["OPTIONS"] | options)
    with ThreadPoolExecutor() as pool:
        pool.submit(run).result()
