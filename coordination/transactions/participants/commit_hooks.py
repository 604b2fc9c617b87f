"""Collects the `on_commit` hooks of the participants that run in the caller's process."""

import logging
from collections.abc import Callable
from contextvars import ContextVar

from coordination.connections.django_db.transaction_events import (
    CommitHook,
    CommitStatus,
    DetachedCallbacks,
    note_commit,
)
from coordination.security import encryption

logger = logging.getLogger(__name__)


class CommitHooks:
    """The callbacks that wait for the end of one distributed transaction."""

    def __init__(self, gid: str) -> None:
        self.gid = gid
        self.by_branch: dict[int, DetachedCallbacks] = {}
        self.applied: set[int] = set()
        """The branches whose commit is known to be visible."""

    def collect[T](self, call: Callable[[], T]) -> T:
        """Run `call`, in which the transaction's participants may register hooks."""
        previous = _collecting.get()
        try:
            _collecting.set(self)
            return call()
        finally:
            _collecting.set(previous)
            self.leave_thread()

    def add(self, seq: int, callbacks: DetachedCallbacks) -> None:
        """Set a branch's callbacks. The hooks of an earlier attempt were rolled back with it."""
        if seq in self.by_branch:
            callbacks.end_callbacks += self.by_branch.pop(seq).end_callbacks
        if callbacks.hooks or callbacks.end_callbacks:
            self.by_branch[seq] = callbacks

    def append(self, seq: int, hook: CommitHook) -> None:
        """Add one hook to those of a branch."""
        self.by_branch.setdefault(seq, DetachedCallbacks()).hooks.append(hook)

    def leave_thread(self) -> None:
        """Keep the thread's later work from sharing the locks that the transaction holds."""
        for callbacks in self.by_branch.values():
            for callback in callbacks.end_callbacks:
                callback.has_left_thread = True

    def take(self) -> DetachedCallbacks:
        """Remove and return all callbacks, in the order of their branches."""
        taken = DetachedCallbacks()
        for seq in sorted(self.by_branch):
            callbacks = self.by_branch.pop(seq)
            taken.hooks += callbacks.hooks
            taken.end_callbacks += callbacks.end_callbacks
        return taken

    def run(self, *, committed: bool) -> None:
        """Run the callbacks after a commit, or after a rollback that is certain."""
        callbacks = self.take()
        if not committed:
            note_commit(callbacks.end_callbacks, CommitStatus.DECIDED)
        callbacks.run(committed=committed)

    def run_and_log(self, *, committed: bool) -> None:
        """Like `run`, where no caller can receive a hook's exception."""
        try:
            self.run(committed=committed)
        except Exception as error:
            shown = encryption.for_logging(error)
            logger.exception(
                "An on_commit hook of transaction %s failed.", self.gid, exc_info=shown
            )


_collecting: ContextVar[CommitHooks | None] = ContextVar("concord_commit_hooks", default=None)


def of(gid: str) -> CommitHooks | None:
    """Return the hooks of the transaction, or None if its caller is elsewhere."""
    hooks = _collecting.get()
    return hooks if hooks is not None and hooks.gid == gid else None
