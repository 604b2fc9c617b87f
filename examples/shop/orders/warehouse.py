"""Calls the warehouse's Concord tasks by name. Celery is all that this needs."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from celery import current_app

from orders.signing import sign

TIMEOUT_S = 30
SEND_TTL_S = 3_600


class WarehouseError(Exception):
    """The warehouse responded with an error, or a lock is busy."""


def send(task: str, /, **arguments: Any) -> None:
    """Send a task without waiting for its response."""
    current_app.send_task(
        **sign(f"coordination.{task}", arguments, ttl=SEND_TTL_S), ignore_result=True
    )


def call(task: str, /, **arguments: Any) -> dict[str, Any]:
    """Send a task and return its response. This blocks, so do not use it inside a Celery task."""
    result = current_app.send_task(**sign(f"coordination.{task}", arguments, ttl=TIMEOUT_S))
    response: dict[str, Any] = result.get(timeout=TIMEOUT_S)
    result.forget()
    if not response["ok"]:
        raise WarehouseError(f"{task}: {response['message']}")
    return response


@contextmanager
def lock(name: str, *, ttl: float) -> Iterator[None]:
    """Hold a lock during the block, for at most `ttl` seconds: the lease is not renewed."""
    response = call("lock.acquire", name=name, ttl=ttl)
    if not response["granted"]:
        raise WarehouseError(f"Another process holds the lock {name!r}. Try again later.")
    try:
        yield
    finally:
        call("lock.release", name=name, grant=response["grant"])
