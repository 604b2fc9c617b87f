"""The views that WebSockets subscribe to. A view is read only while it has a subscriber."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

from ..limits import VIEWS
from .items import FeedItem
from .polled_status import PolledStatus
from .shared_views import SharedView


class TooManyViewsError(Exception):
    """This process already serves the maximum number of filters or objects of one kind."""


@dataclass(slots=True)
class _OpenView:
    view: SharedView
    task: asyncio.Task[None]
    references: int = 0


class ViewRegistry:
    """Shares views among subscribers, runs the views' tasks, and passes events to them."""

    def __init__(
        self, status: PolledStatus, ready: asyncio.Event, notify: Callable[[], None]
    ) -> None:
        """Create an empty registry. Views load once `ready` is set, and then call `notify`."""
        self._status = status
        self._ready = ready
        self._notify = notify
        self._open: dict[tuple[str, str], _OpenView] = {}
        self._followers: dict[str, set[SharedView]] = {}

    @property
    def needs_events(self) -> bool:
        """Whether events update any open view."""
        return bool(self._followers)

    def acquire[View: SharedView](self, view: View) -> View:
        """Return the open view with the same kind and key, or else start loading this one.

        Raises:
            TooManyViewsError: The process already serves too many views of the kind.
        """
        key = (view.kind, view.key)
        if key not in self._open:
            if sum(kind == view.kind for kind, _ in self._open) >= VIEWS:
                raise TooManyViewsError(
                    f"This server is already showing {VIEWS} different filters or objects. "
                    "Try again later."
                )
            task = asyncio.create_task(self._keep_current(view), name=f"feed-{view.kind}")
            self._open[key] = _OpenView(view, task)
            if view.follows:
                self._followers.setdefault(view.follows, set()).add(view)
        self._open[key].references += 1
        return cast("View", self._open[key].view)

    def release(self, view: SharedView) -> None:
        """Undo one `acquire()`. The last release stops the view's queries."""
        key = (view.kind, view.key)
        self._open[key].references -= 1
        if self._open[key].references:
            return
        self._open.pop(key).task.cancel()
        if view.follows:
            self._followers[view.follows].remove(view)
            if not self._followers[view.follows]:
                del self._followers[view.follows]

    def followers(self, *names: str) -> list[SharedView]:
        """Return the open views whose `follows` is one of `names`."""
        return [view for name in names for view in self._followers.get(name, ())]

    def apply(self, item: FeedItem, as_of_ms: int) -> None:
        """Pass a feed message to the views that follow its object."""
        row = item.complete_row
        kind = item.event.object
        for view in self.followers("*", kind, f"{kind}:{item.object_key}"):
            view.apply_event(item)
            if row is not None:
                view.apply_row(row, as_of_ms)

    def tick(self) -> None:
        """Request a refresh of every view."""
        for entry in self._open.values():
            entry.view.due.set()

    def invalidate(self) -> None:
        """Reload the views that follow events, because events were lost."""
        for view in self.followers(*self._followers):
            view.invalidate()

    async def _keep_current(self, view: SharedView) -> None:
        # A view that loaded before the hub knew its position could miss the events in between.
        await self._ready.wait()
        await view.keep_current(self._status, self._notify)
