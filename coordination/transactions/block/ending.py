"""Commits or rolls back an outermost block, and then leaves Django as `atomic()` does.

Libraries take the end of `Atomic.__exit__` for the commit, and expect the hooks to run inside it.
The other databases are therefore left, one after the other, where Django would run the hooks of the
first, which then runs the project's hooks. A shared commit happens before that, unseen by `Atomic`.
"""

import logging
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from operator import attrgetter
from typing import Protocol

import django.db
from django.db.transaction import TransactionManagementError

from coordination import conf
from coordination.connections.django_db import commit_guards, database, patches, transaction_events
from coordination.connections.django_db.commit_guards import CommitGuard
from coordination.connections.django_db.deadlines import clear_block_limit
from coordination.connections.django_db.errors import (
    CommitRefused,
    DatabaseOutcomeUnknown,
    is_connection_error,
)
from coordination.connections.django_db.transaction_events import (
    CommitHook,
    CommitStatus,
    DetachedCallbacks,
    WriteTracker,
)
from coordination.exceptions import OutcomeUnknown, TransactionAborted
from coordination.kernel import callables
from coordination.kernel.transaction_ids import GID_RANDOM_BYTES, make_gid
from coordination.runtime import clock, deadlines
from coordination.transactions.block import block_guards, decided_commit, refusals
from coordination.transactions.block.commit import BlockTransaction
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.decided_commit import DecidedCommit
from coordination.transactions.block.handle import Enlistments
from coordination.transactions.block.inspection import Announcement, WriteStatus
from coordination.transactions.block.levels import Levels
from coordination.transactions.block.messages import BlockMessages
from coordination.transactions.block.refusals import Written
from coordination.transactions.branches.xa_attempt import TIMEOUT_MS_MAX, MustRollBack
from coordination.transactions.core.block_states import JOINED
from coordination.transactions.core.commit_kinds import CommitKind, choose_commit
from coordination.transactions.core.types import ROW_REGISTER, Outcome

logger = logging.getLogger(__name__)

GRACE_MS = 300
"""How long after the time limit the server ends a session, so that the caller notices first."""

_ASSUMED_WRITTEN = WriteStatus(is_written=True)


def cleanup_due(due: float) -> float:
    """Return the time by which a step of a block with the deadline `due` must end."""
    return max(due, clock.monotonic()) + deadlines.CLEANUP_S / 2


class SharedCommit(Protocol):
    """A commit that spans databases or participants: `DecidedCommit` or `BlockTransaction`."""

    idle_database: BlockDatabase | None
    """The database to leave first, if `commit` has succeeded and left every session idle."""

    @property
    def is_recorded(self) -> bool: ...

    def commit(self, written: Written, *, due: float) -> None: ...

    def unrecorded_s(self, *, checks_s: float, commit_s: float) -> float: ...

    def wait_until_visible(self) -> Outcome | None: ...

    def wait_until_recorded(self) -> None: ...

    def take_callbacks(self) -> DetachedCallbacks: ...

    def defer(self, callbacks: DetachedCallbacks) -> None: ...

    def require_whole(self) -> None: ...


