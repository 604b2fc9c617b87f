"""Keep the messages and tasks of a block in one database, which can commit after the others.

A message in a queue's own table stays where it is, so only one database that can prepare gets such
messages. All others go to an outbox, whose rows the block can still move when it ends.
"""

from collections.abc import Mapping

from django.db import connections

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.transaction_events import OutboxWrite
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.inspection import WriteStatus


class BlockMessages:
    """Where the messages of one block are."""

    def __init__(self) -> None:
        self._direct: BlockDatabase | None = None
        self.outbox_writes: list[OutboxWrite] = []

    def claim_queues(self, member: BlockDatabase, *, is_alone: bool = False) -> bool:
        """Return whether a message may go directly to a queue in this database, and note that.

        `is_alone` says that the block has ended, and has used no other database.
        """
        if member.is_in_test_case:
            return True
        if self._direct is None and (is_alone or _can_commit_last(member)):
            self._direct = member
        return self._direct is member

    def gather(self, written: Mapping[BlockDatabase, WriteStatus]) -> None:
        """Move the outbox rows to one of the written databases, and set its `has_messages`."""
        aliases = {member.alias for member in written}
        writes = [write for write in self.outbox_writes if write.using in aliases]
        outboxes = {write.using for write in writes}
        if self._direct is not None and self._direct in written:
            holder = self._direct
        elif writes:
            holder = max(
                written, key=lambda m: (written[m].can_prepare, m.stage, m.alias in outboxes)
            )
        else:
            return
        holder.has_messages = True
        if outboxes - {holder.alias}:
            for write in writes:  # all of them, so that a message group keeps its order
                write.move_to(holder.alias)


def _can_commit_last(member: BlockDatabase) -> bool:
    """Return whether the database could commit after any other that the block may still write."""
    coordinator = conf.current().transactions.using
    if len(connections.settings) == 1 or not database.is_postgresql(coordinator):
        return True  # no commit is shared
    # In a failed transaction, the message itself reports the error.
    return not member.can_commit() or member.inspector.can_prepare()
