"""The lists of rings and caches."""

import secrets

import pytest

from coordination.membership.api import Membership
from dashboard.caches.ring_queries import RINGS
from tests.support.caches import audit
from tests.support.dashboard.caches import figures, record
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.users import signed_in, viewer

sessions = audit.sessions
pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.cases(ci=0)
def test_rings_of_memberships_and_caches_are_listed_with_their_shares(sessions, monkeypatch):
    monkeypatch.setattr("dashboard.caches.ring_queries.SEARCH_S", 120)
    name = f"ring-{secrets.token_hex(4)}"
    light, heavy = Membership(name), Membership(name)
    light.join("web-1")
    heavy.join("web-2", weight=3)
    RINGS.clear()
    client = signed_in(viewer())
    try:
        rows = {row.name: row for row in client.get("/rings/").context["rows"]}
        members = client.get(rows[name].url).context["members"]
    finally:
        light.leave()
        heavy.leave()
        RINGS.clear()
    assert {each.name: round(each.share * 4) for each in members} == {"web-1": 1, "web-2": 3}
    assert rows[name].members == members
    assert [(each.name, each.share) for each in rows["sessions"].members] == [(sessions.node, 1)]
    assert name not in client.get("/rings/", {"format": "csv"}).text


def test_caches_are_sorted_and_their_rates_are_unknown_without_an_observer():
    figures(record("a"), hits=10)
    figures(record("b"), hits=1_000)
    client = signed_in(viewer())
    query = {"sort": "-reads", "format": "json"}
    assert [each["name"] for each in client.get("/caches/", query).json()["rows"]] == ["b", "a"]
    assert "cannot be sorted" in client.get("/caches/", {"sort": "size"}).text
    stop_observer()
    assert {each["reads_per_s"] for each in client.get("/caches/", query).json()["rows"]} == {None}
