"""What a caller that waits learns of its transaction, wherever that is to be learned."""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from coordination import clock, timeouts
from coordination.connections import database
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    TransactionAborted,
)
from coordination.kernel.gids import Electorate
from coordination.transactions import gathering, runner
from coordination.transactions.branches.answer import NOT_NOW
from coordination.transactions.coordinator import store
from coordination.transactions.mailbox import Decision, process_mailbox
from coordination.transactions.registers import alone
from coordination.transactions.threads import in_thread
from coordination.transactions.types import Outcome, Standing

APPLIED_POLL_MS = (10, 250)
GRACE_MS = 5_000
"""How long after its deadline a waiter still expects the sweeper's decision."""


def due_after(deadline_ms: int) -> float:
    """Until when one waits for what begins now with that deadline, in monotonic seconds."""
    return clock.monotonic() + (deadline_ms + GRACE_MS) / 1000


@dataclass(slots=True, kw_only=True)
class Following:
    """A transaction in the eyes of its caller. `electorate`: what decides it, if a quorum does."""

    gid: str
    name: str
    standing: Standing | None = None
    electorate: Electorate | None = None
    readable: bool = False
    """Whether the rows could be read when they were last looked at."""
    addressed: bool = True
    """Whether whoever decides tells this process: not of what another one has begun."""
    refusal: str = ""
    """The reason for an abort that is read from the quorum, which stores no reasons."""

    def known(self) -> Decision | None:
        """The decision, if it was heard of."""
        standing = self.standing
        if standing is None or standing.outcome is None:
            return None
        return Decision(outcome=standing.outcome, reason=standing.reason)

    def decided(self, due: float) -> Decision | None:
        """Wait for the decision until `due`, monotonic seconds."""
        return self.known() or process_mailbox().wait(self.gid, until=due, poll=self.poll)

    async def adecided(self, due: float) -> Decision | None:
        """Async twin of `decided`, which holds no thread."""
        return self.known() or await process_mailbox().listen(self.gid, until=due, poll=self.apoll)

    def answered(self, submit: Callable[[], object], due: float) -> Decision | None:
        """Submit it, and wait for what others decide."""
        with process_mailbox().expect(self.gid) as expectation:
            submit()
            if not self.addressed:
                return self.decided(due)
            began_at = clock.monotonic()
            decision = self.known() or expectation.wait(until=due, poll=self.poll)
            gathering.heard(clock.monotonic() - began_at)
            return decision

    async def aanswered(self, submit: Callable[[], object], due: float) -> Decision | None:
        """Async twin of `answered`, which holds no thread while it waits."""
        with process_mailbox().expect(self.gid) as expectation:
            await in_thread(submit)
            if not self.addressed:
                return await self.adecided(due)
            began_at = clock.monotonic()
            decision = self.known() or await expectation.listen(until=due, poll=self.apoll)
            gathering.heard(clock.monotonic() - began_at)
            return decision

    def result(self, until: str, due: float) -> str:
        """Wait until it is "decided" or "applied"; returns the outcome. Raises OutcomeUnknown."""
        return self.applied(due) if until == "applied" else self._outcome(self.decided(due))

    async def aresult(self, until: str, due: float) -> str:
        """Async twin of `result`, which holds no thread."""
        if until == "applied":
            return await self.aapplied(due)
        return self._outcome(await self.adecided(due))

    def _outcome(self, decision: Decision | None) -> str:
        if decision is None:
            raise self.unknown()
        return decision.outcome.value

    def poll(self) -> Decision | None:
        """Look for it in the row, or where a quorum keeps it."""
        try:
            standing = store().standing(self.gid)
        except (database.StatementRefused, *database.UNREACHABLE):
            self.readable = False
            return self._voted()  # or keep waiting: the message or a later look may still come
        self.readable = True
        if standing is None or standing.outcome is None:
            return None
        self.standing = standing
        return self.known()

    async def apoll(self) -> Decision | None:
        """Async twin of `poll`."""
        return await in_thread(self.poll)

    def _voted(self) -> Decision | None:
        """What the quorum says, if that decides: it is not in the row alone."""
        if self.electorate is None:
            return None
        try:
            outcome = alone.outcome(self.gid, self.electorate)
        except CoordinationError:
            return None
        if outcome is Outcome.ABORTED:
            unread = "its quorum decided so; the coordinator's database has the reason, and is down"
            return Decision(outcome=outcome, reason=self.refusal or unread)
        return None if outcome is None else Decision(outcome=outcome)

    def applied(self, due: float) -> str:
        """Wait until every branch has ended; returns the outcome. Raises OutcomeUnknown."""
        for pause_s in self._looks(due):
            if (outcome := self._ended()) is not None:
                return outcome
            time.sleep(pause_s)
        raise self.unknown()

    async def aapplied(self, due: float) -> str:
        """Async twin of `applied`, which holds no thread."""
        for pause_s in self._looks(due):
            if (outcome := await in_thread(self._ended)) is not None:
                return outcome
            await timeouts.sleep(pause_s)
        raise self.unknown()

    def _looks(self, due: float) -> Iterator[float]:
        """How long to wait after each look, of which the last is made when it is due."""
        pause_ms, pause_ms_max = APPLIED_POLL_MS
        while (left_s := due - clock.monotonic()) > 0:
            yield min(pause_ms / 1000, left_s)
            pause_ms = min(2 * pause_ms, pause_ms_max)
        yield 0

    def _ended(self) -> str | None:
        """The outcome, once it is applied everywhere."""
        try:
            standing = store().standing(self.gid)
        except (database.StatementRefused, *database.UNREACHABLE):
            return None
        if standing is None or not standing.ended or standing.outcome is None:
            return None
        return standing.outcome.value

    def press(self) -> Decision | None:
        """Do what is next, for who has heard nothing in time; returns what is known then.

        Where no sweeper runs, what this process has prepared would keep its locks.
        """
        if not self.readable:
            return None
        with suppress(CoordinationError, *NOT_NOW):
            runner.advance(self.gid, resend=True, here=True)
        return self.poll()

    def require_committed(self, decision: Decision | None) -> None:
        """Raise TransactionAborted, or OutcomeUnknown where there is no decision."""
        if decision is None:
            raise self.unknown()
        if decision.outcome is Outcome.ABORTED:
            raise TransactionAborted(
                f"transaction {self.name!r} ({self.gid}) was aborted: {decision.reason}",
                gid=self.gid,
                name=self.name,
                reason=decision.reason,
            )

    def not_begun(self) -> InvalidArgument:
        """The error of a caller that waits for what nobody has submitted."""
        return InvalidArgument(
            f"transaction {self.name!r} ({self.gid}) has no result, since it was not submitted: "
            "leave its block, or call submit(), first.",
            name=self.name,
        )

    def unknown(self) -> OutcomeUnknown:
        """The error of a caller that waits no longer."""
        return OutcomeUnknown(
            f"transaction {self.name!r} ({self.gid}) has not been seen to end; it goes on without "
            "this caller. Ask again with result(); what it waits for is told by `manage.py concord "
            f"resolve {self.gid} --explain`.",
            name=self.name,
        )
