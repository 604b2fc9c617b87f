"""The cases of Concord's locks on every store, through the public API."""

from functools import partial
from types import TracebackType

from bench.harness.addresses import require_store
from bench.locks.case_names import (
    CONCORD,
    CONCORD_PAIR,
    CONCORD_POSTGRESQL,
    CONCORD_SQLITE,
    CONCORD_ZOOKEEPER,
    UNGUARDED,
)
from bench.locks.implementation import LEASE_S, WAIT_S, Hold, LockImplementation
from coordination import lock


class _AcquireRelease:
    """Calls `acquire` and `release` without lease renewal."""

    def __init__(self, name: str) -> None:
        self._lock = lock(name, ttl=LEASE_S, wait=WAIT_S, renew=False, using="redis")

    def __enter__(self) -> None:
        if self._lock.acquire() is None:
            raise RuntimeError("still busy")

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._lock.release()


def _on(alias: str, *, guard_commits: bool = True) -> Hold:
    require_store(alias)
    return partial(lock, ttl=LEASE_S, wait=WAIT_S, using=alias, guard_commits=guard_commits)


ON_REDIS = (
    LockImplementation(name=CONCORD, make=partial(_on, "redis")),
    LockImplementation(name=CONCORD_PAIR, make=lambda: _AcquireRelease),
)
ON_POSTGRESQL = LockImplementation(name=CONCORD_POSTGRESQL, make=partial(_on, "database"))
UNGUARDED_ON_POSTGRESQL = LockImplementation(
    name=UNGUARDED, make=partial(_on, "database", guard_commits=False)
)
ON_SQLITE = LockImplementation(name=CONCORD_SQLITE, make=partial(_on, "sqlite"))
ON_ZOOKEEPER = LockImplementation(
    name=CONCORD_ZOOKEEPER, make=partial(_on, "zookeeper"), chunk_s=0.1
)
