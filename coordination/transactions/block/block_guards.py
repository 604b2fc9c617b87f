"""Decides which database of a block checks each lock that the block has run under."""

from collections.abc import Mapping, Sequence

from coordination.connections.django_db import commit_guards
from coordination.connections.django_db.commit_guards import CommitGuard
from coordination.transactions.block import refusals
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.inspection import WriteStatus
from coordination.transactions.block.refusals import Written


def stores_a_lock(member: BlockDatabase, guards: Sequence[CommitGuard]) -> bool:
    """Return whether the database can pin one of the locks."""
    return any(guard.lease_in(member.alias) for guard in guards)


def with_lock_store(
    written: dict[BlockDatabase, WriteStatus],
    store: BlockDatabase,
    statuses: Mapping[BlockDatabase, WriteStatus],
) -> dict[BlockDatabase, WriteStatus]:
    """Let a database that was only read take part, so that its pin lasts as long as the commit."""
    status = statuses[store]
    if store in written or not status.is_read_committed or status.is_read_only:
        return written
    widened = {**written, store: status}
    has_records = all(each.has_tables for each in widened.values())
    if not has_records or not refusals.can_share_commit(widened):
        return written
    # The lock must not make a database prepare that would refuse to, as after NOTIFY.
    preparing = [store] if status.can_prepare else list(written)
    return written if any(each.inspector.is_reluctant() for each in preparing) else widened


def distribute(guards: Sequence[CommitGuard], written: Written) -> None:
    """Give each guard to the written database that can pin it, or else to all of them.

    Raises CommitRefused if a lock that none can pin is known to be lost.
    """
    for guard in guards:
        pinning = [member for member in written if guard.lease_in(member.alias)]
        if not pinning:
            commit_guards.require_held([guard])
        for member in pinning or written:
            commit_guards.give(member.connection, [guard])
