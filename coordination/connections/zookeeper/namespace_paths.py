"""Moves ZooKeeper requests into the namespace of a test or a test run, as in `/concord-test-…`."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from coordination.connections.zookeeper.requests import (
    GetChildren,
    GetData,
    Multi,
    Request,
    WatchCallback,
    WatchEvent,
)

_SUFFIX = re.compile(r"(?<=/concord)(?:-testrun-\w+|-test-[0-9a-f]{16})+")


class _RestoredEvent(NamedTuple):
    path: str | None
    type: str


@dataclass(frozen=True)
class _RestoringWatch:
    """Wraps a watch callback, and removes the test namespace from the paths of its events.

    Two wrappers of the same callback are equal, so kazoo registers them only once.
    """

    watch: WatchCallback

    def __call__(self, event: WatchEvent) -> None:
        self.watch(_RestoredEvent(restored(event.path), event.type))


def namespaced(request: Request, *, root: str, name: str) -> Request:
    """Return the ZooKeeper request with its paths moved from `/concord` to `/concord-<name>`.

    This gives each test its own znodes. Paths under `/concord/consensus` are not moved.
    """
    top = f"{root}/concord"

    def moved(path: str) -> str:
        # Paxos acceptors are set up once for all tests, so their nodes are not moved.
        if f"{path}/".startswith(f"{top}/") and not path.startswith(f"{top}/consensus"):
            return f"{top}-{name}{path.removeprefix(top)}"
        return path

    return _with_paths(request, moved)


def in_run(request: Request, *, root: str, prefix: str) -> Request:
    """Return the request with its paths moved to `/concord-<prefix>`, around a test's namespace."""
    top = f"{root}/concord"

    def moved(path: str) -> str:
        is_ours = f"{path}/".startswith((f"{top}/", f"{top}-test-"))
        return f"{top}-{prefix}{path.removeprefix(top)}" if is_ours else path

    return _with_paths(request, moved)


def _with_paths(request: Request, moved: Callable[[str], str]) -> Request:
    if isinstance(request, Multi):
        return Multi([replace(step, path=moved(step.path)) for step in request.steps])
    if isinstance(request, GetData | GetChildren) and request.watch is not None:
        request = replace(request, watch=_RestoringWatch(request.watch))
    return replace(request, path=moved(request.path))


def restored(result: Any) -> Any:
    """Remove the test namespace from a result that is a path. Return other results unchanged."""
    return _SUFFIX.sub("", result, count=1) if isinstance(result, str) else result
