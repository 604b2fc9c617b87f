"""The checks that differ between the kinds of transaction. Each raises InvalidArgument."""

from typing import NoReturn

from coordination.exceptions import InvalidArgument
from coordination.transactions.client.options import (
    TransactionOptions,
    check_not_in_worker,
    check_outside_atomic,
)
from coordination.transactions.core.types import (
    Protocol,
)
from coordination.transactions.participants import branch_plan
from coordination.transactions.participants.branch_plan import Enlistment


class EnlistmentRules:
    """The checks of an ordinary `distributed_transaction`."""

    def __init__(self, options: TransactionOptions) -> None:
        self.options = options

    def check_database(self, using: str, what: str) -> None:
        """Check that `what` can commit in the database `using`."""
        check_outside_atomic(using, what)

    def check_remote(self, participant: str) -> None:
        """Check that a participant that runs in a worker can join."""
        if self.options.wait:
            check_not_in_worker(participant)

    def check_last_resource(self, enlistment: Enlistment, enlisted: list[Enlistment]) -> None:
        """Check that the participant can be undone, or else can be the last resource."""
        branch_plan.check_last_resource(
            enlistment, enlisted, protocol=self.options.protocol, register=self.options.register
        )

    def check_references(self) -> None:
        """Check that a step can use the result of another."""
        if self.options.protocol not in (Protocol.TWO_PHASE, Protocol.SAGA):
            raise InvalidArgument(
                f"protocol {self.options.protocol.value!r} prepares all steps at once, so a step "
                'cannot use the result of another. Use protocol="2pc" or "saga".',
                name=self.options.name,
            )

    def check_wait(self) -> None:
        """Check that the caller can wait for a result."""


class NestedRules(EnlistmentRules):
    """The checks of a transaction that begins inside a participant's function."""

    def __init__(self, options: TransactionOptions, outer_gid: str) -> None:
        super().__init__(options)
        self._outer_gid = outer_gid

    def check_database(self, using: str, what: str) -> None:
        """Allow a nested transaction inside `atomic()`, where an ordinary one is rejected.

        The participant that begins a nested transaction always runs inside `atomic()`. The nested
        branches start only after that participant has been prepared.
        """

    def check_last_resource(self, enlistment: Enlistment, enlisted: list[Enlistment]) -> None:
        """Reject a participant that cannot be undone."""
        if not enlistment.undoable:
            raise InvalidArgument(
                f"participant {enlistment.participant!r} commits at once and can be neither "
                "prepared nor undone, so it cannot join a nested transaction. Enlist it in the "
                "outer transaction instead.",
                name=enlistment.participant,
            )

    def check_references(self) -> None:
        """Reject every use of a step's result."""
        raise InvalidArgument(
            f"transaction {self.options.name!r} is nested in a participant's function, so its "
            "steps cannot use results. Enlist both steps in the outer transaction.",
            name=self.options.name,
        )

    def check_wait(self) -> None:
        """Reject the wait: there is no outcome until the participant has returned."""
        self.reject(
            "waited for", "wait for the outer transaction, outside the participant's function"
        )

    def reject(self, verb: str, advice: str) -> NoReturn:
        """Reject a call that needs a transaction with an outcome of its own."""
        raise InvalidArgument(
            f"transaction {self.options.name!r} cannot be {verb} here. It was started inside a "
            f"participant's function, so it is part of the outer transaction {self._outer_gid} and "
            f"has no outcome of its own. Instead, {advice}.",
            name=self.options.name,
        )
