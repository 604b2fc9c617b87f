"""Wait for a transaction's outcome.

The outcome arrives as a Redis notification, or is found by polling the coordinator's database or
the Paxos quorum.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from coordination.connections.django_db import database
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    TransactionAborted,
)
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.runtime import clock, timeouts
from coordination.transactions.client import group_commit
from coordination.transactions.client.aio import in_thread
from coordination.transactions.core.types import Outcome, TransactionStatus
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import action_runner
from coordination.transactions.messaging.outcome_mailbox import Decision, process_mailbox
from coordination.transactions.registers import quorum_recovery
from coordination.transactions.stores.backends import store

APPLIED_POLL_MS = (10, 250)
GRACE_MS = 5_000
"""How long after the deadline a caller still waits for the sweeper's decision."""


def wait_deadline(deadline_ms: int) -> float:
    """Return the monotonic time at which to stop waiting for a transaction that starts now."""
    return clock.monotonic() + (deadline_ms + GRACE_MS) / 1000


@dataclass(slots=True, kw_only=True)
class OutcomeWaiter:
    """Waits for one transaction's outcome on behalf of the transaction's caller.

    `quorum` is set if the Paxos quorum decides the outcome. The waiter can then read the outcome
    from the quorum even while the coordinator's database is down.
    """

    gid: str
    name: str
    status: TransactionStatus | None = None
    quorum: QuorumSpec | None = None
    rows_readable: bool = False
    """Whether the coordinator's database was reachable the last time this waiter polled it."""
    notified_by_mailbox: bool = True
    """Whether this process gets a Redis notification of the decision.

    False if another process began the transaction.
    """
    abort_reason: str = ""
    """The abort reason to report if the outcome has to be read from the Paxos quorum.

    The quorum stores no reasons, so this one comes from a no vote in the caller's own process.
    """

    def known_decision(self) -> Decision | None:
        """Return the decision if it is already known, without any I/O."""
        status = self.status
        if status is None or status.outcome is None:
            return None
        return Decision(outcome=status.outcome, reason=status.reason)

    def wait_decided(self, due: float) -> Decision | None:
        """Wait for the transaction's decision, and return it.

        Return None if there is no decision by `due` (monotonic seconds).
        """
        return self.known_decision() or process_mailbox().wait(self.gid, until=due, poll=self.poll)

    async def await_decided(self, due: float) -> Decision | None:
        """Async version of `wait_decided`. It does not occupy a thread."""
        return self.known_decision() or await process_mailbox().await_decision(
            self.gid, until=due, poll=self.apoll
        )

    def submit_and_wait(self, submit: Callable[[], object], due: float) -> Decision | None:
        """Call `submit` to start the transaction, and wait for the decision to commit or abort.

        The subscription to the decision starts before `submit`, so a fast notification is not
        missed. Return None if there is no decision by `due` (monotonic seconds).
        """
        with process_mailbox().subscribe(self.gid) as subscription:
            submit()
            if not self.notified_by_mailbox:
                return self.wait_decided(due)
            began_at = clock.monotonic()
            decision = self.known_decision() or subscription.wait(until=due, poll=self.poll)
            group_commit.record_latency(clock.monotonic() - began_at)
            return decision

    async def asubmit_and_wait(self, submit: Callable[[], object], due: float) -> Decision | None:
        """Async version of `submit_and_wait`. It does not occupy a thread while it waits."""
        with process_mailbox().subscribe(self.gid) as subscription:
            await in_thread(submit)
            if not self.notified_by_mailbox:
                return await self.await_decided(due)
            began_at = clock.monotonic()
            decision = self.known_decision() or await subscription.await_decision(
                until=due, poll=self.apoll
            )
            group_commit.record_latency(clock.monotonic() - began_at)
            return decision

    def result(self, until: str, due: float) -> str:
        """Wait for the transaction, and return its outcome.

        With `until="decided"`, wait only for the decision; with "applied", wait until every branch
        has finished too. Raises OutcomeUnknown if `due` (monotonic seconds) passes first.
        """
        return (
            self.wait_applied(due) if until == "applied" else self._outcome(self.wait_decided(due))
        )

    async def aresult(self, until: str, due: float) -> str:
        """Async version of `result`. It does not occupy a thread."""
        if until == "applied":
            return await self.await_applied(due)
        return self._outcome(await self.await_decided(due))

    def _outcome(self, decision: Decision | None) -> str:
        if decision is None:
            raise self.timeout_error()
        return decision.outcome.value

    def poll(self) -> Decision | None:
        """Read the transaction's decision to commit or abort, or return None if none is known.

        It is read from the coordinator's database or, if that is down, from the Paxos quorum.
        """
        try:
            status = store().status(self.gid)
        except (database.StatementError, *database.UNREACHABLE):
            self.rows_readable = False
            return self._read_quorum()  # if None, a message or a later poll may still succeed
        self.rows_readable = True
        if status is None or status.outcome is None:
            return None
        self.status = status
        return self.known_decision()

    async def apoll(self) -> Decision | None:
        """Read the transaction's decision once, in a thread. Async version of `poll`."""
        return await in_thread(self.poll)

    def _read_quorum(self) -> Decision | None:
        """Return the quorum's decision, or None if there is none or the quorum is unreachable."""
        if self.quorum is None:
            return None
        try:
            outcome = quorum_recovery.read_outcome(self.gid, self.quorum)
        except CoordinationError:
            return None
        if outcome is Outcome.ABORTED:
            fallback = (
                "the quorum decided to abort; the reason is in the coordinator's database, "
                "which is down"
            )
            return Decision(outcome=outcome, reason=self.abort_reason or fallback)
        return None if outcome is None else Decision(outcome=outcome)

    def wait_applied(self, due: float) -> str:
        """Wait until every branch has finished, and return the outcome. Raises OutcomeUnknown."""
        for pause_s in self._poll_pauses(due):
            if (outcome := self._applied_outcome()) is not None:
                return outcome
            time.sleep(pause_s)
        raise self.timeout_error()

    async def await_applied(self, due: float) -> str:
        """Async version of `wait_applied`. It does not occupy a thread."""
        for pause_s in self._poll_pauses(due):
            if (outcome := await in_thread(self._applied_outcome)) is not None:
                return outcome
            await timeouts.sleep(pause_s)
        raise self.timeout_error()

    def _poll_pauses(self, due: float) -> Iterator[float]:
        """Yield the seconds to sleep after each check of whether all branches have finished.

        The pauses double up to a limit. The last check happens at `due` (monotonic seconds).
        """
        pause_ms, pause_ms_max = APPLIED_POLL_MS
        while (remaining_s := due - clock.monotonic()) > 0:
            yield min(pause_ms / 1000, remaining_s)
            pause_ms = min(2 * pause_ms, pause_ms_max)
        yield 0

    def _applied_outcome(self) -> str | None:
        """Return the outcome if every branch has finished, otherwise None."""
        try:
            status = store().status(self.gid)
        except (database.StatementError, *database.UNREACHABLE):
            return None
        if status is None or not status.ended or status.outcome is None:
            return None
        return status.outcome.value

    def advance_and_poll(self) -> Decision | None:
        """Try to decide and finish the transaction in this process, after the wait has timed out.

        Return the decision, or None if there is still none. If no sweeper is running, this call is
        what releases the locks of the branches that this process prepared.
        """
        if not self.rows_readable:
            return None
        with suppress(CoordinationError, *RETRYABLE):
            action_runner.advance(self.gid, resend=True, finish_locally=True)
        return self.poll()

    def require_committed(self, decision: Decision | None) -> None:
        """Raise TransactionAborted for an abort, or OutcomeUnknown if there is no decision."""
        if decision is None:
            raise self.timeout_error()
        if decision.outcome is Outcome.ABORTED:
            raise TransactionAborted(
                f"transaction {self.name!r} ({self.gid}) was aborted: {decision.reason}",
                gid=self.gid,
                name=self.name,
                reason=decision.reason,
            )

    def not_submitted_error(self) -> InvalidArgument:
        """Return the error for waiting on a transaction that was never submitted."""
        return InvalidArgument(
            f"transaction {self.name!r} ({self.gid}) has no result because it was not submitted: "
            "leave its `with` block or call submit() first.",
            name=self.name,
        )

    def timeout_error(self) -> OutcomeUnknown:
        """Return the error for a wait that timed out."""
        return OutcomeUnknown(
            f"Timed out waiting for transaction {self.name!r} ({self.gid}); it continues in the "
            "background. Call result() to wait again, or run `manage.py concord resolve "
            f"{self.gid} --explain` to see what it waits for.",
            name=self.name,
        )
