"""The `semaphore()` function: a named lock that a limited number of callers can hold at once."""

from collections.abc import Mapping
from typing import Any, Never

from coordination.kernel.names import Name
from coordination.locks.client.base_lock import BaseLock
from coordination.locks.client.options import (
    DEFAULT,
    LOCK_OPTIONS,
    Seconds,
    validate_count,
    validate_options,
    validate_resource,
)
from coordination.locks.core.types import LockMode, ResourceKind

OPTIONS = tuple(option for option in LOCK_OPTIONS if option != "shared")


class Semaphore(BaseLock):
    """A named distributed semaphore. Each `with` statement holds one permit."""


def semaphore(  # noqa: PLR0913
    name: Name,
    permits: int,
    *,
    ttl: Seconds | None = None,
    wait: Seconds | None = DEFAULT,
    renew: bool = True,
    max_hold: Seconds | None = DEFAULT,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    guard_commits: bool = True,
    **unknown: Never,
) -> Semaphore:
    """Return a distributed semaphore. The store is not contacted until a permit is acquired.

    Each permit is a lease, and releasing it twice raises an error. `permits` applies to this call
    only: the caller waits until fewer than that many permits are held.

    Args:
        name: As for `lock()`. A lock with the same name is unrelated.
        permits: The maximum number of holders, from 1 to 10,000.

    The other options are those of `lock()`. Raises InvalidName, InvalidArgument or
    NotSupportedByStore.
    """
    options = {
        "ttl": ttl,
        "wait": wait,
        "renew": renew,
        "max_hold": max_hold,
        "using": using,
        "owner": owner,
        "metadata": metadata,
        "guard_commits": guard_commits,
        **unknown,
    }
    resource = validate_resource(ResourceKind.SEMAPHORE, name)
    limit = validate_count(permits, what="permits")
    return Semaphore(
        resource,
        validate_options(resource, options, known=OPTIONS, mode=LockMode.PERMIT, limit=limit),
    )