class BlockEnding:
    """The end of one block: `commit` if its code asks for that, and then always `close`."""

    def __init__(
        self, levels: Levels, messages: BlockMessages, *, due: float, is_explicit: bool
    ) -> None:
        self._levels = levels
        self._messages = messages
        self._members = list(levels.members.values())
        self._due = due
        self._is_explicit = is_explicit
        self._is_in_test_case = any(map(attrgetter("is_in_test_case"), self._members))
        self._is_detached = False
        self._has_left = False
        self._hooks: list[CommitHook] = []
        self._callbacks = DetachedCallbacks()
        self._trackers: list[WriteTracker] = []
        self._shared: SharedCommit | None = None
        self._failed_reader: tuple[str, django.db.Error] | None = None
        self._started = clock.monotonic()
        self.is_committed = False
        self.is_shared: bool | None = None
        """Whether the commit spans databases or participants. None until it begins."""
        self.duration_s = 0.0
        """How long a successful shared commit took, without its hooks."""
        self.unrecorded_s = 0.0
        """The part of that time which the transaction's record lacks."""

    @property
    def is_recorded(self) -> bool:
        """Return whether the block has become a transaction, which the observer counts."""
        return self._shared is not None and self._shared.is_recorded

    def commit(
        self, enlistments: Callable[[], Enlistments], created: BlockTransaction | None
    ) -> None:
        """Commit and run the hooks. `enlistments` is called only for a shared commit."""
        if self._is_in_test_case:
            for member in self._members:
                commit_guards.rehearse(member.connection)
            return  # `close` releases the savepoints
        if {member.depth for member in self._members} != {1}:
            raise TransactionManagementError(
                "The block was rolled back, because an inner atomic() was interrupted while it "
                "began or ended. Do not catch a signal handler's exception inside the block."
            )
        if len(self._members) == 1 and created is None:
            self._commit_only_database(self._members[0])
            return
        guards = [
            each for member in self._members for each in commit_guards.take(member.connection)
        ]
        try:
            self._commit(enlistments, created, guards)
        except TransactionAborted as aborted:
            _raise_if_refused(aborted, guards)
            raise

    def _commit(
        self,
        enlistments: Callable[[], Enlistments],
        created: BlockTransaction | None,
        guards: Sequence[CommitGuard],
    ) -> None:
        has_branches = created is not None and created.has_branches
        used = [member for member in self._members if member.state is JOINED and member.is_used]
        announced = self._announcement(created) if len(used) > 1 and not has_branches else None
        self.is_shared = len(used) > 1 or has_branches  # in case a deferred constraint fails
        stores = [member for member in used if block_guards.stores_a_lock(member, guards)]
        statuses = _inspect(used, announced, has_branches=has_branches, stores=stores)
        written = {member: status for member, status in statuses.items() if status.is_written}
        if written or has_branches:
            for member in stores:
                written = block_guards.with_lock_store(written, member, statuses)
        kind = choose_commit(
            written=len(written),
            has_branches=has_branches,
            needs_sequence=len(written) > 1 and _needs_sequence(written),
            can_record=announced is not None and all(each.identity for each in written.values()),
        )
        self.is_shared = kind.is_shared
        block_guards.distribute(guards, written)
        if kind is not CommitKind.PLAIN:
            self._messages.gather(written)
        for member in written:
            transaction_events.announce_commit(member.connection)
        self._detach()
        match kind:
            case CommitKind.PLAIN:
                self._commit_alone(next(iter(written), self._members[0]))
            case CommitKind.SEQUENTIAL:
                self._note(CommitStatus.IN_DOUBT)
                _commit_in_sequence(list(written))
                self.is_committed = True
                self._leave(self._members[0])
            case CommitKind.DECIDED:
                assert announced is not None
                has_readers = len(used) > len(written) or bool(stores)
                self._commit_decided(enlistments(), announced, written, has_readers=has_readers)
            case CommitKind.COORDINATED:
                self._commit_shared(enlistments().transaction(), written)
        self._require_readers_committed(has_writes=kind is not CommitKind.PLAIN or bool(written))

    def close(self, error: BaseException | None) -> None:
        """Roll back what is still open, and release the locks."""
        self._detach()
        try:
            if self._is_in_test_case:
                self._leave_test_case(error)
            elif not self._has_left:
                deadlines.run(partial(self._roll_back, error), until=cleanup_due(self._due))
        finally:
            if error is not None and self._shared is not None:
                database.drain()  # a signal handler may have raised before `wait_until_recorded`
            self._finish_trackers()
            for member in () if self._is_in_test_case else self._members:
                commit_guards.take(member.connection)  # which a failed commit has not reached
            if self._is_decided(error):
                self._note(CommitStatus.DECIDED)
            # No lock may be released before every database has rolled back.
            self._callbacks.run(committed=False)

    def _is_decided(self, error: BaseException | None) -> bool:
        """Return whether a commit was sent, and can no longer change what the databases show."""
        if self._shared is not None:
            return self.is_committed and error is None
        was_rejected = self.is_shared is not None and transaction_events.is_rejection(error)
        return self.is_committed or was_rejected

    def _note(self, status: CommitStatus) -> None:
        transaction_events.note_commit(self._callbacks.end_callbacks, status)

    def _announcement(self, created: BlockTransaction | None) -> Announcement | None:
        settings = conf.current()
        if settings.transactions.register != ROW_REGISTER:
            return None
        if created is None:
            random_bytes = secrets.token_bytes(GID_RANDOM_BYTES)
            gid = make_gid(settings.node, clock.time_ms() // 1000, random_bytes)
        else:
            gid = created.gid
        return Announcement(gid, min(decided_commit.limit_ms(self._due) + GRACE_MS, TIMEOUT_MS_MAX))

    def _in_listed_order(self, written: Written) -> Written:
        order = [*conf.current().atomic_databases, *self._levels.members]
        return dict(sorted(written.items(), key=lambda item: order.index(item[0].alias)))

    def _detach(self) -> None:
        """Separate the connections, and take over what waits for the end of their transactions."""
        if self._is_detached:
            return
        for member in self._members:
            member.detach()
            if self._is_in_test_case:
                continue
            member.hooks = member.connection.run_on_commit
            events = member.events
            if events.end_callbacks:
                self._callbacks.end_callbacks += events.take_end_callbacks()
            events.before_commit.clear()
            if events.tracker is not None and (tracker := events.take_tracker()):
                self._trackers.append(tracker)
        self._is_detached = True

    # Committing

    def _commit_only_database(self, member: BlockDatabase) -> None:
        """Commit the usual `atomic()`, which has no choice of how."""
        self.is_shared = False
        if member.events.before_commit and member.is_used:
            transaction_events.announce_commit(member.connection)
        self._detach()
        self._commit_alone(member)

    def _commit_alone(self, written: BlockDatabase) -> None:
        self._note(CommitStatus.IN_DOUBT)
        try:
            deadlines.run(partial(self._leave, written), until=cleanup_due(self._due))
        except django.db.Error as error:
            if self.is_committed or not (self._is_explicit and is_connection_error(error)):
                raise
            raise DatabaseOutcomeUnknown(
                f"database {written.alias!r} did not confirm the commit: {error}",
                store=written.alias,
            ) from error.__cause__

    def _commit_decided(
        self, block: Enlistments, announced: Announcement, written: Written, *, has_readers: bool
    ) -> None:
        refusals.require_shareable(block.name, written)
        block.decided = DecidedCommit(
            announced.gid, block.name, has_readers=has_readers, started=self._started
        )
        self._commit_shared(block.decided, self._in_listed_order(written))

    def _commit_shared(self, transaction: SharedCommit, written: Written) -> None:
        self._shared = transaction
        self._note(CommitStatus.IN_DOUBT)
        self._clear_limits()
        checks_s = clock.monotonic() - self._started
        try:
            transaction.commit(written, due=self._due)
            self.is_committed = True
            self.duration_s = clock.monotonic() - self._started
            commit_s = self.duration_s - checks_s
            self.unrecorded_s = transaction.unrecorded_s(checks_s=checks_s, commit_s=commit_s)
        except BaseException as error:
            outcome = self._settle(transaction)
            if outcome is not Outcome.ABORTED:  # an ORM cache must assume that the rows changed
                self._leave(self._members[0])
            if outcome is not Outcome.COMMITTED or not isinstance(error, OutcomeUnknown):
                raise
        else:
            if transaction.idle_database is not None:
                self._leave(transaction.idle_database)  # Django's commit then sends nothing
            else:
                self._settle(transaction)
                self._leave(self._members[0])

    def _settle(self, transaction: SharedCommit) -> Outcome | None:
        """Wait until every database shows the outcome, or leave the hooks to the background."""
        outcome = None
        try:
            try:
                outcome = transaction.wait_until_visible()
                if outcome is not None:
                    self.is_committed = outcome is Outcome.COMMITTED
            finally:
                deadlines.run(self._finish_transactions, until=cleanup_due(self._due))
        finally:
            if outcome is None:
                transaction.defer(self._take_callbacks())
            else:
                of_participants = transaction.take_callbacks()
                self._hooks += of_participants.hooks
                self._callbacks.end_callbacks += of_participants.end_callbacks
                if outcome is Outcome.ABORTED:
                    self._note(CommitStatus.DECIDED)
            self._finish_trackers()
        transaction.require_whole()
        return outcome

    def _finish_transactions(self) -> None:
        finish = self._commit_reader if self.is_committed else BlockDatabase.discard
        with ExitStack() as stack:
            for member in self._members:
                if not member.was_ended:
                    stack.callback(finish, member)

    def _commit_reader(self, member: BlockDatabase) -> None:
        """Commit a database without writes. Its error must not stop the hooks, so it waits."""
        try:
            member.finish(None)
        except django.db.Error as error:
            logger.warning("Database %r could not commit after its block: %s", member.alias, error)
            self._failed_reader = (member.alias, error)

    def _require_readers_committed(self, *, has_writes: bool) -> None:
        """Report a failed `_commit_reader`, because NOTIFY has an effect without being a write."""
        if self._failed_reader is None:
            return
        alias, error = self._failed_reader
        if has_writes:
            summary = "The block's writes are committed, so do not repeat them."
        else:
            summary = "The block changed no rows."
        raise DatabaseOutcomeUnknown(
            f"{summary} Database {alias!r}, which it only read, failed to commit: {error}. A "
            "NOTIFY in that database may be lost.",
            store=alias,
        ) from error

    def _take_callbacks(self) -> DetachedCallbacks:
        """Remove the callbacks that must wait for a commit which is not visible yet.

        A wrapper of `Atomic` may register a hook at each entry, to end its own per-thread state.
        Such a hook cannot run in another thread, or during a later transaction.
        """
        of_wrappers = [_code_of(hook) for member in self._members for hook in member.entry_hooks]
        waiting = []
        for member in self._members:
            waiting += [hook for hook in member.hooks if _code_of(hook) not in of_wrappers]
            staying = [hook for hook in member.hooks if _code_of(hook) in of_wrappers]
            member.hooks = staying if self.is_committed else []
        taken = self._callbacks
        self._callbacks = DetachedCallbacks()
        taken.hooks = self._levels.in_order(waiting)
        return taken

    # Leaving Django's blocks

    def _leave(self, first: BlockDatabase) -> None:
        """Leave one database's `atomic()` with a commit, and the others' inside that."""
        _exit_with_commit(first, partial(self._after_commit, first))

    def _after_commit(self, first: BlockDatabase) -> None:
        self.is_committed |= not first.was_ended
        first.release()
        self._hooks += _take_hooks(first)
        others = [member for member in self._members if member is not first]
        for member in others:
            if member.state is JOINED and member.is_used:
                self._commit_reader(member)
        self._finish_trackers()
        try:
            if self._shared is not None:
                self._shared.wait_until_recorded()
        finally:
            deadlines.run_unlimited(partial(self._leave_and_run_hooks, first, others))

    def _leave_and_run_hooks(self, first: BlockDatabase, others: Sequence[BlockDatabase]) -> None:
        failure = None
        for member in others:
            if not self._levels.is_observed and member.exit_if_unused(None):
                member.release()
                continue
            try:
                clear_block_limit(member.connection)
                _exit_with_commit(member, partial(self._run_entry_hooks, member))
            except Exception as error:  # noqa: BLE001 - a library must still see the other commits
                failure = error if failure is None else failure
        self._has_left = failure is None
        if self._hooks:
            first.connection.run_on_commit = self._levels.in_order(self._hooks)
        first.connection.run_and_clear_commit_hooks()
        if failure is not None:
            raise failure

    def _run_entry_hooks(self, member: BlockDatabase) -> None:
        """Run the hooks that a wrapper of `Atomic` expects inside this exit. The others wait."""
        member.release()
        of_wrappers = {id(hook[0]) for hook in member.entry_hooks}
        for hook in _take_hooks(member):
            if id(hook[0]) in of_wrappers:
                member.connection.run_on_commit.append(hook)
            else:
                self._hooks.append(hook)
        member.connection.run_and_clear_commit_hooks()

    def _roll_back(self, error: BaseException | None) -> None:
        if error is None:
            error = MustRollBack("the block is rolled back")
        with ExitStack() as stack:
            for member in self._members:
                stack.callback(self._roll_back_one, member, error)

    def _roll_back_one(self, member: BlockDatabase, error: BaseException) -> None:
        if not self._levels.is_observed and member.depth == 1 and member.exit_if_unused(error):
            member.release()
        else:
            member.roll_back(error)

    def _leave_test_case(self, error: BaseException | None) -> None:
        with ExitStack() as stack:
            for member in self._members:
                stack.callback(transaction_events.end_in_test_case, member.connection)
                stack.callback(member.release)
            while self._levels.depth:
                self._levels.exit(error)

    def _clear_limits(self) -> None:
        for member in self._members if self._is_explicit else self._levels.joined:
            clear_block_limit(member.connection)

    def _finish_trackers(self) -> None:
        while self._trackers:
            self._trackers.pop().finish(committed=self.is_committed)


def _inspect(
    members: Sequence[BlockDatabase],
    announced: Announcement | None,
    *,
    has_branches: bool,
    stores: Sequence[BlockDatabase],
) -> dict[BlockDatabase, WriteStatus]:
    """Return the status of the used databases. The only possible writer needs no inspection.

    It does need one if it may share its commit with `stores`, the databases of the block's locks.
    """
    used = sorted(members, key=attrgetter("has_seen_write"))
    statuses: dict[BlockDatabase, WriteStatus] = {}
    has_one_writer = len(used) <= 1 or (used[-1].has_seen_write and not used[-2].has_seen_write)
    inspects_all = has_branches or not has_one_writer
    if not inspects_all and any(store is not used[-1] for store in stores):
        inspects_all = True
        used[-1].inspector.is_sole_writer = True
    try:
        for member in used if inspects_all else used[:-1]:
            member.statement_started = clock.monotonic()  # its idle timeout may change
            member.inspector.start(announced)
        for member in used:
            is_alone = member is used[-1] and not any(s.is_written for s in statuses.values())
            if is_alone and not inspects_all:
                return {member: _ASSUMED_WRITTEN}
            statuses[member] = member.inspector.inspect(announced)
    except BaseException:
        # Only the time for clean-up, also in a block that has no deadline.
        deadlines.run(partial(_stop_inspections, used), until=clock.monotonic())
        raise
    if any(statuses[member].is_written for member in used[:-1]):  # in a function, for example
        used[-1].inspector.is_sole_writer = False
    return statuses


def _raise_if_refused(aborted: TransactionAborted, guards: Sequence[CommitGuard]) -> None:
    """Report the loss of a block's lock alike, whether a participant or the block has met it."""
    if isinstance(aborted.__cause__, CommitRefused):
        for guard in guards:
            if guard.lost is not None:
                raise aborted.__cause__ from None


def _exit_with_commit(member: BlockDatabase, instead_of_hooks: Callable[[], None]) -> None:
    member.reopen()
    connection = member.connection
    try:
        patches.intercept_commit_hooks(connection, instead_of_hooks)
        member.exit(None)
    finally:
        patches.restore_commit_hooks(connection)


def _take_hooks(member: BlockDatabase) -> list[CommitHook]:
    hooks: list[CommitHook] = member.connection.run_on_commit
    member.connection.run_on_commit = []
    return hooks


def _stop_inspections(members: Sequence[BlockDatabase]) -> None:
    for member in members:
        member.inspector.stop()


def _needs_sequence(written: dict[BlockDatabase, WriteStatus]) -> bool:
    return conf.current().unsafe_sequential_commit and not refusals.can_share_commit(written)


def _commit_in_sequence(written: list[BlockDatabase]) -> None:
    """Commit one database after the other, for UNSAFE_SEQUENTIAL_COMMIT."""
    first, *others = sorted(written, key=attrgetter("has_messages", "stage"))
    for member in others:
        commit_guards.pin_early(member.connection)
        if member.connection.vendor == "sqlite":  # which would check foreign keys at its commit
            member.connection.check_constraints()
    first.end_transaction()
    for member in others:
        try:
            member.end_transaction()
        except django.db.Error as error:
            raise DatabaseOutcomeUnknown(
                f"Database {first.alias!r} has committed, but {member.alias!r} then failed: "
                f"{error}. UNSAFE_SEQUENTIAL_COMMIT cannot undo this, so repair the data.",
                store=member.alias,
            ) from error


def _code_of(hook: CommitHook) -> object:
    function = callables.named_layer(hook[1])
    return getattr(function, "__code__", function)
