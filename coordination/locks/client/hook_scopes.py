"""Guards the writes of `on_commit` hooks with the locks that their transaction still keeps.

A lock inside `atomic()` is released after the hooks that its code has registered. Those hooks are
therefore under the lock, as they are if the lock is outside `atomic()`.
"""

from collections.abc import Callable, Sequence
from typing import Any

from coordination.connections.django_db import commit_guards, guard_scopes, transaction_events
from coordination.locks.client import holds
from coordination.locks.client.holds import LockGuard
from coordination.runtime.anchors import Anchor


class HookScope:
    """Implements `guard_scopes.Scope` for one transaction's hooks."""

    is_explicit = False
    is_enforced = True
    is_abandoned = False
    has_failed = False
    first_lock = 0

    def __init__(self, guards: Sequence[LockGuard]) -> None:
        self.anchors: Sequence[Anchor] = ()
        self.guards = guards

    @property
    def is_open(self) -> bool:
        return any(guard.applies for guard in self.guards)

    def attach(self, connection: Any) -> None:
        for guard in self.guards:
            if guard.applies:
                guard.hold.attach(connection, is_enforced=True)

    def refuse_if_released(self, connection: Any) -> None:
        """Do nothing, because a hook cannot be abandoned."""

    def check_holders(self) -> None:
        for guard in self.guards:
            if guard.applies:
                guard.hold.grant.check_holders()

    def require_held(self, *, may_have_lapsed: bool) -> None:
        if not may_have_lapsed:
            commit_guards.require_held(self.guards)


def _run_under_kept_locks(run: Callable[[], object]) -> None:
    guards = [guard for guard in holds.delayed_releases() if guard.applies]
    kept = [guard for guard in guards if not (guard.reason or guard.hold.has_statement)]
    if not kept:
        run()
        return
    scope = HookScope(kept)
    try:
        guard_scopes.enter(scope)
        run()
    finally:
        scope.guards = ()
        guard_scopes.leave(scope)


transaction_events.around_hooks(_run_under_kept_locks)
