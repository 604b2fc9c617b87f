"""A row or headline shows what health reports about its object."""

import pytest

from coordination.health.api import reset_health
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus
from dashboard.caches import unwritten_rows
from tests.support.beat_records import SteppedBeat, age_records
from tests.support.caches.audit import audit
from tests.support.dashboard import findings, queues
from tests.support.dashboard.findings import badges, notes, reject, stuck_lock
from tests.support.dashboard.users import make_user, signed_in
from tests.support.dashboard.workers import known, tell
from tests.support.databases import WITH_LEDGERS
from tests.support.health import HOUR_S, all_processes_running, observer_reported

pytestmark = WITH_LEDGERS
prices = findings.prices


@pytest.fixture
def get():
    client = signed_in(make_user("ada", is_superuser=True, is_staff=True))

    def get_with_new_health(path):
        reset_health()
        response = client.get(path)
        assert response.status_code == 200
        return response

    with all_processes_running():
        yield get_with_new_health


def section(html, start):
    return html.partition(start)[2].partition("</section>")[0]


def test_a_cache_with_a_rejected_write_names_it(prices, get):
    reject(prices, "socks")

    assert badges(get("/caches/").text) == ["Rejected writes"]
    page = get("/caches/prices/?key=socks").text
    assert notes(page) == ["The cache prices has dead letters"]
    assert "Write rejected" in section(page, 'id="look-up"')
    assert "Newest" not in section(page, 'id="look-up"')
    listed = section(page, 'id="unwritten"')
    assert "?key=socks#look-up" in listed
    assert "negative price" in listed
    assert "hunter2" not in page
    assert "-4711" not in page
    assert "Rejected writes" in get("/admin/coordination/cacherecord/").text

    prices.set("socks", 1)
    prices.flush(wait=HOUR_S)
    audit()
    page = get("/caches/prices/?key=socks").text
    assert not notes(page)
    assert "Newest" in section(page, 'id="look-up"')


@pytest.mark.cases(ci=0)
def test_a_cache_without_a_flusher_lists_some_of_its_unflushed_keys(prices, get, monkeypatch):
    monkeypatch.setattr(unwritten_rows, "KEY_ROWS", 3)
    prices.set_many({"a": 1, "password=hunter2": 2})
    audit()
    known().remove("flush")

    assert badges(get("/caches/").text) == ["No flusher"]
    page = get("/caches/prices/?key=a").text
    assert notes(page) == ["The cache flusher is not running"]
    assert "Not flushed yet" in section(page, 'id="look-up"')
    assert section(page, 'id="unwritten"').count("Not flushed yet") == 2
    assert "hunter2" not in page

    prices.set_many(dict.fromkeys("bcdefgh", 1))
    listed = section(get("/caches/prices/").text, 'id="unwritten"')
    assert listed.count("Not flushed yet") == 3
    assert "There are more" in listed


@pytest.mark.cases(ci=0)
def test_a_stuck_lock_and_an_unserved_queue_are_marked_wherever_they_are_shown(get):
    stuck_lock("nightly")
    queues.record("emails", ready=3, oldest_s=600, seen_at=queues.ago(-600))
    queues.record("quiet")

    assert badges(get("/locks/").text) == ["Stuck"]
    page = get("/locks/redis/lock/nightly").text
    assert (badges(page), notes(page)) == (["Stuck"], ["The lock nightly is stuck"])
    assert badges(get("/queues/").text) == ["No consumer"]
    assert notes(get("/queues/redis/emails").text) == ["The queue emails has no consumer"]
    assert "The lock nightly is stuck" in get("/admin/coordination/lockrecord/").text
    row = "/admin/coordination/queuerecord/redis%20emails/change/"
    assert "No consumer" in get(row).text


def test_workers_names_a_stopped_beat_and_a_missing_process(get):
    SteppedBeat("send_reminders").step()
    age_records(86_400)
    known().remove("sweep")

    sweeper, beat = notes(get("/workers/").text)
    assert sweeper == "The sweeper is not running"
    assert beat.startswith("Celery beat has stopped on ")


def test_an_idle_queue_stays_listed_after_its_only_worker_has_shut_down(get):
    def shut_down(name, *names):
        report = ProcessStatus(kind=ProcessKind.WORKER, host="a", pid=1, up_ms=1, queues=names)
        known().save_shutdown(name, report)

    shut_down("reports@1", "reports", "reports@1.dq2")
    shut_down("replaced@1", "emails", "bcast.1f2e")
    tell("replacement@1", "emails", ago_s=-HOUR_S)

    shown = get("/workers/").context["workers"]
    states = {row.name: row.state for row in shown.queues}
    assert (states["reports"], states["emails"]) == ("left", "taken")
    assert states.keys().isdisjoint({"reports@1.dq2", "bcast.1f2e"})
    assert [(row.name, row.state) for row in shown.rows if not row.alive] == [
        ("reports@1", "stopped")
    ]


def test_the_overview_is_not_ok_while_the_observer_has_yet_to_catch_up(get):
    stuck_lock("nightly")
    assert 'data-health="degraded"' in get("/").text

    observer_reported(ago_s=12)  # as after a restart of PostgreSQL
    page = get("/").text
    assert 'data-health="unknown">Waiting for new evidence' in page
    assert 'data-rail-health="ok"' not in page
