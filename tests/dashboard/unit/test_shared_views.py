"""A shared view withholds data that may have missed events."""

import asyncio
from types import SimpleNamespace

from dashboard.feed.shared_views import SharedView


class InterruptedView(SharedView):
    async def refresh(self, as_of_ms, *, must_reload):
        if self.is_new:
            self.invalidate()


def test_view_that_is_invalidated_during_a_read_waits_for_the_next():
    async def first_two_attempts():
        view = InterruptedView("locks")
        attempts = asyncio.Queue()
        status = SimpleNamespace(as_of_ms=0, records=None)
        keeping = view.keep_current(status, lambda: attempts.put_nowait(view.loaded))
        task = asyncio.create_task(keeping)
        loaded = [await attempts.get(), await attempts.get()]
        task.cancel()
        return loaded

    assert asyncio.run(first_two_attempts()) == [False, True]
