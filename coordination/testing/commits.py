"""Stand in for the commits that never happen inside the transaction of a `TestCase`."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import connections
from django.db.transaction import TransactionManagementError

from coordination.connections.django_db import atomic_blocks, testcase, transaction_events
from coordination.connections.django_db.transaction_events import DetachedCallbacks
from coordination.locks.client.holds import delayed_releases
from coordination.queues.outbox import relay


def relay_outboxes() -> None:
    """Send the messages that were published inside `atomic()` from the outbox to their queues.

    A TestCase never runs the commit hook that normally does this.
    """
    for connection in connections.all(initialized_only=True):
        if testcase.is_innermost(connection.alias) and relay.has_outbox(connection.alias):
            while relay.relay(connection.alias):
                pass


@contextmanager
def releasing_delayed_locks() -> Iterator[None]:
    """Release the locks that still wait for the test's transaction when the test ends.

    The rollback comes after the test's locks were deleted, so it would report them as lost.
    """
    earlier = delayed_releases()
    try:
        yield
    finally:
        for release in delayed_releases() - earlier:
            release()


@contextmanager
def like_autocommit(on_hook_error: Callable[[Exception], None] | None = None) -> Iterator[None]:
    """Keep the test's transactions usable after the block, and then run its `on_commit` hooks.

    The block's writes stay after any exception but a database error. A hook's exception is raised,
    or passed to `on_hook_error`.
    """
    callbacks = DetachedCallbacks()
    try:
        with ExitStack() as stack:
            for connection in filter(testcase.wraps, connections.all(initialized_only=True)):
                stack.enter_context(_collect_callbacks(connection, callbacks))
                stack.enter_context(_contain_database_error(connection))
            yield
    finally:
        if callbacks.hooks:
            try:
                with like_autocommit():
                    callbacks.run(committed=True)
            except Exception as error:
                if on_hook_error is None:
                    raise
                on_hook_error(error)


@contextmanager
def _collect_callbacks(connection: Any, callbacks: DetachedCallbacks) -> Iterator[None]:
    """Move the callbacks that the block registers to `callbacks`, and leave the test's own."""
    earlier = DetachedCallbacks()
    earlier.take_from(connection)
    try:
        yield
    finally:
        callbacks.take_from(connection)
        connection.run_on_commit = earlier.hooks
        transaction_events.of(connection).end_callbacks = earlier.end_callbacks


@contextmanager
def _contain_database_error(connection: Any) -> Iterator[None]:
    savepoint = testcase.savepoint(connection.alias)
    savepoint.__enter__()
    try:
        yield
        if not atomic_blocks.can_commit(connection):
            raise TransactionManagementError(
                f"The task caught an error of database {connection.alias!r}, which breaks the "
                "transaction of a TestCase. Put the failing query inside atomic(), or use "
                "TransactionTestCase."
            )
    finally:
        connection.set_rollback(not atomic_blocks.can_commit(connection))
        savepoint.__exit__(None, None, None)
