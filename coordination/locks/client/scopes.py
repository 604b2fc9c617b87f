"""One `with` statement of a lock, which attaches the lock to the transactions that it meets."""

import asyncio
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from coordination.connections.django_db import guard_scopes, transaction_events
from coordination.exceptions import CoordinationError
from coordination.locks.client.grant import Grant
from coordination.locks.client.holds import LATE_REASON, STATEMENT, Hold
from coordination.locks.client.release import arelease_grants, lost_error, release_grant
from coordination.runtime import clock
from coordination.runtime.anchors import Anchor

_ABANDONING = (asyncio.CancelledError, TimeoutError, BaseExceptionGroup)
"""The exceptions with which async code stops waiting for work that may go on in a thread."""


class LockScope:
    """Implements `guard_scopes.Scope`. Its creator must keep the holds alive until `close`."""

    def __init__(self, holds: Sequence[Hold], *, is_enforced: bool) -> None:
        self.is_abandoned = False
        self.has_failed = False
        self.anchors: Sequence[Anchor] = ()
        self.is_in_transaction = False
        """Whether async code has entered the statement inside its caller's transaction."""
        self._is_enforced = is_enforced
        # A context must not keep a forgotten grant alive, which would go on being renewed.
        self._references = [weakref.ref(hold) for hold in holds]
        self._ended_holds: Sequence[Hold] | None = None

    @property
    def is_open(self) -> bool:
        # A signal handler may have interrupted `close`, but not the release.
        return self._ended_holds is None and not all(hold.has_ended for hold in self._holds)

    @property
    def _holds(self) -> list[Hold]:
        return [hold for reference in self._references if (hold := reference()) is not None]

    def resume(self) -> None:
        """Guard the transactions of the current context, in which the statement's code runs."""
        guard_scopes.enter(self)
        if asyncio._get_running_loop() is None:
            self._attach_to_open_transactions()

    def suspend(self) -> None:
        """Leave the current context, because the remaining work is a lazy result."""
        guard_scopes.leave(self)

    def join_transactions(self) -> None:
        """Attach an `async with` statement. This runs in the thread of its caller's transaction."""
        connections = self._attach_to_open_transactions()
        self.is_in_transaction = bool(connections)
        for hold in self._holds:
            _keep_until_commit(hold, connections)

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
            hold.attach(connection, is_enforced=self._is_enforced)

    def refuse_if_released(self, connection: Any) -> None:
        for hold in self._holds:
            if self._is_enforced and hold.has_ended:
                hold.refuse_transaction(connection)

    def require_held(self, *, may_have_lapsed: bool) -> None:
        for hold in self._holds if self._is_enforced else ():
            if hold.has_ended:
                raise hold.refusal(LATE_REASON)
            if reason := _certain_loss(hold) if may_have_lapsed else _known_loss(hold):
                raise hold.refusal(reason)

    def exit(self, *, has_failed: bool) -> None:
        """End a `with` statement. Raises CommitRefused if its open transaction cannot commit."""
        try:
            connections = self._attach_to_open_transactions()
        finally:
            self.close(None)
        if connections and not has_failed:
            self.require_held(may_have_lapsed=True)

    def close(self, kind: type[BaseException] | None) -> None:
        """Stop attaching. `kind` is the class of the exception that ends an `async with`."""
        self.has_failed = kind is not None
        if kind is not None and not issubclass(kind, CoordinationError):  # such as LockTimeout
            self.is_abandoned = issubclass(kind, _ABANDONING)
        self._ended_holds = self._holds
        guard_scopes.leave(self)


def release_after_commit(grant: Grant) -> None:
    """Release the grant now, or after the last transaction that is attached to it.

    Raises LockLost if the lock was lost, unless a transaction of this thread is still open. Its
    commit checks the lock.
    """
    hold = Hold.of(grant)
    connections = guard_scopes.open_transactions()
    _keep_until_commit(hold, connections)
    if hold.finish(STATEMENT):
        release_grant(hold.grant)
    elif not connections:
        _leave_behind([hold])


async def arelease_after_commit(grants: Sequence[Grant], *, is_in_transaction: bool) -> None:
    """Async version of `release_after_commit()`. A cancellation does not stop it."""
    holds = [Hold.of(grant) for grant in grants]
    ended = [hold for hold in holds if hold.finish(STATEMENT)]
    kept = [hold for hold in holds if hold not in ended]
    try:
        if not is_in_transaction:
            _leave_behind(kept)
        for hold in kept:
            if reason := _certain_loss(hold):
                raise lost_error(hold.grant, reason)
    finally:
        if ended:
            await arelease_grants([hold.grant for hold in ended])


def _keep_until_commit(hold: Hold, connections: Sequence[Any]) -> None:
    for connection in connections:
        if guard := hold.attach(connection, is_enforced=False):
            guard.detach_among_hooks(connection)


def _leave_behind(holds: Sequence[Hold]) -> None:
    """Leave grants to transactions that go on without the caller. Raises LockLost."""
    for hold in holds:
        hold.grant.use.is_left_behind = True
    for hold in holds:
        if reason := _known_loss(hold):
            raise lost_error(hold.grant, reason)


def _known_loss(hold: Hold) -> str | None:
    return hold.grant.lost if hold.is_wanted else None


def _certain_loss(hold: Hold) -> str | None:
    """Return why no commit can succeed. A lease that has lapsed is left to the commit."""
    has_lapsed = clock.monotonic() >= hold.grant.trusted_until
    return None if has_lapsed else _known_loss(hold)


@contextmanager
def guarding(grant: Grant, *, is_enabled: bool = True) -> Iterator[None]:
    """Guard the transactions of a function that Concord runs under a grant."""
    hold = Hold.of(grant)
    scope = LockScope([hold], is_enforced=is_enabled)
    try:
        scope.resume()
        yield
    finally:
        scope.close(None)
