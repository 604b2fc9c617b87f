"""The `election()` function: leader election, with a fencing token for each term."""

import logging
import threading
from collections.abc import Callable, Mapping
from typing import Any, Never

from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import (
    CoordinationError,
    Deadlock,
    LockLost,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.callables import require_eager_result, require_sync_function
from coordination.kernel.names import Name
from coordination.locks.client.base_lock import BaseLock
from coordination.locks.client.grant import Grant
from coordination.locks.client.options import (
    Seconds,
    reject_unknown_options,
    validate_options,
    validate_resource,
)
from coordination.locks.client.scopes import guarding, release_after_commit
from coordination.locks.client.waiter import never_cancelled
from coordination.locks.core.types import LockInfo, ResourceKind
from coordination.runtime.retry import pause_ms

logger = logging.getLogger(__name__)

OPTIONS = ("ttl", "using", "owner", "metadata", "guard_commits")


class Election(BaseLock):
    """A candidate in a leader election. Create one with `election()`."""

    def run[T](
        self,
        work: Callable[[Grant], T],
        *,
        on_elected: Callable[[Grant], None] | None = None,
        on_deposed: Callable[[Grant, str], None] | None = None,
        stop: threading.Event | None = None,
    ) -> T | None:
        """Wait to be elected, call `work(term)`, step down, and return the result of `work`.

        `term` is a grant, whose `ensure_held()` raises LockLost once another process may lead. If
        `work` raises that error, it restarts once this candidate is elected again. Any other
        exception propagates.

        Args:
            work: The function that only the leader runs.
            on_elected: Called with the term before `work` starts.
            on_deposed: Called from another thread, with the term and the reason, as soon as
                leadership is lost. Use it to tell `work` to stop. It must return quickly.
            stop: Set this event to withdraw from the election. `run()` then returns None.

        While the store is unreachable, `run()` keeps retrying.
        """
        require_no_event_loop("run", "a thread")
        require_sync_function(work, what="work")
        failures = 0
        while stop is None or not stop.is_set():
            try:
                term = self._campaign(stop)
            except (StoreUnavailable, OutcomeUnknown, Deadlock) as error:
                failures += 1
                logger.warning(
                    "%s: could not join the election; will retry: %s", self.resource, error
                )
                wait_ms = pause_ms(failures, base_ms=200, cap_ms=5_000)
                (stop or threading.Event()).wait(wait_ms / 1000)
                continue
            failures = 0
            if term is not None:
                try:
                    finished, result = self._lead(term, work, on_elected, on_deposed)
                finally:
                    self._step_down(term)
                if finished:
                    return result
        return None

    def leader(self) -> LockInfo:
        """Return the current leader and the other candidates."""
        return self.info()

    def _campaign(self, stop: threading.Event | None) -> Grant | None:
        """Wait to be elected and return the grant, or None if `stop` was set."""
        return self._acquire(
            None, is_cancelled=stop.is_set if stop is not None else never_cancelled
        )

    def _lead[T](
        self,
        term: Grant,
        work: Callable[[Grant], T],
        on_elected: Callable[[Grant], None] | None,
        on_deposed: Callable[[Grant, str], None] | None,
    ) -> tuple[bool, T | None]:
        """Run `work` as the leader for one term.

        Return `(True, result)` if `work` finished, or `(False, None)` if it raised LockLost because
        leadership was lost.
        """
        if on_deposed is not None:
            term.when_lost(lambda reason: on_deposed(term, reason))
        try:
            with guarding(term, is_enabled=self._options.guard_commits):
                if on_elected is not None:
                    on_elected(term)
                return True, require_eager_result(work(term), what="work")
        except LockLost:
            if term.lost is None:
                raise  # a different lock was lost
            return False, None

    def _step_down(self, term: Grant) -> None:
        self.grant = None
        try:
            release_after_commit(term)
        except CoordinationError as error:
            logger.warning(
                "Could not step down from %r; the term ends when its lease expires: %s", term, error
            )


def election(
    name: Name,
    *,
    ttl: Seconds | None = None,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    guard_commits: bool = True,
    **unknown: Never,
) -> Election:
    """Return a candidate for a leader election. The store is not contacted until `run()`.

    A live leader stays in office until its work is done.

    Args:
        name: As for `lock()`. A lock with the same name is unrelated.
        ttl: Seconds after which a frozen leader is replaced. Defaults to LOCKS["TTL"].

    The other options are those of `lock()`. Raises InvalidName, InvalidArgument or
    NotSupportedByStore.
    """
    options = {
        "ttl": ttl,
        "using": using,
        "owner": owner,
        "metadata": metadata,
        "guard_commits": guard_commits,
        **unknown,
    }
    resource = validate_resource(ResourceKind.ELECTION, name)
    reject_unknown_options(ResourceKind.ELECTION, options, OPTIONS)
    validated = validate_options(
        resource, {**options, "max_hold": None}, known=(*OPTIONS, "max_hold")
    )
    return Election(resource, validated)
