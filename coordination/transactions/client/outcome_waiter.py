"""Wait for a transaction's outcome.

The outcome arrives as a Redis notification, or is found by polling the coordinator's database or
the Paxos quorum.
"""

import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NoReturn

from coordination.connections.django_db import atomic_blocks, database
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.runtime import clock, deadlines, timeouts
from coordination.transactions.client import group_commit
from coordination.transactions.client.aio import in_thread
from coordination.transactions.core.results import LocalResults
from coordination.transactions.core.types import Outcome, TransactionStatus
from coordination.transactions.errors import aborted_error
from coordination.transactions.messaging.outcome_mailbox import Decision, process_mailbox
from coordination.transactions.registers import quorum_recovery
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.encrypted_values import decrypt_result

APPLIED_POLL_MS = (10, 250)
ROWS_TIMEOUT_S = 1.0
"""How long a poll waits for the coordinator's database if the Paxos quorum can answer instead."""
NO_VOTE_TIMEOUT_S = 1.0
"""How long an abort's error waits for the row of the no vote that caused it."""


@dataclass(frozen=True, slots=True)
class _AbortCause:
    """The participant whose no vote aborted a transaction, if any, and its exception's class."""

    participant: str | None = None
    exception_class: str | None = None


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
    notified_by_mailbox: bool = True
    """Whether this process gets a Redis notification of the decision.

    False if another process began the transaction.
    """
    abort_reason: str = ""
    """The abort reason to report if the outcome has to be read from the Paxos quorum.

    The quorum stores no reasons, so this one comes from a no vote in the caller's own process.
    """
    local: LocalResults = field(default_factory=LocalResults)
    seen: Decision | None = None
    """The decision that `require_committed` was given."""
    _is_read_from_quorum: bool = False

    def known_decision(self) -> Decision | None:
        """Return the decision if it is already known, without any I/O."""
        status = self.status
        if status is None or status.outcome is None:
            return self.seen
        return Decision(outcome=status.outcome, reason=status.reason)

    def wait_decided(self, due: float, *, overtime_s: float = 0) -> Decision | None:
        """Wait for the transaction's decision, and return it.

        Return None if there is no decision by `due` (monotonic seconds). The last poll may take
        `overtime_s` longer.
        """
        poll = partial(_read, self.poll, due, overtime_s)
        return self.known_decision() or process_mailbox().wait(self.gid, until=due, poll=poll)

    async def await_decided(self, due: float, *, overtime_s: float = 0) -> Decision | None:
        """Async version of `wait_decided`. It does not occupy a thread."""
        return self.known_decision() or await process_mailbox().await_decision(
            self.gid, until=due, poll=partial(_aread, self.poll, due, overtime_s)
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

    async def asubmit_and_wait(
        self, submit: Callable[[], Awaitable[object]], due: float
    ) -> Decision | None:
        """Async version of `submit_and_wait`. It does not occupy a thread while it waits."""
        with process_mailbox().subscribe(self.gid) as subscription:
            await submit()
            if not self.notified_by_mailbox:
                return await self.await_decided(due)
            began_at = clock.monotonic()
            decision = self.known_decision() or await subscription.await_decision(
                until=due, poll=partial(_aread, self.poll, due, 0)
            )
            group_commit.record_latency(clock.monotonic() - began_at)
            return decision

    def result(self, until: str, due: float) -> str:
        """Wait for the transaction, and return its outcome.

        With `until="decided"`, wait only for the decision; with "applied", wait until every branch
        has finished too. Raises OutcomeUnknown if `due` (monotonic seconds) passes first.
        """
        if until == "applied":
            return self.wait_applied(due)
        return self._outcome(self.wait_decided(due, overtime_s=deadlines.CLEANUP_S))

    async def aresult(self, until: str, due: float) -> str:
        """Async version of `result`. It does not occupy a thread."""
        if until == "applied":
            return await self.await_applied(due)
        return self._outcome(await self.await_decided(due, overtime_s=deadlines.CLEANUP_S))

    def _outcome(self, decision: Decision | None) -> str:
        if decision is None:
            raise self.timeout_error()
        return decision.outcome.value

    def poll(self) -> Decision | None:
        """Read the transaction's decision to commit or abort, or return None if none is known.

        It is read from the coordinator's database or, if that is down, from the Paxos quorum.
        """
        until = math.inf if self.quorum is None else clock.monotonic() + ROWS_TIMEOUT_S
        try:
            status = deadlines.run(partial(store().status, self.gid), until=until)
        except (database.StatementError, *database.UNREACHABLE):
            return self._read_quorum()  # if None, a message or a later poll may still succeed
        if status is None or status.outcome is None:
            return None
        self.status = status
        return self.known_decision()

    def _read_quorum(self) -> Decision | None:
        """Return the quorum's decision, or None if there is none or the quorum is unreachable."""
        if self.quorum is None:
            return None
        try:
            outcome = quorum_recovery.read_outcome(self.gid, self.quorum)
        except CoordinationError:
            return None
        if outcome is not None:
            fallback = (
                "the quorum decided to abort; the reason is in the coordinator's database, "
                "which is down"
            )
            reason = self.abort_reason or fallback if outcome is Outcome.ABORTED else ""
            self.status = TransactionStatus(outcome=outcome, reason=reason)
            self._is_read_from_quorum = True
        return self.known_decision()

    def wait_applied(self, due: float) -> str:
        """Wait until every branch has finished, and return the outcome. Raises OutcomeUnknown."""
        return self.wait_for(self._applied_outcome, due)

    async def await_applied(self, due: float) -> str:
        """Async version of `wait_applied`. It does not occupy a thread."""
        return await self.await_for(self._applied_outcome, due)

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

    def require_committed(self, decision: Decision | None) -> None:
        """Raise TransactionAborted for an abort, or OutcomeUnknown if there is no decision."""
        decision = self._require_decided(decision)
        if decision.outcome is Outcome.ABORTED:
            self._raise_aborted(decision, _read(self._read_cause, 0, NO_VOTE_TIMEOUT_S))

    async def arequire_committed(self, decision: Decision | None) -> None:
        """Async version of `require_committed`."""
        decision = self._require_decided(decision)
        if decision.outcome is Outcome.ABORTED:
            self._raise_aborted(decision, await _aread(self._read_cause, 0, NO_VOTE_TIMEOUT_S))

    def _require_decided(self, decision: Decision | None) -> Decision:
        self.seen = decision or self.known_decision()
        if self.seen is None:
            raise self.timeout_error()
        return self.seen

    def _read_cause(self) -> _AbortCause | None:
        """Return the abort's recorded cause, or None if the coordinator's database is down."""
        if self._is_read_from_quorum:
            return None
        try:
            with atomic_blocks.outside_transaction(store().using):
                vote = store().deciding_no_vote(self.gid)
        except CoordinationError, database.StatementError:
            return None
        if vote is None:
            return _AbortCause()
        try:
            returned = decrypt_result(self.gid, vote.seq, vote.stored) or {}
        except CoordinationError:
            returned = {}
        return _AbortCause(vote.participant, returned.get("raised"))

    def _raise_aborted(self, decision: Decision, recorded: _AbortCause | None) -> NoReturn:
        refusals = self.local.refusals
        known = recorded or _AbortCause(participant=next(iter(refusals), None))
        cause = refusals.get(known.participant or "")
        error = aborted_error(
            self.name,
            decision.reason,
            gid=self.gid,
            participant=known.participant,
            exception_class=known.exception_class if cause is None else type(cause).__name__,
        )
        if cause is not None:
            raise error from cause
        raise error

    def wait_for[T](self, read: Callable[[], T | None], due: float) -> T:
        """Poll `read` until it returns a value. Raises OutcomeUnknown at `due`."""
        for pause_s in self._poll_pauses(due):
            if (value := _read(read, due)) is not None:
                return value
            time.sleep(pause_s)
        raise self.timeout_error()

    async def await_for[T](self, read: Callable[[], T | None], due: float) -> T:
        """Async version of `wait_for`. It does not occupy a thread."""
        for pause_s in self._poll_pauses(due):
            if (value := await _aread(read, due)) is not None:
                return value
            await timeouts.sleep(pause_s)
        raise self.timeout_error()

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


def _read[T](read: Callable[[], T], due: float, overtime_s: float = deadlines.CLEANUP_S) -> T:
    """Run one poll of a wait that ends at `due`. A late poll still gets its overtime."""
    return deadlines.run(read, until=max(due, clock.monotonic()) + overtime_s)


async def _aread[T](
    read: Callable[[], T], due: float, overtime_s: float = deadlines.CLEANUP_S
) -> T | None:
    """Async version of `_read`. Return None if no thread is free: the transaction goes on."""
    with suppress(StoreUnavailable):
        return await in_thread(read, until=max(due, clock.monotonic()) + overtime_s)
    return None
