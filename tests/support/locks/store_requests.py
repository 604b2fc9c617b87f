"""Helpers for sending requests directly to a lock store and waiting for the results."""

import secrets
import threading
from collections.abc import Callable

from coordination.locks.client.grant import Grant
from coordination.locks.core.types import (
    Granted,
    LockInfo,
    LockMode,
    LockRequest,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.protocol import LockStore
from tests.support.stack import wait_until

WAITER_TTL_MS = 5_000


def make_request(
    name: str, *, ttl_ms: int = 5_000, mode: LockMode = LockMode.EXCLUSIVE
) -> LockRequest:
    call = secrets.token_hex(8)
    return LockRequest(
        resource=Resource(ResourceKind.LOCK, name),
        id=call,
        mode=mode,
        ttl_ms=ttl_ms,
        owner=f"owner-{call}",
        context="test",
        metadata="{}",
        result_ttl_ms=10_000,
    )


def held(grant: Grant | None) -> Grant:
    assert grant is not None
    return grant


def expect_granted(answer: object) -> Granted:
    assert isinstance(answer, Granted)
    return answer


def lock_info(store: LockStore, name: str) -> LockInfo:
    return store.info(Resource(ResourceKind.LOCK, name))


def until(what: Callable[[], bool], *, within_s: float = 20) -> float:
    """Wait until the condition holds and return the seconds waited. Fails within a default
    lease.
    """
    return wait_until("what a test waits for", what, within_s=within_s, pause_s=0.005)


def pass_time(seconds: float) -> None:
    """Sleep, for example until a lease expires. The store's clock cannot be mocked."""
    threading.Event().wait(seconds)
