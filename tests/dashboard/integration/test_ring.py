"""The hash ring page, and migrating keys and draining nodes."""

import secrets

import pytest

from coordination.base.observer.tables import Event
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.membership.api import Membership
from coordination.membership.core.rendezvous_hash import SLOTS
from tests.support.caches import audit
from tests.support.dashboard.caches import cache_operator, record
from tests.support.dashboard.users import signed_in, viewer

sessions = audit.sessions

pytestmark = pytest.mark.django_db(transaction=True)

REASON = "its node is about to be stopped, OPS-4410"


def test_a_ring_shows_its_members_and_what_a_change_would_move() -> None:
    name = f"ring-{secrets.token_hex(4)}"
    joined = Membership(name)
    joined.join("orders-1", weight=2)
    client = signed_in(viewer())
    page = client.get("/ring/", {"name": name, "join": "orders-2", "key": "eur"})
    (member,) = page.context["members"]
    assert (member.name, member.weight, member.slots) == ("orders-1", 2, SLOTS)
    (move,) = page.context["moves"]
    assert (move.source, move.target) == ("orders-1", "orders-2")
    assert 0.3 < move.share < 0.36
    assert page.context["preferred"] == ["orders-1"]
    page = client.get("/ring/", {"name": name, "leave": "orders-1"})
    assert [(each.target, each.slots) for each in page.context["moves"]] == [("unassigned", SLOTS)]
    page = client.get("/ring/", {"name": name, "join": "orders-1"})
    assert "already" in page.context["error"]
    assert [each.name for each in page.context["members"]] == ["orders-1"]
    joined.leave()


@pytest.mark.cases(ci=0)
def test_an_invalid_ring_shows_an_error() -> None:
    client = signed_in(viewer())
    assert "name" in client.get("/ring/", {"name": "a*"}).context["error"]
    assert "cache" in client.get("/ring/", {"cache": "none"}).context["error"]
    page = client.get("/ring/", {"name": "nobody-here", "leave": "x"})
    assert "member" in page.context["error"]


@pytest.mark.cases(ci=0)
def test_a_key_is_migrated_to_another_node(sessions: WriteMigrateCache) -> None:
    record("sessions", policy="write-migrate")
    node = sessions.node
    client = signed_in(cache_operator())
    page = client.get("/caches/sessions/", {"key": "a"})
    assert page.context["nodes"] == [node]
    assert 'id="migrate-submit"' in page.content.decode()
    assert node in client.get("/ring/", {"cache": "sessions"}).content.decode()

    def said(**fields: str) -> str:
        form = {"key": "a", "to": node, "reason": REASON, **fields}
        return client.post("/cache-migrated/sessions", form, follow=True).content.decode()

    assert f"{node} now owns a." in said()
    assert sessions.owner("a") == node
    assert "nothing was migrated" in said(key="b")
    assert "is not a live node" in said(to="elsewhere")


@pytest.mark.cases(ci=0)
def test_a_node_is_drained_and_it_is_recorded_who_did_it(sessions: WriteMigrateCache) -> None:
    record("sessions", policy="write-migrate")
    node = sessions.node
    client = signed_in(cache_operator())
    assert 'id="drain-submit"' in client.get("/caches/sessions/").content.decode()

    def said(node: str, reason: str = REASON) -> str:
        form = {"node": node, "reason": reason}
        return client.post("/cache-drained/sessions", form, follow=True).content.decode()

    assert "10 to 500 characters" in said(node, reason="short")
    assert f"&#x27;elsewhere&#x27; is not a live node of this cache. Live nodes: {node}." in said(
        "elsewhere"
    )
    assert sessions.nodes() == [node]
    assert f"{node} no longer owns any keys." in said(node)
    assert sessions.nodes() == []
    assert sessions.get("a") == 1
    done = Event.objects.filter(kind="cache.drained").order_by("id").values_list("actor", "data")
    assert [(who, data["node"]) for who, data in done] == [("cleo", node)]
