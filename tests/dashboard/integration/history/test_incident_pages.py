"""The charts' topic, the list of incidents and an incident's page."""

from http import HTTPStatus

import pytest
from django.test import Client

from dashboard.format.timestamps import now_ms
from dashboard.history.charts import CHARTS, read_charts
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.history import record_history, record_incident, record_intervention
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import make_user, signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


def charts(key):
    return read_charts(key, now_ms()).content


def known(values):
    return [value for value in values if value is not None]


def test_every_range_shows_the_primitives_in_use():
    record_history("locks", ago_s=40_000, seconds=10, deadlocks=3)
    record_history("locks", ago_s=200, seconds=10, deadlocks=1)

    for name, points in {"5m": 30, "1h": 360, "24h": 288, "7d": 336, "30d": 360}.items():
        series = charts(f"{name} all")["series"]
        assert list(series) == ["locks"]
        assert len(series["locks"]["deadlocks"]) in {points, points + 1}
        assert sum(known(series["locks"]["deadlocks"])) == (1 if name in {"5m", "1h"} else 4)


def test_nothing_is_shown_after_the_last_progress_of_the_observer():
    record_history("counters", ago_s=600, changes=20)
    record_history("counters", ago_s=60, changes=50)
    assert known(charts("1h counters")["series"]["counters"]["changes"]) == [2, 5]
    stop_observer(ago_s=300)
    assert known(charts("1h counters")["series"]["counters"]["changes"]) == [2]


def test_a_queue_has_its_own_points_and_interventions():
    record_history("queues", backlog=9)
    record_history("queues", key="redis my queue", backlog=4)
    for kind, name in (("queue", "my queue"), ("queue", "sms"), ("cache", "rates")):
        record_intervention(kind, name)
    during, _before = record_incident(ago_s=4_000, seconds=1_000), record_incident(ago_s=9_000)

    own = charts("1h queues redis my queue")

    assert known(own["series"]["queues"]["backlog"]) == [4]
    assert [each["name"] for each in own["interventions"]] == ["my queue"]
    assert [each["id"] for each in own["incidents"]] == [during.id]
    assert [len(charts(f"1h {group}")["interventions"]) for group in ("queues", "all")] == [2, 3]


def test_an_invalid_topic_has_no_data():
    for key in ("2h all", "1h rings", "9000-1000 all", "0-9999999999999 all", "1h", "-1-5 all"):
        assert read_charts(key, now_ms()) is None, key
    assert charts("9999999000000-9999999999999 locks")["series"]["locks"]["grants"][0] is None


@pytest.mark.cases(ci=0)
def test_viewers_share_one_query(django_assert_num_queries, monkeypatch):
    monkeypatch.setattr("dashboard.history.charts.LONG_RANGE_REUSE_S", 3_600)
    record_history("counters", ago_s=3_600, changes=20)
    first = CHARTS.read("24h all", now_ms())
    with django_assert_num_queries(0):
        assert CHARTS.read("24h all", now_ms()) is first

    frames = signed_in(viewer()).get("/feed.json", {"topic": "history:24h all"}).json()["frames"]
    assert frames[-1]["rows"] == [first.content]
    CHARTS.clear()


@pytest.mark.cases(ci=0)
def test_the_list_filters_sorts_and_exports():
    old = record_incident(ago_s=90_000, seconds=30).id
    recent = record_incident("backlog", subject="redis emails", status="degraded").id
    ongoing = record_incident("from_a_newer_version", ago_s=100_000, seconds=None).id
    client = signed_in(viewer())

    def exported(**query):
        rows = client.get("/incidents/", query | {"format": "json"}).json()["rows"]
        return [row["id"] for row in rows]

    assert exported() == [ongoing, recent, old]
    assert exported(sort="duration") == [old, recent, ongoing]
    for text, expected in {
        "since:2h": [ongoing, recent],
        "until:2h": [ongoing, old],
        "-since:2h": [old],
        "state:ended severity:down": [old],
        "cause:backlog": [recent],
        "emails": [recent],
        '"sweeper missing"': [old],
    }.items():
        assert exported(q=text) == expected, text
    assert "from_a_newer_version" in client.get("/incidents/").text
    assert client.get(f"/incidents/{ongoing}/").status_code == HTTPStatus.OK


@pytest.mark.cases(ci=0)
def test_every_order_of_the_list_can_be_paged():
    for n in range(55):
        record_incident(subject=str(n), ago_s=1_000 + n, seconds=None if n < 52 else n)
    client = signed_in(viewer())
    for sort in ("", "duration", "-severity"):
        first = client.get("/incidents/", {"sort": sort}).context
        second = client.get(first["older"]).context
        assert len({item.row.id for page in (first, second) for item in page["rows"]}) == 55, sort


@pytest.mark.cases(ci=0)
def test_an_incident_lists_what_happened_at_its_time_and_links_to_the_same_transactions():
    incident = record_incident(ago_s=3_600, seconds=120)
    committed, aborted = Story(ago_s=3_590).committed(), Story(ago_s=3_550).refused()
    observe(committed, aborted, Story(ago_s=5_000).committed(), Story(ago_s=60).refused())
    record_intervention("cache", "rates", ago_s=3_500, reason="During the incident")
    record_intervention("cache", "rates", ago_s=10, reason="Much later")
    client = signed_in(viewer())

    page = client.get(f"/incidents/{incident.id}/")

    transactions = page.context["transactions"]
    assert [row.gid for row in transactions.rows] == [aborted.gid, committed.gid]
    listed = client.get(transactions.list_url).context["rows"]
    assert {item.row.gid for item in listed} == {aborted.gid, committed.gid}
    assert [each.reason for each in page.context["interventions"]] == ["During the incident"]


@pytest.mark.cases(ci=0)
def test_the_pages_need_the_view_permission_and_an_existing_incident():
    outsider = signed_in(make_user("nadia"))
    for url in ("/history/", "/incidents/", f"/incidents/{record_incident().id}/"):
        assert Client().get(url).status_code == HTTPStatus.FOUND
        assert outsider.get(url).status_code == HTTPStatus.FORBIDDEN
    assert signed_in(viewer()).get(f"/incidents/{10**30}/").status_code == HTTPStatus.NOT_FOUND


@pytest.mark.parametrize(("ago_s", "span_s"), [(20, 60), (300, 310), (4_000, 3_600)])
def test_only_the_automatic_range_fits_the_data(ago_s, span_s):
    record_history("counters", ago_s=ago_s, seconds=ago_s, changes=70)

    fitted = read_charts("auto all", now_ms()).content
    chosen = read_charts("1h all", now_ms()).content

    fitted_s = (fitted["to_ms"] - fitted["from_ms"]) // 1000
    assert span_s <= fitted_s <= span_s + 60
    assert len(fitted["series"]["counters"]["changes"]) == fitted_s // 10
    assert fitted["first_ms"] == fitted["from_ms"]
    assert chosen["to_ms"] - chosen["from_ms"] == 3_600_000
