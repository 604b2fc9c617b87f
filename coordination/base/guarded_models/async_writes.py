"""Async writes that do not outlive a cancelled caller, and so cannot outlive the lock around it."""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any

from coordination.connections.thread_pools import run_in_orm_thread

WRITES = (
    "save",
    "delete",
    "create",
    "update",
    "get_or_create",
    "update_or_create",
    "bulk_create",
    "bulk_update",
)


def awaits_writes[C: type](cls: C) -> C:
    """Replace Django's async write methods of a model or queryset class, such as `asave`.

    Django's methods return at once when cancelled, while their thread goes on and commits.
    """
    for name in WRITES:
        if inherited := getattr(cls, f"a{name}", None):
            setattr(cls, f"a{name}", wraps(inherited)(_in_orm_thread(name)))
    return cls


def _in_orm_thread(name: str) -> Callable[..., Any]:
    async def write(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await run_in_orm_thread(partial(getattr(self, name), *args, **kwargs))

    return write
