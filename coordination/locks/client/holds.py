"""Keeps a lock until its caller has released it, and the work that needs it has ended.

That work is each transaction attached to the lock, and each call that still runs in a thread.

The next holder must see this holder's writes, and no transaction may commit after the release.
While a transaction of this thread keeps the lock, the thread may enter it again. Otherwise the
thread would wait for itself.
"""

import logging
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from coordination import runtime
from coordination.connections.django_db import commit_guards, transaction_events
from coordination.connections.django_db.commit_guards import StoredLease
from coordination.connections.django_db.errors import CommitRefused
from coordination.connections.django_db.transaction_events import EndCallback
from coordination.exceptions import CoordinationError
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.release import release_grant
from coordination.locks.core.types import Resource
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import upcalls

logger = logging.getLogger(__name__)


class _StatementUser:
    pass


STATEMENT: Final = _StatementUser()
"""Among the users of a hold, this stands for the code that has acquired the lock."""
LATE_REASON: Final = "it was released when the async code that held it was cancelled or failed"
_REMEDY: Final = (
    "Repeat the work under a new lock, or pass guard_commits=False to commit regardless."
)
# A background task cannot be told from a task that the statement was going to await.
_LATE_REMEDY: Final = (
    "If this is a background task that does not need the lock, start it before the statement, or "
    "with asyncio.create_task(coroutine, context=contextvars.Context()). Otherwise repeat the work "
    "under a new lock."
)


class Hold:
    """A grant, and its users: the code that has acquired it, transactions and thread calls."""

    def __init__(self, grant: Grant) -> None:
        self._mutex = runtime.mutex()
        self._users: set[object] = {STATEMENT}
        self._last_user: weakref.ref[object] | None = None
        self.was_given_up = False
        """Whether the latest caller has ended its use with `release()`."""
        self.replace_grant(grant)

    @staticmethod
    def of(grant: Grant) -> Hold:
        """Return the grant's hold, which lives for as long as a user refers to it."""
        hold: Hold | None = None if grant.use.hold is None else grant.use.hold()
        if hold is None:
            with grant._mutex:  # a grant from `acquire()` can meet two threads' transactions
                hold = (grant.use.hold and grant.use.hold()) or Hold(grant.stored)
        return hold

    def replace_grant(self, grant: Grant) -> None:
        """Hold this grant, such as the exclusive one that replaces a shared one."""
        self.grant = grant
        grant.use.hold = weakref.ref(self)

    @property
    def is_wanted(self) -> bool:
        """Return False in a forked child."""
        return not self.grant.is_inherited

    @property
    def has_ended(self) -> bool:
        """Return whether the last user has left, so that the lock is or will be released."""
        return self._last_user is not None

    @property
    def has_statement(self) -> bool:
        """Return whether the code that has acquired the lock still uses it."""
        return STATEMENT in self._users

    def attach(self, connection: Any, *, is_enforced: bool) -> LockGuard | None:
        """Keep the lock for the connection's transaction. Return None if that is too late."""
        if self.has_ended or not self.is_wanted:
            return None
        guard = commit_guards.of(connection).get(self)
        if not isinstance(guard, LockGuard):
            guard = LockGuard(self, connection)
            with self._mutex:
                if self._last_user is not None:
                    return None
                self._users.add(guard)
        guard.is_enforced |= is_enforced
        return guard

    def keep_for(self, call: Future[Any]) -> None:
        """Keep the lock until a call in another thread has returned."""
        with self._mutex:
            if self.has_ended or not self.is_wanted:
                return
            self._users.add(call)
        call.add_done_callback(self._end_call)

    def _end_call(self, call: Future[Any]) -> None:
        if self.finish(call):
            lease_renewer.release_later(self.grant)  # this may be the event loop's thread

    def refuse_transaction(self, connection: Any) -> None:
        """Keep a transaction that has begun after the release from committing."""
        guard = LockGuard(self, connection)
        guard.reason = LATE_REASON
        guard.is_enforced = True

    def can_enter(self) -> bool:
        """Return whether only transactions keep the lock, and the thread can see their writes."""
        users = list(self._users)
        if not users or STATEMENT in users or not self.grant.is_in_store:
            return False
        return not any(isinstance(user, LockGuard) and user.has_left_thread for user in users)

    def enter(self) -> bool:
        """Use the grant for another acquisition. Return False if that is not possible."""
        with self._mutex:
            if not self._users or STATEMENT in self._users:
                return False
            self._users.add(STATEMENT)
        self.grant.use.is_left_behind = False
        self.was_given_up = False
        return True

    def finish(self, user: object) -> bool:
        """Remove a user. Return whether it was the last, and so must release the grant."""
        with self._mutex:
            self._users.discard(user)
            if not self._users and self._last_user is None:
                self._last_user = weakref.ref(user)
            return self._last_user is not None and self._last_user() is user

    def refusal(self, reason: str | None) -> CommitRefused:
        """Record a refused commit, and return its error."""
        grant = self.grant
        upcalls.record_refused_commit(grant)
        remedy = _LATE_REMEDY if reason == LATE_REASON else _REMEDY
        return CommitRefused(
            f"{grant.resource} was lost, so the transaction that ran under it cannot commit: "
            f"{reason}. {remedy}",
            name=grant.name,
            store=grant.store,
            reason=reason,
        )


