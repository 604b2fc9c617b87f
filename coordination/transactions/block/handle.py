"""The object that `with distributed_atomic(...) as tx` gives."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.transaction_events import DetachedCallbacks, EndCallback
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import Name
from coordination.transactions.block.commit import BlockTransaction
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.client.enlisting import Enlisting
from coordination.transactions.core.steps import Step
from coordination.transactions.participants.effect_providers import CounterLike, QueueLike


class AtomicTransaction(Enlisting):
    """Lets participants join a `distributed_atomic()` block.

    They run when the outermost block ends. A rollback to a savepoint also undoes the calls of
    `enlist`, `publish` and `add` since that savepoint.
    """

    def __init__(self, name: str, databases: Mapping[str, BlockDatabase]) -> None:
        self.name = name
        self._databases = databases
        self._created: BlockTransaction | None = None
        self._undo_steps: list[Callable[[], None]] = []
        self._is_open = True

    @property
    def gid(self) -> str:
        """The id on the dashboard. A plain commit of one database is not recorded there."""
        return self._transaction.gid

    @property
    def pending(self) -> tuple[str, ...]:
        """The databases that have not applied the block's commit yet. Normally there are none."""
        return () if self._created is None else self._created.pending_databases

    def _enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        return self._change()._enlist(participant, args, after=after, pivot=pivot)

    def publish(
        self, queue: Name | QueueLike, body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message with the commit, as `DistributedTransaction.publish` does."""
        return self._change().publish(queue, body, using=using, **options)

    def add(self, counter: Name | CounterLike, amount: int = 1, **options: Any) -> None:
        """Add to a counter with the commit, as `DistributedTransaction.add` does."""
        self._change().add(counter, amount, **options)

    @property
    def _transaction(self) -> BlockTransaction:
        # A block that ends in a plain commit needs none.
        if self._created is None:
            self._created = BlockTransaction(self.name, self._databases)
        return self._created

    @property
    def _has_branches(self) -> bool:
        return self._created is not None and self._created.has_branches

    def _change(self) -> BlockTransaction:
        """Return the transaction, for a change that a rollback to a savepoint must undo."""
        if not self._is_open:
            raise InvalidArgument(
                f"The distributed_atomic() block {self.name!r} has ended. Call enlist(), publish() "
                "and add() inside the block.",
                name=self.name,
            )
        undo = partial(self._undo, len(self._undo_steps))
        self._undo_steps.append(self._transaction.checkpoint())
        for member in self._databases.values():
            if member.connection.savepoint_ids:
                callback = EndCallback(undo, member.connection)
                transaction_events.of(member.connection).end_callbacks.append(callback)
        return self._transaction

    def _undo(self, kept: int) -> None:
        while self._is_open and len(self._undo_steps) > kept:
            self._undo_steps.pop()()

    def _run_in_place(self) -> None:
        self._close()
        if self._created is not None:
            self._created.run_in_place()

    def _close(self) -> None:
        self._is_open = False

    def _run_callbacks(self, callbacks: DetachedCallbacks, *, committed: bool) -> None:
        if self._created is None:
            callbacks.run(committed=committed)
        else:
            self._created.run_callbacks(callbacks, committed=committed)
