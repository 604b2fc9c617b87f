"""A shared view is read only while it has subscribers, and backs off after a failure."""

import asyncio

import pytest

from dashboard.feed import shared_views
from dashboard.feed.polled_status import PolledStatus
from dashboard.feed.view_registry import ViewRegistry


class ScriptedView(shared_views.SharedView):
    """Each refresh waits for an outcome, and raises it unless it is None."""

    def __init__(self, *outcomes):
        super().__init__("scripted")
        self.outcomes = asyncio.Queue()
        self.tasks = asyncio.Queue()
        for outcome in outcomes:
            self.outcomes.put_nowait(outcome)

    async def refresh(self, as_of_ms, *, must_reload):
        self.tasks.put_nowait(asyncio.current_task())
        if error := await self.outcomes.get():
            raise error


@pytest.fixture
def registry():
    ready = asyncio.Event()
    ready.set()
    return ViewRegistry(PolledStatus(), ready, lambda: None)


async def test_subscribers_share_a_view_until_the_last_leaves(registry):
    view = registry.acquire(ScriptedView())
    assert registry.acquire(ScriptedView()) is view
    task = await view.tasks.get()
    registry.release(view)
    assert not task.cancelling()
    registry.release(view)
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_the_backoff_grows_with_each_failure_until_a_success(registry, monkeypatch):
    counted = []
    monkeypatch.setattr(shared_views, "pause_ms", lambda count, **_: counted.append(count) or 0)
    view = registry.acquire(ScriptedView(OSError(), OSError(), None, OSError()))
    registry.tick()
    for _ in range(5):
        await view.tasks.get()
    registry.release(view)
    assert counted == [1, 2, 1]


async def test_a_refresh_that_hangs_counts_as_failing(registry, monkeypatch):
    monkeypatch.setattr(shared_views, "monotonic", lambda: 0)
    view = registry.acquire(ScriptedView())
    await view.tasks.get()
    assert not view.is_failing
    monkeypatch.setattr(shared_views, "monotonic", lambda: shared_views.LAG_MAX_S + 1)
    assert view.is_failing
    registry.release(view)
