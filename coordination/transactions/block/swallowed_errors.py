"""Raises if a level discards writes because its code swallowed another database's error."""

from collections.abc import Collection, Container
from dataclasses import dataclass
from typing import Any

import django.db
from django.db.transaction import TransactionManagementError

from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import atomic_blocks
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import DatabaseUnavailable, TransactionLost
from coordination.transactions.block.databases import BlockDatabase

# The transaction, and each open savepoint, locks an id of its own once it has written.
_COUNT_WRITTEN_LEVELS = """
SELECT count(*) FROM pg_locks WHERE pg_current_xact_id_if_assigned() IS NOT NULL
    AND pid = pg_backend_pid() AND locktype = 'transactionid'"""


@dataclass(frozen=True, slots=True)
class FirstFailure:
    """The first database of a block that could no longer commit, and its error if it had one."""

    member: BlockDatabase
    error: BaseException | None
    is_lost: bool = False
    """Whether the database has lost the session with the block's transaction."""
    was_hidden: bool = False
    """Whether the block's code got another exception instead of `error`."""


class RollbackCause:
    """Why a block is marked for rollback. The mark itself soon spreads to every database."""

    def __init__(self, members: Collection[BlockDatabase]) -> None:
        self.members = members
        self._failure: FirstFailure | None = None
        self.requested_on: set[Any] = set()
        """The connections that `set_rollback(True)` has marked."""

    def find(self) -> FirstFailure | None:
        """Return the failure that prevents a commit, if any. Call this before a mark spreads."""
        self.expire()
        if self.requested_on:
            return None
        if self._failure is None or not self._failure.is_lost:
            # Django swallows the error of a failed ROLLBACK TO SAVEPOINT.
            for member in self.members:
                if (error := member.lost_session_error()) is not None:
                    was_hidden = self._failure is not None
                    self._failure = FirstFailure(member, error, is_lost=True, was_hidden=was_hidden)
                    break
        if self._failure is None:
            failed = [member for member in self.members if not member.can_commit()]
            failures = [FirstFailure(member, member.latest_error()) for member in failed]
            self._failure = max(failures, key=_gravity, default=None)
        return self._failure

    def blame(self, named: BlockDatabase, error: BaseException) -> None:
        """Note the error that ends a level on `named`. Without a savepoint, it marks them all."""
        if self.find() is None and not self.requested_on:
            sources = (member for member in self.members if member.has_raised(error))
            self._failure = FirstFailure(next(sources, named), error)

    def lost_session_error(self) -> DatabaseUnavailable | None:
        """Return the error to raise if the block cannot commit because it has lost a session."""
        failure = self.find()
        if failure is None or not _must_raise(failure, self.members):
            return None
        error = _lost_error(failure)
        error.__cause__ = failure.error
        return error

    def require_sessions(self) -> None:
        """Raise `lost_session_error`, if there is one."""
        if (error := self.lost_session_error()) is not None:
            raise error

    def expire(self) -> None:
        """Drop the causes from which the block has recovered."""
        if self.requested_on:
            self.requested_on = {each for each in self.requested_on if each.needs_rollback}
        if self._failure is not None and self._failure.member.can_commit():
            self._failure = None


class DiscardedWrites:
    """Create this before a level rolls back without an exception; call `require_none` after."""

    def __init__(
        self, failure: FirstFailure, members: Collection[BlockDatabase], *, named: Container[str]
    ) -> None:
        """`named` has the aliases that the level names, which Django too rolls back silently."""
        self._failure = failure
        failed = failure.member
        others = [member for member in members if member is not failed]
        self._before = {member: _written_levels(member) for member in others if member.is_used}
        self._loses_earlier_writes = failed.alias not in named and failed.has_applied_write

    def require_none(self) -> None:
        """Raise if writes are gone: TransactionManagementError, or DatabaseUnavailable."""
        discarded = [
            repr(member.alias)
            for member, before in self._before.items()
            if before and _written_levels(member) < before
        ]
        if self._loses_earlier_writes:
            discarded.append(repr(self._failure.member.alias))
        if not discarded:
            return
        alias = self._failure.member.alias
        error = self._failure.error
        message = (
            f"An atomic block rolled back its writes to database {' and '.join(discarded)}, "
            f"because its code went on after a failure in database {alias!r}: {_summary(error)}. "
            f"If the work in {alias!r} is optional, move it to transaction.on_commit(), or put an "
            "inner atomic() around it, inside the try statement."
        )
        if classify(error) is ErrorKind.UNREACHABLE:
            raise DatabaseUnavailable(message, store=alias, reason=_summary(error)) from error
        raise TransactionManagementError(message) from error


def _must_raise(failure: FirstFailure, members: Collection[BlockDatabase]) -> bool:
    """Return False for what Django would do: the code has seen its only database fail."""
    has_others = any(member.has_joined for member in members if member is not failure.member)
    return failure.is_lost and (has_others or failure.member.is_follower or failure.was_hidden)


def _lost_error(failure: FirstFailure) -> DatabaseUnavailable:
    alias = failure.member.alias
    return TransactionLost(
        f"This atomic block cannot commit, because it has lost its transaction in database "
        f"{alias!r}: {_summary(failure.error)}. Nothing was committed. Retry the whole block.",
        store=alias,
        reason=_summary(failure.error),
    )


def _gravity(failure: FirstFailure) -> tuple[bool, bool]:
    return classify(failure.error) is ErrorKind.UNREACHABLE, failure.error is not None


def _written_levels(member: BlockDatabase) -> int:
    """Return how many of the open levels have writes in this database."""
    if not member.is_used:
        return 0
    if member.connection.vendor != "postgresql":
        return max(1, member.written_depth)
    if not atomic_blocks.is_idle_in_transaction(member.connection):
        return member.written_depth
    try:
        with statement_deadline(member.alias):
            return int(atomic_blocks.run_unobserved(member.connection, _COUNT_WRITTEN_LEVELS)[0])
    except django.db.Error:  # the rollback must still happen
        return member.written_depth


def _summary(error: BaseException | None) -> str:
    if error is None:
        return "its connection was closed or marked for rollback"
    first_line = str(error).partition("\n")[0]  # later lines can quote the row's values
    return f"{type(error).__name__}: {first_line}"
