"""The object that `with distributed_atomic(...) as tx` gives."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.transaction_events import EndCallback
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import Name
from coordination.transactions.block.commit import BlockTransaction
from coordination.transactions.block.open_block import OpenBlock
from coordination.transactions.client.enlisting import Enlisting
from coordination.transactions.core.steps import Step
from coordination.transactions.participants.effect_providers import CounterLike, QueueLike


class AtomicTransaction(Enlisting):
    """Lets participants join a `distributed_atomic()` block.

    They run when the outermost block ends. A rollback to a savepoint also undoes the calls of
    `enlist`, `publish` and `add` since that savepoint.
    """

    def __init__(self, block: OpenBlock) -> None:
        self.name = block.name
        self._block = block
        self._undo_steps: list[Callable[[], None]] = []

    @property
    def gid(self) -> str:
        """The id on the dashboard. A plain commit of one database is not recorded there."""
        return self._block.transaction().gid

    @property
    def pending(self) -> tuple[str, ...]:
        """The databases that have not applied the block's commit yet. Normally there are none."""
        created = self._block.created_transaction
        return () if created is None else created.pending_databases

    def _enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        return self._change().enlist(participant, args, after=after, pivot=pivot)

    def publish(
        self, queue: Name | QueueLike, body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message with the commit, as `DistributedTransaction.publish` does."""
        return self._change().publish(queue, body, using=using, **options)

    def add(self, counter: Name | CounterLike, amount: int = 1, **options: Any) -> None:
        """Add to a counter with the commit, as `DistributedTransaction.add` does."""
        self._change().add(counter, amount, **options)

    def _change(self) -> BlockTransaction:
        """Return the transaction, for a change that a rollback to a savepoint must undo."""
        if not self._block.is_open:
            raise InvalidArgument(
                f"The distributed_atomic() block {self.name!r} has ended. Call enlist(), publish() "
                "and add() inside the block.",
                name=self.name,
            )
        transaction = self._block.transaction()
        undo = partial(self._undo, len(self._undo_steps))
        self._undo_steps.append(transaction.checkpoint())
        for member in self._block.databases.values():
            if member.connection.savepoint_ids:
                callback = EndCallback(undo, member.connection)
                transaction_events.of(member.connection).end_callbacks.append(callback)
        return transaction

    def _undo(self, kept: int) -> None:
        while self._block.is_open and len(self._undo_steps) > kept:
            self._undo_steps.pop()()