class LockGuard(EndCallback):
    """A hold's attachment to one transaction. It implements `CommitGuard`."""

    def __init__(self, hold: Hold, connection: Any) -> None:
        super().__init__(None, connection)
        self.hold = hold
        self.is_enforced = False
        """False with `guard_commits=False`, with which the transaction only delays the release."""
        self.reason: str | None = None
        """Set if the transaction has begun after the release."""
        self._hooks = 0
        self.has_ended = False
        self._guards = commit_guards.of(connection)
        self._of_thread = _thread_guards.of(hold.grant.lock_store, hold.grant.resource)
        transaction_events.subscribe_to_end(connection, self)
        self._guards[hold] = self
        self._of_thread.add(self)

    def __call__(self) -> None:
        """Detach from the transaction, whose work is committed or rolled back."""
        if self.has_ended:
            return
        if self._guards.get(self.hold) is self:
            del self._guards[self.hold]
        if self.hold.finish(self):
            try:
                release_grant(self.hold.grant)
            except CoordinationError as error:
                # The commit cannot be undone, and the remaining on_commit callbacks must still run.
                logger.warning(
                    "Could not release %r after its transaction: %s", self.hold.grant, error
                )
        self.has_ended = True  # last, so that a call which a signal interrupts is repeated

    def detach_among_hooks(self, connection: Any) -> None:
        """Detach after the `on_commit` hooks that are registered by now, and before later ones."""
        if connection.in_atomic_block:
            self._hooks += 1
            connection.on_commit(partial(self._run_hook, self._hooks))

    def _run_hook(self, number: int) -> None:
        if number == self._hooks:  # otherwise the lock was entered again
            self()

    def ends_with(self, sid: str) -> bool:
        # An exit stack can keep the statement open, and the work after the rollback needs the lock.
        return super().ends_with(sid) and (self.has_ended or not self.hold.has_statement)

    def end_in_test_case(self) -> None:
        """Detach, unless that is left to a hook, which the test may run."""
        if not self._hooks:
            self()

    @property
    def applies(self) -> bool:
        if self.has_ended or not self.is_enforced:
            return False
        return self.reason is not None or self.hold.is_wanted

    @property
    def lost(self) -> str | None:
        return self.reason or self.hold.grant.lost

    def lease_in(self, using: str) -> StoredLease | None:
        grant = self.hold.grant
        session = getattr(grant.lock_store, "pinning_session", None)
        if session is None or session.using != using or self.reason is not None:
            return None
        return StoredLease(
            session=session,
            kind=grant.resource.kind,
            name=grant.resource.name,
            call=grant.request.id,
            token=grant.token,
        )

    def refuse(self, reason: str | None) -> CommitRefused:
        if reason is None and self.lost is None:
            self.hold.grant.mark_removed()
        return self.hold.refusal(self.lost)


class _ThreadGuards:
    """The guards of each thread's transactions, by lock."""

    def __init__(self) -> None:
        self._local = threading.local()
        runtime.register(after_patch=self._make_greenlet_local)

    def _make_greenlet_local(self) -> None:
        by_lock = self.by_lock
        self._local = threading.local()
        self._local.by_lock = by_lock

    @property
    def by_lock(self) -> weakref.WeakValueDictionary[object, weakref.WeakSet[LockGuard]]:
        try:
            return self._local.by_lock  # type: ignore[no-any-return]
        except AttributeError:
            self._local.by_lock = weakref.WeakValueDictionary()  # each guard keeps its set alive
            return self.by_lock

    def of(self, store: LockStore, resource: Resource) -> weakref.WeakSet[LockGuard]:
        return self.by_lock.setdefault((store, resource), weakref.WeakSet())


_thread_guards = _ThreadGuards()


def kept_by_thread(
    store: LockStore, resource: Resource, fits: Callable[[Hold], bool]
) -> Hold | None:
    """Return a hold that a transaction of this thread keeps, and that the thread may enter."""
    for guard in list(_thread_guards.by_lock.get((store, resource), ())):
        if not guard.has_ended and fits(guard.hold) and guard.hold.can_enter():
            return guard.hold
    return None


def delayed_releases() -> set[LockGuard]:
    """Return the callbacks with which this thread's open transactions will release their locks."""
    return {guard for guards in list(_thread_guards.by_lock.values()) for guard in guards}
