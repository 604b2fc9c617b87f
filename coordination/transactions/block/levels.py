"""Keeps the savepoints, rollback flags and hooks of a block's databases in step."""

from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import ExitStack
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.django_db import atomic_blocks, patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.dormant import DormantConnections
from coordination.connections.django_db.transaction_events import CommitHook, has_failed
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.swallowed_errors import DiscardedWrites, RollbackCause
from coordination.transactions.branches.xa_attempt import MustRollBack


class Levels:
    """The nested `atomic()` blocks that are open. Each is open on every database of the block.

    A dormant database gets its levels when it wakes. It has no mark for rollback and no savepoint
    of the project's own, so all wake before either would reach them.
    """

    def __init__(self) -> None:
        self.members: dict[str, BlockDatabase] = {}
        """A database that wakes replaces this dict, because any statement may wake one."""
        self.dormant = DormantConnections()
        self.joined: list[BlockDatabase] = []
        self.cause = RollbackCause(self.members.values())
        self.is_observed = patches.is_atomic_observed()
        self._listed: list[Any] = []
        self.depth = 0
        self._savepoints: tuple[bool, ...] = ()
        """The `savepoint` argument of each level, including one that is being entered."""
        self._exits = 0
        self.is_repeating = False
        """Whether a call is being repeated on each database, where it must not spread again."""
        self.after_savepoint: list[Callable[[], None]] = []
        """What waits until every database has rolled back to a savepoint."""
        self.registered_hooks: list[CommitHook] = []
        self.marked_by_level: set[Any] = set()
        """The connections that only a failed level without a savepoint has marked for rollback."""

    def add(self, member: BlockDatabase) -> None:
        """Add a database, and open the current levels on it."""
        self.members[member.alias] = member
        if member.is_listed:
            self._listed.append(member.connection)
        earlier = self.registered_hooks
        self.registered_hooks = []
        try:
            for _ in range(self.depth):
                self._enter_on(member, savepoint=True, is_named=False)
        finally:
            # A wrapper of `Atomic` expects its hook to run before the project's, which may raise.
            self.registered_hooks += earlier

    def add_woken(self, member: BlockDatabase, order: Sequence[str]) -> None:
        """Add a listed database as if it had been in the block from its start.

        `order` has the aliases of all listed members. It breaks ties in the order of commits.
        """
        for savepoint in self._savepoints:
            self._enter_on(member, savepoint=savepoint, is_named=False)
        found = {**self.members, member.alias: member}
        members = {alias: found[alias] for alias in order if alias in found} | found
        self._listed = [each.connection for each in members.values() if each.is_listed]
        self.cause.members = members.values()
        self.members = members

    def covers(self, alias: str) -> bool:
        """Return whether the database is in the block, dormant or not."""
        return alias in self.members or alias in self.dormant.connections

    def has_several(self) -> bool:
        """Return whether the block covers more than one database."""
        return len(self.members) + len(self.dormant.connections) > 1

    def member(self, alias: str) -> BlockDatabase:
        """Return a database that the block covers, and wake it if necessary."""
        self.dormant.wake(alias)
        return self.members[alias]

    def _enter_on(self, member: BlockDatabase, *, savepoint: bool, is_named: bool) -> None:
        if self.is_observed or not member.enter_if_unused(savepoint=savepoint, is_named=is_named):
            self.alone(member.enter, savepoint=savepoint, is_named=is_named)

    def alone[T](self, call: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Run `call`, whose savepoints stay on the connection that it names."""
        was_repeating = self.is_repeating
        try:
            self.is_repeating = True
            return call(*args, **kwargs)
        finally:
            self.is_repeating = was_repeating

    def share_rollback_flag(self) -> None:
        """Mark every listed database if one is marked, so that none makes the next savepoint.

        The ORM marks a connection directly, without `set_rollback()`.
        """
        if self._first_marked() is not None:
            self.cause.find()
            self.dormant.wake_all()
            for connection in self._listed:
                connection.needs_rollback = True

    def enter(
        self, *, savepoint: bool, entered: BlockDatabase | None = None, named: Container[str] = ()
    ) -> None:
        """Open a level on each database but `entered`, which has it. An error undoes all."""
        done = [] if entered is None else [entered]
        with self.dormant.lock:
            self._savepoints = (*self._savepoints[: self.depth], savepoint)
            members = self.members
        try:
            for alias, member in members.items():
                if member is not entered:
                    self._enter_on(member, savepoint=savepoint, is_named=alias in named)
                    done.append(member)
        except BaseException as error:
            woken = [each for each in self._drop_level(error) if each.alias not in members]
            self.alone(_exit_all, done + woken, error, self.is_observed)
            raise
        self.depth += 1

    def _drop_level(self, error: BaseException | None) -> Iterable[BlockDatabase]:
        """End the level beyond `depth` for the dormant databases. Return those that have it."""
        if error is not None and not self._savepoints[-1]:  # which marks every database
            self.dormant.wake_all()
        with self.dormant.lock:
            self._savepoints = self._savepoints[: self.depth]
            return self.members.values()

    def note_exit(self, alias: str) -> None:
        """Note that a level which names this database ends, where Django would commit it."""
        self._exits += 1
        self.members[alias].stage = self._exits

    def exit(self, error: BaseException | None, named: BlockDatabase | None = None) -> None:
        """Release the innermost savepoint in every database, or roll back to it in every one."""
        self.depth -= 1
        marked = self._marked()
        discarded = None
        if error is None and marked:
            error = MustRollBack("one database was marked for rollback")
            if named is not None and any(named.connection.savepoint_ids[-1:]):
                discarded = self.writes_to_discard(named=(named.alias,))
            self.cause.find()
        elif error is not None and named is not None:
            self.cause.blame(named, error)
        # A failed transaction goes first: it cannot release its savepoint, so all roll back.
        ordered = sorted(self._drop_level(error), key=lambda m: (m.can_commit(), not m.has_joined))
        own_marks = marked - self.marked_by_level
        self.marked_by_level = set()
        self.alone(_exit_all, ordered, error, self.is_observed)
        self.marked_by_level = self._marked() - own_marks
        self.cause.expire()
        try:
            if discarded is not None:
                discarded.require_none()
        finally:
            self._run_after_savepoint()

    def _run_after_savepoint(self) -> None:
        while self.after_savepoint:
            self.after_savepoint.pop(0)()

    def writes_to_discard(self, *, named: Container[str]) -> DiscardedWrites | None:
        """Return the writes at stake, if a swallowed error prevents the commit of a level."""
        failure = self.cause.find()
        if failure is None:
            return None
        return DiscardedWrites(failure, self.members.values(), named=named)

    def postgresql_connections(self) -> list[Any]:
        """Return the PostgreSQL connections on which the block has a transaction."""
        joined = [member.connection for member in self.joined if member.has_joined]
        return [connection for connection in joined if connection.vendor == "postgresql"]

    def _marked(self) -> set[Any]:
        members = self.members.values()
        return {member.connection for member in members if member.connection.needs_rollback}

    def _first_marked(self) -> Any:
        for connection in self._listed:
            if connection.needs_rollback:
                return connection
        return None

    def in_order(self, hooks: Iterable[CommitHook]) -> list[CommitHook]:
        """Sort the hooks of several databases by the time of their registration."""
        # Django rebuilds a hook's tuple at a savepoint rollback, but keeps its set of savepoints.
        order = {id(hook[0]): number for number, hook in enumerate(self.registered_hooks)}
        return sorted(hooks, key=lambda hook: order.get(id(hook[0]), len(order)))

    # Hooks

    def on_commit(self, proceed: Proceed, connection: Any, *args: Any, **kwargs: Any) -> None:
        """Note the order of the hooks across the databases."""
        proceed(*args, **kwargs)
        self.registered_hooks += connection.run_on_commit[-1:]

    def get_rollback(self, proceed: Proceed, connection: Any) -> bool:
        """Return whether any listed database is marked."""
        return proceed() or (self._spreads(connection) and self._first_marked() is not None)

    def set_rollback(self, proceed: Proceed, connection: Any, rollback: bool) -> None:
        """Set or clear the mark of every listed database."""
        others = self._listed_with(connection)
        if connection.needs_rollback and not rollback:
            others += self.marked_by_level
        self.marked_by_level -= {connection, *others}
        proceed(rollback)
        for other in others:
            other.needs_rollback = rollback
        if rollback:
            self.cause.requested_on.add(connection)
        self.cause.expire()

    def validate(self, proceed: Proceed, connection: Any) -> None:
        """Reject a statement if any listed database has failed."""
        if connection.needs_rollback:
            self.cause.require_sessions()
        elif self._spreads(connection):
            self._require_unmarked()
            self._require_no_failed_statement(besides=connection)
        proceed()

    def savepoint(self, proceed: Proceed, connection: Any) -> Any:
        """Create a savepoint in every listed database."""
        if self._listed_with(connection):
            # Equal counters give the savepoint one id, which is then valid with any alias.
            count = max(listed.savepoint_state for listed in self._listed)
            for listed in self._listed:
                listed.savepoint_state = count
        return self._repeat("savepoint", proceed, connection)

    def savepoint_commit(self, proceed: Proceed, connection: Any, sid: str) -> None:
        """Release a savepoint in every listed database."""
        self._repeat("savepoint_commit", proceed, connection, sid)

    def savepoint_rollback(self, proceed: Proceed, connection: Any, sid: str) -> None:
        """Roll back to a savepoint in every listed database."""
        self._repeat("savepoint_rollback", proceed, connection, sid)
        if not self.is_repeating:
            self.cause.expire()
            self._run_after_savepoint()

    def _repeat(self, name: str, proceed: Proceed, connection: Any, *args: Any) -> Any:
        others = self._listed_with(connection)
        if not others:
            return proceed(*args)
        self._require_unmarked()
        if name != "savepoint_rollback":
            self._require_no_failed_statement(besides=connection)
        result = self.alone(proceed, *args)
        try:
            for other in others:
                self.alone(patches.run_unlogged, other, getattr(other, name), *args)
        except BaseException:
            other.needs_rollback = True
            self.share_rollback_flag()
            raise
        return result

    def _spreads(self, connection: Any) -> bool:
        """Return whether a call on `connection` concerns all listed databases."""
        return not self.is_repeating and connection in self._listed

    def _listed_with(self, connection: Any) -> list[Any]:
        """Return the other connections that behave as one database with `connection`."""
        if not self._spreads(connection):
            return []
        self.dormant.wake_all()
        return [other for other in self._listed if other is not connection]

    def _require_unmarked(self) -> None:
        if (marked := self._first_marked()) is not None:
            self.cause.require_sessions()
            BaseDatabaseWrapper.validate_no_broken_transaction(marked)

    def _require_no_failed_statement(self, *, besides: Any) -> None:
        """Raise the error of a failed transaction, which would otherwise roll back silently."""
        for member in self.joined:
            connection = member.connection
            if connection is not besides and member.is_listed and has_failed(connection):
                self.cause.find()
                atomic_blocks.run_unobserved(connection, "SELECT 1")


def _exit_all(
    members: Sequence[BlockDatabase], error: BaseException | None, is_observed: bool
) -> None:
    for number, member in enumerate(members):
        try:
            if is_observed or not member.exit_if_unused(error):
                member.exit(error)
        except BaseException as failure:
            with ExitStack() as stack:
                for later in members[number + 1 :]:
                    stack.callback(later.exit, failure)
                if number or error is not None:  # the databases no longer agree about this level
                    member.connection.needs_rollback = True
            raise
