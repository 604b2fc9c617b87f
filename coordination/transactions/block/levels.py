"""Keeps the savepoints, rollback flags and hooks of a block's databases in step."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, TypeVar

from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.django_db import atomic_blocks, patches
from coordination.connections.django_db.transaction_events import CommitHook, has_failed
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.branches.xa_attempt import MustRollBack

T = TypeVar("T")
Method = Callable[..., Any]

_LEVELS = "concord_levels"
patches.add_atomic_state(_LEVELS)


class Levels:
    """The nested `atomic()` blocks that are open. Each is open on every database of the block."""

    def __init__(self) -> None:
        self.members: dict[str, BlockDatabase] = {}
        self._listed: list[Any] = []
        self.depth = 0
        self.is_repeating = False
        """Whether a call is being repeated on each database, where it must not spread again."""
        self.registered_hooks: list[CommitHook] = []
        self.marked_by_level: set[Any] = set()
        """The connections that only a failed level without a savepoint has marked for rollback."""

    def add(self, member: BlockDatabase) -> None:
        """Add a database, and open the current levels on it."""
        self.members[member.alias] = member
        if member.is_listed:
            self._listed.append(member.connection)
        patches.hook_backend_methods(type(member.connection), _HOOKS, attribute=_LEVELS)
        setattr(member.connection, _LEVELS, self)
        earlier = self.registered_hooks
        self.registered_hooks = []
        try:
            for _ in range(self.depth):
                self.alone(member.enter)
        finally:
            # A wrapper of `Atomic` expects its hook to run before the project's, which may raise.
            self.registered_hooks += earlier

    def detach(self) -> None:
        """Let each connection act by itself again."""
        for member in self.members.values():
            setattr(member.connection, _LEVELS, None)

    def alone(self, call: Callable[..., T], *args: Any) -> T:
        """Run `call`, whose savepoints stay on the connection that it names."""
        was_repeating = self.is_repeating
        try:
            self.is_repeating = True
            return call(*args)
        finally:
            self.is_repeating = was_repeating

    def share_rollback_flag(self) -> None:
        """Mark every listed database if one is marked, so that none makes the next savepoint.

        The ORM marks a connection directly, without `set_rollback()`.
        """
        if any(connection.needs_rollback for connection in self._listed):
            for connection in self._listed:
                connection.needs_rollback = True

    def enter(self, *, savepoint: bool, entered: BlockDatabase | None = None) -> None:
        """Open a level on each database but `entered`, which has it. An error undoes all."""
        done = [] if entered is None else [entered]
        try:
            for member in self.members.values():
                if member is not entered:
                    self.alone(member.enter, savepoint)
                    done.append(member)
        except BaseException as error:
            self.alone(_exit_all, done, error)
            raise
        self.depth += 1

    def exit(self, error: BaseException | None) -> None:
        """Release the innermost savepoint in every database, or roll back to it in every one."""
        self.depth -= 1
        members = self.members.values()
        marked = self._marked()
        if error is None and marked:
            error = MustRollBack("one database was marked for rollback")
        # A failed transaction goes first: it cannot release its savepoint, so all roll back.
        ordered = sorted(members, key=lambda m: (m.can_commit(), not m.has_joined))
        own_marks = marked - self.marked_by_level
        self.marked_by_level = set()
        self.alone(_exit_all, ordered, error)
        self.marked_by_level = self._marked() - own_marks

    def _marked(self) -> set[Any]:
        connections = (member.connection for member in self.members.values())
        return {connection for connection in connections if connection.needs_rollback}

    def in_order(self, hooks: Iterable[CommitHook]) -> list[CommitHook]:
        """Sort the hooks of several databases by the time of their registration."""
        # Django rebuilds a hook's tuple at a savepoint rollback, but keeps its set of savepoints.
        order = {id(hook[0]): number for number, hook in enumerate(self.registered_hooks)}
        return sorted(hooks, key=lambda hook: order.get(id(hook[0]), len(order)))

    def listed_with(self, connection: Any) -> list[Any]:
        """Return the other connections that behave as one database with `connection`."""
        if self.is_repeating or connection not in self._listed:
            return []
        return [other for other in self._listed if other is not connection]


def _exit_all(members: Sequence[BlockDatabase], error: BaseException | None) -> None:
    for number, member in enumerate(members):
        try:
            member.exit(error)
        except BaseException as failure:
            with ExitStack() as stack:
                for later in members[number + 1 :]:
                    stack.callback(later.exit, failure)
                if number or error is not None:  # the databases no longer agree about this level
                    member.connection.needs_rollback = True
            raise


def _on_commit(method: Method, connection: Any, levels: Levels, *args: Any, **kwargs: Any) -> None:
    method(connection, *args, **kwargs)
    levels.registered_hooks += connection.run_on_commit[-1:]


def _get_rollback(method: Method, connection: Any, levels: Levels) -> bool:
    others = levels.listed_with(connection)
    return method(connection) or any(other.needs_rollback for other in others)


def _set_rollback(method: Method, connection: Any, levels: Levels, rollback: bool) -> None:
    others = levels.listed_with(connection)
    if connection.needs_rollback and not rollback:
        others += levels.marked_by_level
    levels.marked_by_level -= {connection, *others}
    method(connection, rollback)
    for other in others:
        other.needs_rollback = rollback


def _validate(method: Method, connection: Any, levels: Levels) -> None:
    if others := levels.listed_with(connection):
        _require_unmarked(connection, *others)
        _require_no_failed_statement(others)
    method(connection)


def _require_unmarked(*listed: Any) -> None:
    for connection in listed:
        BaseDatabaseWrapper.validate_no_broken_transaction(connection)


def _require_no_failed_statement(listed: Sequence[Any]) -> None:
    """Raise the error of a failed transaction, which would otherwise roll back silently."""
    for connection in listed:
        if has_failed(connection):
            atomic_blocks.run_unobserved(connection, "SELECT 1")


def _savepoint(method: Method, connection: Any, levels: Levels) -> Any:
    others = levels.listed_with(connection)
    if not others:
        return method(connection)
    # Equal counters give the savepoint one id, which is then valid with any alias.
    count = max(listed.savepoint_state for listed in (connection, *others))
    for listed in (connection, *others):
        listed.savepoint_state = count
    return _repeat("savepoint", method, connection, levels)


def _repeat(name: str, method: Method, connection: Any, levels: Levels, *args: Any) -> Any:
    others = levels.listed_with(connection)
    if not others:
        return method(connection, *args)
    _require_unmarked(connection, *others)
    if name != "savepoint_rollback":
        _require_no_failed_statement(others)
    result = levels.alone(method, connection, *args)
    try:
        for other in others:
            levels.alone(getattr(other, name), *args)
    except BaseException:
        connection.needs_rollback = True
        raise
    return result


def _end_savepoint(name: str, method: Method, connection: Any, levels: Levels, sid: str) -> None:
    _repeat(name, method, connection, levels, sid)


_HOOKS: dict[str, Method] = {
    "on_commit": _on_commit,
    "get_rollback": _get_rollback,
    "set_rollback": _set_rollback,
    "validate_no_broken_transaction": _validate,
    "savepoint": _savepoint,
    "savepoint_commit": partial(_end_savepoint, "savepoint_commit"),
    "savepoint_rollback": partial(_end_savepoint, "savepoint_rollback"),
}
