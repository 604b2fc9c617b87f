"""The `with` and `async with` statements of locks, semaphores and multilocks.

An object holds one caller's grant. While that caller uses it, each other thread or asyncio task
that enters the object gets a copy of it, so that one object can serve a whole process.
"""

from collections.abc import Sequence
from types import TracebackType
from typing import NamedTuple, Self

from coordination.connections.django_db import guard_scopes
from coordination.exceptions import InvalidArgument, LockLost
from coordination.locks.client import caller_context, reuse
from coordination.locks.client.grant import Grant
from coordination.locks.client.holds import Hold
from coordination.locks.client.scopes import LockScope
from coordination.runtime.slots import AtomicSlot


class OpenStatement(NamedTuple):
    """An open `with` statement."""

    scope: LockScope
    holds: Sequence[Hold]


class WithStatements[G]:
    """Base class of the objects that a `with` statement acquires and releases. `as` gives `G`."""

    def __init__(self, *, guard_commits: bool) -> None:
        self._guard_commits = guard_commits
        self._statements: list[OpenStatement] = []
        """Innermost last. They nest only if the lock is reentrant."""
        self._caller: AtomicSlot[str] = AtomicSlot()
        """The caller whose statements use this object."""
        self._copies: dict[str, Self] = {}

    # What a subclass provides

    def _copy(self) -> Self:
        """Return a new object with the same names and options."""
        raise NotImplementedError

    def _is_acquired_by_other(self, caller: str) -> bool:
        """Return whether the object holds what another caller has got from `acquire()`."""
        raise NotImplementedError

    def _acquire_for_statement(self) -> G:
        raise NotImplementedError

    async def _aacquire_for_statement(self) -> G:
        raise NotImplementedError

    def _grants_of(self, acquired: G) -> Sequence[Grant]:
        raise NotImplementedError

    def _release_for_statement(self, *, has_failed: bool) -> None:
        raise NotImplementedError

    def _has_statement_to_release(self) -> bool:
        """Return whether the grant of the ending statement has yet to be released."""
        raise NotImplementedError

    async def _arelease_for_statement(self, *, has_failed: bool, is_in_transaction: bool) -> None:
        raise NotImplementedError

    # The statements. A subclass begins them in its own methods, which name the type that they give.

    def _begin_statement(self) -> G:
        own = self._claim()
        try:
            acquired = own._acquire_for_statement()
            try:
                own._open(acquired)
            except BaseException:  # from a signal handler
                own._release_for_statement(has_failed=True)
                raise
        except BaseException:
            self._retire(own)
            raise
        return acquired

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        own = self._ending() if self._copies else self
        try:
            if own._statements:
                statement = own._statements[-1]  # which keeps the holds alive
                del own._statements[-1]
                statement.scope.exit(has_failed=kind is not None)
            own._release_for_statement(has_failed=kind is not None)
        except BaseException:
            if own._has_statement_to_release():  # a signal handler can raise as that call begins
                own._release_for_statement(has_failed=True)
            raise
        finally:
            self._retire(own)

    async def _abegin_statement(self) -> G:
        own = self._claim()
        try:
            acquired = await own._aacquire_for_statement()
            scope = own._open(acquired)
        except BaseException:
            self._retire(own)
            raise
        if reuse.is_in_transaction():
            try:
                await reuse.run_in_transaction(scope.join_transactions)
            except BaseException as error:
                await self.__aexit__(type(error), error, error.__traceback__)
                raise
        return acquired

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        own = self._ending()
        statement = own._statements.pop() if own._statements else None
        if statement is not None:
            statement.scope.close(kind)
        has_failed = True
        try:
            try:
                if statement is not None and kind is None:
                    await statement.scope.await_answers()
                has_failed = kind is not None
            finally:
                await own._arelease_for_statement(
                    has_failed=has_failed,
                    is_in_transaction=statement is not None and statement.scope.is_in_transaction,
                )
        except LockLost:
            if statement is not None:
                statement.scope.has_failed = True
            raise
        finally:
            self._retire(own)

    def _open(self, acquired: G) -> LockScope:
        grants = self._grants_of(acquired)
        scope = LockScope(is_enforced=self._guard_commits)
        statement = OpenStatement(scope, [Hold.of(grant) for grant in grants])
        try:
            scope.begin(grants)
        except BaseException:
            scope.close(None)
            raise
        self._statements += [statement]
        return scope

    # One object for many callers

    def _claim(self) -> Self:
        """Return the object that holds this caller's grant: this one, unless another uses it."""
        caller = caller_context.current()
        if caller in self._copies:
            return self._copies[caller]
        if not self._is_acquired_by_other(caller) and self._caller.offer(caller) == caller:
            return self
        copy = self._copy()
        copy._caller.offer(caller)
        self._copies[caller] = copy
        return copy

    def _retire(self, own: Self) -> None:
        """Undo `_claim`, after the caller's outermost statement."""
        if not own._statements and (caller := own._caller.take()) and own is not self:
            del self._copies[caller]

    def _for_acquire(self) -> Self:
        """Return the object on which the caller's `acquire()` nests in its statements, if any."""
        return self._copies.get(caller_context.current(), self) if self._copies else self

    def _of_caller(self) -> Self:
        """Return the object with the caller's grant. It has none if the caller is a stranger."""
        return (self._find_caller() or self._copy()) if self._copies else self

    def _ending(self) -> Self:
        """Return the object whose statement the caller ends."""
        own = self._find_caller() if self._copies else self
        if own is None:
            raise InvalidArgument(
                "Several callers are inside this lock or semaphore object, and this thread or task "
                "is none of them, so nothing was released. Leave the object where it was entered, "
                "or create an object for each caller."
            )
        return own

    def _find_caller(self) -> Self | None:
        users = [self, *list(self._copies.values())]
        by_scope: dict[object, Self] = {
            each.scope: user for user in users for each in list(user._statements)
        }
        for scope in guard_scopes.anchored():  # whichever thread or task runs it now
            if scope in by_scope:
                return by_scope[scope]
        caller = caller_context.current()
        if caller in self._copies:
            return self._copies[caller]
        if self._caller.get() == caller:
            return self
        for scope in reversed(guard_scopes.current()):  # as in a `sync_to_async` call
            if scope in by_scope:
                return by_scope[scope]
        if self._is_acquired_by_other(""):
            return self
        inside = set(by_scope.values())
        return None if len(inside) > 1 else next(iter(inside), self)
