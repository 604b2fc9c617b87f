"""Admin actions on caches need a permission, a confirmation and a reason."""

import pytest
from django.core.cache import caches
from django.test import Client
from django.urls import reverse
from pytest_django import Settings

from coordination.base.observer.tables import Event
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.balance import balance
from tests.support.caches import audit
from tests.support.caches.audit import entry
from tests.support.dashboard.caches import cache_operator, record
from tests.support.dashboard.users import make_user, signed_in

rates, sessions = audit.rates, audit.sessions

pytestmark = pytest.mark.django_db(transaction=True)

REASON = "the feed sent wrong rates, OPS-4410"


def post_action(client: Client, action: str, alias: str, **fields: str) -> str:
    """Post an admin action and return the next page: the confirmation page if no fields are
    given.
    """
    form = {"action": action, "_selected_action": alias}
    if fields:
        form |= {"confirmed": "yes", "reason": REASON, **fields}
    address = reverse("admin:coordination_cacherecord_changelist")
    return client.post(address, form, follow=True).content.decode()


def test_the_admin_invalidates_with_a_reason(rates: CoherentCache) -> None:
    record("rates")
    rates.set("eur", 1.08)
    client = signed_in(cache_operator())
    assert 'name="key"' in post_action(client, "invalidate", "rates")
    assert "at least 10 characters" in post_action(
        client, "invalidate", "rates", key="eur", reason="no"
    )
    assert rates.get("eur") == 1.08
    assert "“rates”: 1 value removed from every tier." in post_action(
        client, "invalidate", "rates", key="eur"
    )
    assert rates.get("eur") is None


def test_the_admin_flushes_a_write_back_cache(rates: CoherentCache, settings: Settings) -> None:
    options = {"SOURCE": "tests.support.shop.sources.Sink"}
    backend = "coordination.caches.WriteBackCache"
    settings.CACHES = {**settings.CACHES, "stock": entry(BACKEND=backend, OPTIONS=options)}
    stock = caches["stock"]
    assert isinstance(stock, WriteBackCache)
    record("stock", policy="write-back")
    record("rates")
    stock.set("a", 1)
    client = signed_in(cache_operator())

    assert "flushed to their databases" in post_action(client, "flush", "stock")
    assert balance(stock).journal == 1
    assert "All earlier writes are in the database" in post_action(client, "flush", "stock", key="")
    assert balance(stock).journal == 0
    assert "not a WriteBackCache" in post_action(client, "flush", "rates", key="")
    stock.tiers.close()


def test_the_admin_migrates_a_key(sessions: WriteMigrateCache) -> None:
    record("sessions", policy="write-migrate")
    client, node = signed_in(cache_operator()), {"node:sessions": sessions.node}

    assert f"<option>{sessions.node}</option>" in post_action(client, "migrate", "sessions")
    assert f"{sessions.node} now owns a." in post_action(
        client, "migrate", "sessions", key="a", **node
    )
    assert sessions.owner("a") == sessions.node
    assert "nothing was migrated" in post_action(client, "migrate", "sessions", key="b", **node)


def test_the_admin_drains_a_node(sessions: WriteMigrateCache) -> None:
    record("sessions", policy="write-migrate")
    client, node = signed_in(cache_operator()), {"node:sessions": sessions.node}

    assert f"<option>{sessions.node}</option>" in post_action(client, "drain", "sessions")
    assert sessions.nodes() == [sessions.node]
    assert "no longer owns any keys." in post_action(client, "drain", "sessions", **node)
    assert sessions.nodes() == []
    (event,) = Event.objects.filter(object="cache")
    assert (event.kind, event.actor, event.data["reason"]) == ("cache.drained", "cleo", REASON)


def test_view_permission_allows_no_action(sessions: WriteMigrateCache) -> None:
    record("sessions", policy="write-migrate")
    client = signed_in(make_user("vera", "view_cacherecord", is_staff=True))
    for action in ("invalidate", "flush", "migrate", "drain"):
        post_action(client, action, "sessions", key="a", **{"node:sessions": sessions.node})
    assert sessions.get("a") == 1
    assert sessions.nodes() == [sessions.node]
    assert not Event.objects.filter(object="cache").exists()
