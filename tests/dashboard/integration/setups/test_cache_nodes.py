"""*Migrate* and *Drain* on a write-migrate cache with two nodes."""

import pytest

from coordination.base.observer.tables import Event
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.observe.records import CacheRecord
from tests.support.dashboard.screens import results
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import observe_once
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]

PAGE = "/caches/sessions/"


@pytest.fixture
def other(ada, sessions, settings):
    """Return a second node. Other options give it tiers of its own, like another process."""
    entry = settings.CACHES["sessions"]
    options = {"KEY_PREFIX": entry["KEY_PREFIX"], "OPTIONS": {"L1": {"MAX_ENTRIES": 999}}}
    node = WriteMigrateCache(entry["LOCATION"], options)
    node.set("b", 2)
    until(lambda: node.get("b") and sessions.get("a") and len(sessions.nodes()) == 2)
    until(lambda: observe_once() or CacheRecord.objects.exists())
    yield node
    node.tiers.close()


def feed():
    """Return the kinds of the events that the Overview lists as having happened."""
    events = Event.objects.filter(object="cache").order_by("id")
    return list(events.values_list("kind", flat=True))


def test_a_key_moves_to_a_node_until_that_is_drained(ada, sessions, other):
    page = ada.open(PAGE, key="a")
    assert page.texts("#nodes li") == sorted([sessions.node, other.node])

    migrated = page.submit("#migrate", to=other.node)
    assert migrated.message == ("ok", f"Node {other.node} now owns a.")
    assert sessions.owner("a") == other.node
    assert f"Its owner is {other.node}" in ada.open(PAGE, key="a").text("#look-up")

    drained = page.submit("#drain", node=other.node)
    assert (drained.message[0], drained.texts("#nodes li")) == ("ok", [sessions.node])
    assert f"Its owner is {other.node}" not in ada.open(PAGE, key="a").text("#look-up")
    assert other.node not in ada.open("/ring/", cache="sessions").text()
    assert (sessions.get("a"), other.get("a")) == (1, 1)
    assert (results(), feed()) == (["done", "done"], ["cache.migrated", "cache.drained"])


def test_an_action_without_effect_is_neither_green_nor_an_event(ada, sessions, other):
    page = ada.open(PAGE, key="a")
    sessions.migrate("a", other.node)
    screens = [
        page.submit("#migrate", to=other.node),
        page.submit("#migrate", key="absent", to=other.node),
    ]
    other.drain()
    screens += [
        page.submit("#migrate", to=other.node),
        page.submit("#drain", node="elsewhere"),
    ]

    assert "ok" not in [each.message[0] for each in screens]
    assert results() == ["nothing_to_do"] * 2 + ["refused"] * 2
    assert feed() == []
