"""Which topic of a socket gets the higher frame rate."""

from types import SimpleNamespace

from dashboard.feed import hub
from dashboard.feed.socket_subscriptions import FeedSubscriber


async def test_the_charts_do_not_take_the_focus_from_the_main_topic(monkeypatch):
    monkeypatch.setattr(hub, "join", lambda subscriber: hub.FeedHub())
    subscriber = FeedSubscriber(session_key="", user_key="", send=None, close=None)
    for name in ("counter:redis visits", "history:1h counters"):
        subscriber.add(SimpleNamespace(name=name))
    assert subscriber.focus == "counter:redis visits"
