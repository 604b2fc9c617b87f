"""`lock(name, reentrant=True)`: a lock that its thread, greenlet or asyncio task may nest.

The store sees one grant. Each acquisition gets an entry of its own, and the last entry to be
released releases the grant, so a repeated `release()` cannot unlock an outer block.
"""

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import InvalidArgument, NotOwner
from coordination.locks.client import caller_context, explicit_calls
from coordination.locks.client.base_lock import BaseLock
from coordination.locks.client.grant import Grant
from coordination.locks.client.nested_grant import NestedGrant
from coordination.locks.client.options import LockOptions
from coordination.locks.client.reuse import release_unused
from coordination.locks.client.waiter import never_cancelled
from coordination.locks.core.types import LockMode, Resource

_held: Final = weakref.WeakValueDictionary[tuple[str, str, Resource], Grant]()
"""The reentrant grants, by caller, store and resource."""


class GrantEntry(NestedGrant):
    """One acquisition of a reentrant lock. It shares the token, lease and state of its grant."""

    def __init__(self, grant: Grant, context: str) -> None:
        super().__init__(grant)
        self.context = context
        self.key = object()
        """Stands for this entry in the grant's `use`, which must not keep it alive."""

    @property
    def released(self) -> bool:
        """Whether this acquisition was released. Others may still hold the lock."""
        return self._released or self.key not in self.use.entries

    def release(self) -> None:
        """Release this acquisition, and with the last one, the lock."""
        require_no_event_loop("release", "arelease")
        with self._releasing() as is_last:
            if is_last:
                super().release()

    async def arelease(self) -> None:
        """Async version of `release()`."""
        with self._releasing() as is_last:
            if is_last:
                await super().arelease()

    @contextmanager
    def _releasing(self) -> Iterator[bool]:
        """End this entry, unless the store does not respond, after which the caller may retry."""
        if self.released:
            raise self.not_owner_error("was already released")
        try:
            yield len(self.use.entries) == 1
        except NotOwner:
            self._end()
            raise
        self._end()

    def _end(self) -> None:
        self.use.entries -= {self.key}
        explicit_calls.stop_guarding(self)


class Reentrancy(BaseLock):
    """Lets a lock's holder acquire it again, through this object or another reentrant one."""

    def __init__(self, resource: Resource, options: LockOptions) -> None:
        super().__init__(resource, options)
        self._entries: list[GrantEntry] = []
        """This object's acquisitions, innermost last."""
        self._statement_entries: list[GrantEntry] = []
        """Those of its `with` blocks, even if they were released inside the block."""

    def _acquire(
        self,
        wait_s: float | None,
        *,
        is_cancelled: Callable[[], bool] = never_cancelled,
        is_with_statement: bool = False,
    ) -> Grant | None:
        require_no_event_loop("acquire", "aacquire")
        context = caller_context.current()
        grant = self._held_grant(context) or super()._acquire(
            wait_s, is_cancelled=is_cancelled, is_with_statement=is_with_statement
        )
        return grant and self._enter(grant, context, is_with_statement=is_with_statement)

    async def _aacquire(
        self, wait_s: float | None, *, is_with_statement: bool = False
    ) -> Grant | None:
        context = caller_context.current()
        grant = self._held_grant(context) or await super()._aacquire(
            wait_s, is_with_statement=is_with_statement
        )
        return grant and self._enter(grant, context, is_with_statement=is_with_statement)

    def _release_for_statement(self, *, has_failed: bool) -> None:
        if not self._statement_entries:
            return  # `@locked` leaves again if leaving has raised
        try:
            self._leave_statement(has_failed=has_failed)
            super()._release_for_statement(has_failed=has_failed)
        finally:
            self._show_innermost()

    def _has_statement_to_release(self) -> bool:
        return len(self._statement_entries) > len(self._statements)

    async def _arelease_for_statement(self, *, has_failed: bool, is_in_transaction: bool) -> None:
        try:
            self._leave_statement(has_failed=has_failed)
            await super()._arelease_for_statement(
                has_failed=has_failed, is_in_transaction=is_in_transaction
            )
        finally:
            self._show_innermost()

    def _held_grant(self, context: str) -> Grant | None:
        """Return the caller's grant, if it has one. Raises LockLost if that grant is lost."""
        if any(each.context != context and not each.released for each in self._entries):
            raise self._reentry_error("held")
        grant = _held.get((context, self.store, self.resource))
        if grant is None or grant.released or not grant.use.entries:
            return None
        grant.raise_if_lost()
        if grant.request.mode is LockMode.SHARED and self._options.mode is not LockMode.SHARED:
            raise InvalidArgument(
                f"{self.resource} is held with shared=True by this caller, which would wait for "
                "itself. Acquire the exclusive lock first.",
                name=self.name,
            )
        return grant

    def _enter(self, grant: Grant, context: str, *, is_with_statement: bool) -> Grant:
        try:
            entry = GrantEntry(grant, context)
            _held[context, self.store, self.resource] = grant
            self._entries = [*(each for each in self._entries if not each.released), entry]
        except BaseException:  # from a signal handler, which can raise only in a call
            if not grant.use.entries:
                release_unused([grant])
            self._show_innermost()
            raise
        self._statement_entries += [entry] if is_with_statement else []
        grant.use.entries |= {entry.key}
        self._grant = entry
        return entry

    def _leave_statement(self, *, has_failed: bool) -> None:
        """End the innermost block's entry. Set `_grant` only if the lock must now be released."""
        entry, self._grant = self._statement_entries.pop(), None
        if entry.released:
            return
        entry.use.entries -= {entry.key}
        if not entry.use.entries:
            self._grant = entry.outer
        elif not has_failed:
            entry.outer.raise_if_lost()

    def _clear_grant(self, grant: Grant) -> None:
        self._show_innermost()

    def _show_innermost(self) -> None:
        self._entries = [each for each in self._entries if not each.released]
        self._grant = self._entries[-1] if self._entries else None
