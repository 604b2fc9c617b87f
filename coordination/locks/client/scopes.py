"""The code that runs under a lock, whose transactions the lock attaches to.

That is the body of a `with` statement, or what follows `acquire()` up to `release()`.
"""

import asyncio
import weakref
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, cast

from coordination.connections.django_db import guard_scopes, guarded_writes, transaction_events
from coordination.exceptions import CoordinationError
from coordination.locks.client import (
    hook_scopes,  # noqa: F401 - it registers itself
    thread_calls,
)
from coordination.locks.client.grant import UNCONFIRMED, Grant
from coordination.locks.client.holds import LATE_REASON, STATEMENT, Hold
from coordination.locks.client.release import arelease_grants, lost_error, release_grant
from coordination.locks.core.types import Resource
from coordination.runtime import clock
from coordination.runtime.anchors import Anchor

_ABANDONING = (asyncio.CancelledError, TimeoutError, BaseExceptionGroup)
"""The exceptions with which async code stops waiting for work that may go on in a thread."""


class LockScope:
    """Implements `guard_scopes.Scope`. It ends with the last reference to its grants."""

    def __init__(self, *, is_enforced: bool, is_explicit: bool = False) -> None:
        """Create a scope without grants. `is_explicit` means that it is one of `acquire()`."""
        self.is_explicit = is_explicit
        self.acquiring: weakref.ref[Any] | None = None
        """The coroutine of `aacquire()`, while the scope waits for its grants."""
        self.is_abandoned = False
        self.has_failed = False
        self.anchors: Sequence[Anchor] = ()
        self.is_in_transaction = False
        """Whether async code has entered the statement inside its caller's transaction."""
        self.is_enforced = is_enforced
        # A context must not keep a forgotten grant alive, which would go on being renewed.
        self._references: list[weakref.ref[Grant]] = []
        self._ended_holds: Sequence[Hold] | None = None
        self._left_running: Sequence[Future[Any]] = ()
        self.first_lock = 0

    def begin(self, grants: Sequence[Grant]) -> None:
        """Guard the current context with these grants."""
        self._references = [weakref.ref(grant) for grant in grants]
        for grant in grants:
            grant.acquisition.scope = self
        if self.is_explicit or guard_scopes.may_be_guarded():
            self.first_lock = hash(grants[0].resource)
            self._replace_lost({(grant.store, grant.resource) for grant in grants})
        self.resume()

    def _replace_lost(self, locks: set[tuple[str, Resource]]) -> None:
        """Leave the scope of an earlier `acquire()` of these locks, if it has lost one of them."""
        for earlier in cast("Sequence[LockScope]", guard_scopes.explicit(self.first_lock)):
            if earlier is not self:
                lost = [grant for grant in earlier.grants if not grant.is_in_store]
                if any((grant.store, grant.resource) in locks for grant in lost):
                    guard_scopes.leave(earlier)

    @property
    def is_open(self) -> bool:
        if self._ended_holds is None:
            for reference in self._references:
                # A signal handler may have interrupted `close`, but not the release.
                if (grant := reference()) is not None and not grant.has_left_store:
                    return True
        elif self._left_running:
            return not all(call.done() for call in self._left_running)
        return self.acquiring is not None and self.acquiring() is not None

    @property
    def grants(self) -> list[Grant]:
        """The grants that the code still uses."""
        return [grant for reference in self._references if (grant := reference()) is not None]

    @property
    def _holds(self) -> Sequence[Hold]:
        if self._ended_holds is not None:
            return self._ended_holds
        return [Hold.of(grant) for grant in self.grants]

    def resume(self) -> None:
        """Guard the transactions of the current context, in which the statement's code runs."""
        guarded_writes.install()
        thread_calls.install()
        guard_scopes.enter(self)
        if asyncio._get_running_loop() is None:
            self._attach_to_open_transactions()

    def suspend(self) -> None:
        """Leave the current context, because the remaining work is a lazy result."""
        guard_scopes.leave(self)

    def join_transactions(self) -> None:
        """Attach the scope of async code. This runs in the thread of its caller's transaction."""
        connections = self._attach_to_open_transactions()
        self.is_in_transaction = bool(connections)
        for hold in self._holds:
            keep_until_commit(hold, connections)

    def _attach_to_open_transactions(self) -> list[Any]:
        connections = guard_scopes.open_transactions()
        for connection in connections:
            self.attach(connection)
            block = transaction_events.group_of(connection)
            for hold in self._holds:
                session = getattr(hold.grant.lock_store, "pinning_session", None)
                if block is not None and session is not None:
                    block.note_acquisition(session.using)  # its last holder may be in mid-commit
        return connections

    def attach(self, connection: Any) -> None:
        for hold in self._holds:
            hold.attach(connection, is_enforced=self.is_enforced)

    def refuse_if_released(self, connection: Any) -> None:
        for hold in self._holds:
            if self.is_enforced and hold.has_ended:
                hold.refuse_transaction(connection)

    def require_held(self, *, may_have_lapsed: bool) -> None:
        for hold in self._holds if self.is_enforced else ():
            if hold.has_ended:
                raise hold.refusal(LATE_REASON)
            if reason := certain_loss(hold) if may_have_lapsed else _loss(hold):
                raise hold.refusal(reason)

    def check_holders(self) -> None:
        for hold in self._holds if self.is_enforced else ():
            if hold.is_wanted and hold.grant.is_in_store:
                hold.grant.check_holders()

    def exit(self, *, has_failed: bool) -> None:
        """End a `with` statement. Raises CommitRefused if its open transaction cannot commit."""
        try:
            connections = self._attach_to_open_transactions()
        finally:
            self.close(None)
        if has_failed:
            return
        if connections:
            self.require_held(may_have_lapsed=True)
        else:
            for hold in self._holds:
                _loss(hold)  # which waits for the store's answer. The release reports it.

    async def await_answers(self) -> None:
        """Wait until the store has said whether it still has the scope's unconfirmed grants."""
        for hold in () if self.is_in_transaction else self._holds:
            await hold.grant.await_answer()

    def close(self, kind: type[BaseException] | None) -> None:
        """Stop attaching. `kind` is the class of the exception that ends async code."""
        self.has_failed = kind is not None
        if kind is not None:
            # LockTimeout is a TimeoutError too.
            has_timed_out = issubclass(kind, _ABANDONING) and not issubclass(
                kind, CoordinationError
            )
            self.is_abandoned = has_timed_out or guard_scopes.has_gathered_task(self)
        self._left_running = thread_calls.left_running(self)
        self._ended_holds = self._holds
        for call in self._left_running:
            for hold in self._ended_holds:
                hold.keep_for(call)
        for grant in self.grants:
            grant.acquisition.scope = None
        guard_scopes.leave(self)

    def remove(self, grants: Sequence[Grant], kind: type[BaseException] | None) -> None:
        """Stop attaching these grants. With the last one, end the scope of an `acquire()`."""
        others = [grant for grant in self.grants if grant not in grants]
        if others or not self.is_explicit:
            self._references = [weakref.ref(grant) for grant in others]
        else:
            self.close(kind)


