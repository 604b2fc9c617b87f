"""Builds the request to acquire a lock, with a unique id and the caller's identity."""

import secrets
from itertools import count

from coordination import runtime
from coordination.locks.client import caller_context
from coordination.locks.client.options import LockOptions
from coordination.locks.core.types import RESULT_TTL_MS, LockRequest, Resource
from coordination.runtime.process_identity import identity
from coordination.runtime.task_names import current_task_name, program_name


def build_request(
    resource: Resource, options: LockOptions, *, is_held_here: bool = False
) -> LockRequest:
    """Return a new request for the resource on behalf of the current thread or task.

    With `is_held_here`, the grant stays in this process, and so may end with it.
    """
    request_id = _request_ids.next()
    return LockRequest(
        resource=resource,
        id=request_id,
        mode=options.mode,
        limit=options.limit,
        ttl_ms=options.ttl_ms,
        owner=options.owner or _default_owner(request_id),
        context=caller_context.current(),
        metadata=options.metadata,
        result_ttl_ms=RESULT_TTL_MS,
        grace_ms=options.grace_ms if is_held_here else None,
    )


def _default_owner(request_id: str) -> str:
    unique = f"{identity()}:{request_id[10:]}"
    name = current_task_name() or program_name()
    return f"{name}@{unique}" if name else unique


class _RequestIds:
    """Generates request ids from a random prefix and a counter, which is faster than random ids."""

    def __init__(self) -> None:
        self._reset()
        runtime.register(after_fork=self._reset)

    def _reset(self) -> None:
        self._prefix = secrets.token_hex(8)
        self._numbers = count(1)

    def next(self) -> str:
        """Return an id that is unique across all processes."""
        runtime.check_fork()
        return f"{self._prefix}{next(self._numbers):08x}"


_request_ids = _RequestIds()
