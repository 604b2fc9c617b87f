"""The object that `with distributed_atomic(...) as tx` gives."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.transaction_events import EndCallback
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import Name
from coordination.transactions.block.commit import BlockTransaction
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.decided_commit import DecidedCommit
from coordination.transactions.client.enlisting import Enlisting
from coordination.transactions.core.steps import Step
from coordination.transactions.participants.effect_providers import CounterLike, QueueLike


class Enlistments:
    """The distributed transaction of a block, and the calls that have changed it."""

    def __init__(self, name: str, databases: Mapping[str, BlockDatabase]) -> None:
        self.name = name
        self._databases = databases
        self._undo_steps: list[Callable[[], None]] = []
        self.created: BlockTransaction | None = None
        self.decided: DecidedCommit | None = None
        """The commit, if it needed no coordinator."""
        self.is_open = True

    def transaction(self) -> BlockTransaction:
        """Return the transaction. A block that ends in a plain commit needs none."""
        if self.created is None:
            self.created = BlockTransaction(self.name, self._databases)
        return self.created

    def change(self) -> BlockTransaction:
        """Return the transaction, for a change that a rollback to a savepoint must undo."""
        if not self.is_open:
            raise InvalidArgument(
                f"The distributed_atomic() block {self.name!r} has ended. Call enlist(), "
                "publish() and add() inside the block.",
                name=self.name,
            )
        transaction = self.transaction()
        undo = partial(self._undo, len(self._undo_steps))
        self._undo_steps.append(transaction.checkpoint())
        for member in self._databases.values():
            if member.connection.savepoint_ids:
                callback = EndCallback(undo, member.connection)
                transaction_events.of(member.connection).end_callbacks.append(callback)
        return transaction

    def _undo(self, kept: int) -> None:
        while self.is_open and len(self._undo_steps) > kept:
            self._undo_steps.pop()()


class AtomicTransaction(Enlisting):
    """Lets participants join a `distributed_atomic()`.

    They run when the outermost `atomic()` ends. A rollback to a savepoint also undoes the calls of
    `enlist`, `publish` and `add` since that savepoint.
    """

    def __init__(self, name: str, databases: Mapping[str, BlockDatabase]) -> None:
        self.name = name
        self._enlistments = Enlistments(name, databases)

    @property
    def gid(self) -> str:
        """The id on the dashboard. A plain commit of one database is not recorded there."""
        return (self._enlistments.decided or self._enlistments.transaction()).gid

    @property
    def pending(self) -> tuple[str, ...]:
        """The databases that have not applied the commit yet. Normally there are none."""
        commit = self._enlistments.decided or self._enlistments.created
        return () if commit is None else commit.pending_databases

    def _enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        return self._enlistments.change().enlist(participant, args, after=after, pivot=pivot)

    def publish(
        self, queue: Name | QueueLike, body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message with the commit, as `DistributedTransaction.publish` does."""
        return self._enlistments.change().publish(queue, body, using=using, **options)

    def add(self, counter: Name | CounterLike, amount: int = 1, **options: Any) -> None:
        """Add to a counter with the commit, as `DistributedTransaction.add` does."""
        self._enlistments.change().add(counter, amount, **options)


def enlistments_of(handle: AtomicTransaction) -> Enlistments:
    """Return the state behind a handle, which is not part of its public interface."""
    return handle._enlistments
