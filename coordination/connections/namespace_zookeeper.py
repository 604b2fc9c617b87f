"""Moves ZooKeeper requests into a test's namespace: `/concord` becomes `/concord-test-…`."""

import re
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from coordination.connections.zookeeper_requests import (
    Changed,
    Children,
    Commit,
    Get,
    Request,
    Watch,
)

_SUFFIX = re.compile(r"(?<=/concord)-test-[0-9a-f]{16}")


class _Event(NamedTuple):
    path: str | None


@dataclass(frozen=True)
class _RestoringWatch:
    """Passes on events with the path that the caller asked for. Equal if the watches are equal."""

    watch: Watch

    def __call__(self, event: Changed) -> None:
        self.watch(_Event(restored(event.path)))


def namespaced(request: Request, *, root: str, name: str) -> Request:
    """Return the request with its paths in the namespace `name`."""
    top = f"{root}/concord"

    def moved(path: str) -> str:
        # A quorum's acceptors are set up once, by an operator.
        if f"{path}/".startswith(f"{top}/") and not path.startswith(f"{top}/consensus"):
            return f"{top}-{name}{path.removeprefix(top)}"
        return path

    if isinstance(request, Commit):
        return Commit([replace(step, path=moved(step.path)) for step in request.steps])
    if isinstance(request, Get | Children) and request.watch is not None:
        request = replace(request, watch=_RestoringWatch(request.watch))
    return replace(request, path=moved(request.path))


def restored(result: Any) -> Any:
    """Return a result without the namespace, if it is a path."""
    return _SUFFIX.sub("", result, count=1) if isinstance(result, str) else result
