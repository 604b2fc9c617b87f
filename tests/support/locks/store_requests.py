"""Helpers for sending requests directly to a lock store and waiting for the results."""

import secrets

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