def release_after_commit(grant: Grant) -> None:
    """Release the grant now, or after the last transaction that is attached to it.

    Raises LockLost if the lock was lost, unless a transaction of this thread is still open. Its
    commit checks the lock.
    """
    if grant.released:
        return
    hold = Hold.of(grant)
    connections = guard_scopes.open_transactions()
    keep_until_commit(hold, connections)
    if hold.finish(STATEMENT):
        release_grant(hold.grant)
    elif not connections:
        _leave_behind([hold])


async def arelease_after_commit(grants: Sequence[Grant], *, is_in_transaction: bool) -> None:
    """Async version of `release_after_commit()`. A cancellation does not stop it."""
    holds = [Hold.of(grant) for grant in grants if not grant.released]
    ended = [hold for hold in holds if hold.finish(STATEMENT)]
    kept = [hold for hold in holds if hold not in ended]
    try:
        if not is_in_transaction:
            _leave_behind(kept)
        for hold in kept:
            if reason := certain_loss(hold):
                raise lost_error(hold.grant, reason)
    finally:
        if ended:
            await arelease_grants([hold.grant for hold in ended])


def keep_until_commit(hold: Hold, connections: Sequence[Any], *, is_enforced: bool = False) -> None:
    """Keep the lock until the transactions of these connections have ended."""
    for connection in connections:
        if guard := hold.attach(connection, is_enforced=is_enforced):
            guard.detach_among_hooks(connection)


def _leave_behind(holds: Sequence[Hold]) -> None:
    """Leave grants to work that goes on without the caller. Raises LockLost."""
    for hold in holds:
        hold.grant.use.is_left_behind = True
    for hold in holds:
        if hold.is_wanted and (reason := hold.grant.known_loss):
            raise lost_error(hold.grant, reason)


def _loss(hold: Hold) -> str | None:
    return hold.grant.lost if hold.is_wanted else None


def certain_loss(hold: Hold) -> str | None:
    """Return why no commit can succeed. A lease that has lapsed is left to the commit."""
    has_lapsed = clock.monotonic() >= hold.grant.trusted_until
    reason = None if has_lapsed or not hold.is_wanted else hold.grant.known_loss
    return None if reason == UNCONFIRMED else reason


@contextmanager
def guarding(grant: Grant, *, is_enabled: bool = True) -> Iterator[None]:
    """Guard the transactions of a function that Concord runs under a grant."""
    scope = LockScope(is_enforced=is_enabled)
    try:
        scope.begin([grant])
        yield
    finally:
        scope.close(None)
