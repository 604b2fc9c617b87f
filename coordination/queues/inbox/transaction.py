"""The transaction that commits a message's effects together with its inbox record."""

from abc import ABC, abstractmethod
from functools import partial
from typing import ClassVar
from uuid import UUID

from django.db import connections, transaction

from coordination.connections.django_db import atomic_blocks, transaction_events
from coordination.connections.django_db.deadlines import atomic_with_commit_deadline, lift_deadline
from coordination.failpoints import hit
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import Claim


class InboxTransaction(ABC):
    """One attempt of an atomic consumer or a `@once` task.

    Its attributes tell how far it has come, also after `run()` has raised an exception.
    """

    commit_failpoint: ClassVar[str]
    """The name of the failpoint between the work and the commit."""

    def __init__(self, key: UUID, *, using: str, name: str, has_commit_hook: bool = True) -> None:
        """Begin nothing yet.

        Args:
            name: labels a commit that several databases share.
            has_commit_hook: False if the commit is that of the caller's own transaction.
        """
        self.key = key
        self.using = using
        self.name = name
        self._has_commit_hook = has_commit_hook
        self.claim: Claim | None = None
        """None until the database has answered."""
        self.wants_commit = False
        self.is_committed = False

    def run(self) -> None:
        """Insert the record, do the work if the record is new, and commit both or neither."""
        with atomic_with_commit_deadline(self.using):
            self.claim = self._claim_record()
            if self.claim is Claim.NEW:
                self._watch_transaction()
                if self._work() and self._can_commit():
                    self._prepare_commit()
                    hit(self.commit_failpoint)
                    self.wants_commit = self._confirm_commit()
            if not self.wants_commit:
                transaction.set_rollback(True, using=self.using)
        # The hooks of a decided commit wait while one of its databases is down.
        self.is_committed = self.wants_commit

    @abstractmethod
    def _claim_record(self) -> Claim:
        """Insert the record in the open transaction."""

    @abstractmethod
    def _work(self) -> bool:
        """Run the project's code. Return False to roll its writes back."""

    def _prepare_commit(self) -> None:  # noqa: B027 - optional
        """Write whatever else must commit with the record."""

    def _confirm_commit(self) -> bool:
        """Return whether the transaction may still commit, at the last moment."""
        return True

    def _watch_transaction(self) -> None:
        if self._has_commit_hook:
            transaction.on_commit(self._note_commit, using=self.using)
        if (group := transaction_events.group_of(connections[self.using])) is not None:
            group.set_name(self.name)
            group.call_on_join(partial(repository.mark_attempt, self.key))

    def _note_commit(self) -> None:
        self.is_committed = True
        lift_deadline(self.using)  # it is not meant for the project's own commit hooks

    def _can_commit(self) -> bool:
        connection = connections[self.using]
        group = transaction_events.group_of(connection)
        return atomic_blocks.can_commit(connection) if group is None else group.can_commit()
