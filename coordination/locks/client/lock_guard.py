"""The guard with which a lock's `with` block keeps transactions from committing after its loss."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from django.db import connections

from coordination.connections.django_db import commit_guards, transaction_events
from coordination.connections.django_db.commit_guards import StoredLease
from coordination.connections.django_db.errors import DatabaseLockLost
from coordination.locks.client.grant import Grant
from coordination.runtime import upcalls


class LockGuard:
    """Implements `CommitGuard` for one grant."""

    def __init__(self, grant: Grant) -> None:
        self._entry = grant
        self._pid = os.getpid()
        self.is_open = True

    @property
    def _grant(self) -> Grant:
        grant = self._entry._stored
        while grant._successor is not None:
            grant = grant._successor
        return grant

    @property
    def applies(self) -> bool:
        if not self.is_open or self._pid != os.getpid():
            return False
        is_inner_entry = self._entry is not self._entry._stored
        return not self._grant._is_given_up and not (is_inner_entry and self._entry.released)

    @property
    def lost(self) -> str | None:
        return self._grant.lost

    def lease_in(self, using: str) -> StoredLease | None:
        grant = self._grant
        if getattr(grant._store, "pinning_database", None) != using:
            return None
        return StoredLease(kind=grant.resource.kind, name=grant.name, call=grant.request.id)

    def refuse(self, reason: str | None) -> Exception:
        grant = self._grant
        if reason is None:
            grant.mark_removed()
        upcalls.record_refused_commit(grant)
        return DatabaseLockLost(
            f"{grant.resource} was lost, so the transaction that ran under it cannot commit: "
            f"{grant.lost}. Repeat the work, or pass guard_commits=False to commit regardless.",
            name=grant.name,
            store=grant.store,
            reason=grant.lost,
        )

    def until_commit(self) -> "LockGuard":
        """Return a guard that outlasts the `with` block, until the store's grant is released."""
        return LockGuard(self._entry._stored)

    def tell_open_block(self) -> None:
        """Make an open block look for the commit of a holder that has lost the lock."""
        using = getattr(self._grant._store, "pinning_database", None)
        if using is not None and (block := transaction_events.group_of(connections[using])):
            block.note_acquisition(using)


class BlockGuards:
    """The guards of one lock object's `with` blocks, which nest if it is reentrant."""

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._blocks: list[list[LockGuard]] = []

    def enter(self, grants: Sequence[Grant]) -> None:
        """Begin a block."""
        if self._is_enabled:
            self._blocks.append([LockGuard(grant) for grant in grants])
            self.resume()

    def resume(self) -> None:
        """Guard the commits of the current context, in which the innermost block goes on."""
        for guards in self._blocks[-1:]:
            commit_guards.enter(guards)
            transaction_events.listen_to_manual_commits()
            for guard in guards:
                guard.tell_open_block()

    def suspend(self) -> None:
        """Undo `resume`, because the block's remaining work is a lazy result."""
        for guards in self._blocks[-1:]:
            commit_guards.leave(guards)

    def exit(self, *, has_failed: bool) -> None:
        """End a block whose release waits for the commit. Raises LockLost if that must fail."""
        guards = [guard for block in self._blocks[-1:] for guard in block if guard.applies]
        open_blocks = transaction_events.with_open_blocks() if guards else []
        for connection in open_blocks:
            for guard in guards:
                transaction_events.guard_transaction(connection, guard.until_commit())
        try:
            if open_blocks and not has_failed:
                commit_guards.require_held(guards)
        finally:
            self.exit_at_once()

    def exit_at_once(self) -> None:
        """End a block that releases its locks now."""
        if self._blocks:
            guards = self._blocks.pop()
            for guard in guards:
                guard.is_open = False
            commit_guards.leave(guards)


@contextmanager
def guarding(grant: Grant, *, is_enabled: bool = True) -> Iterator[None]:
    """Guard the commits of a function that Concord runs under a grant."""
    guards = BlockGuards(is_enabled=is_enabled)
    try:
        guards.enter([grant])
        yield
    finally:
        guards.exit_at_once()
