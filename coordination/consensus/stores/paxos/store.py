"""Write-once registers that are replicated with Paxos on several independent stores (acceptors).

This module runs `core.proposer` over the network. A call retries until it learns the register's
value or its deadline passes. If it times out after sending its own value, it reports an unknown
outcome: a slow acceptor may still accept that value, and another proposer may then complete the
write.

A call on several registers batches them. Each round sends one batch to each acceptor, with one
request for each register that has no result yet.
"""

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from coordination.consensus.core.messages import AcceptorRequest
from coordination.consensus.core.proposal_progress import RegisterProposal
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.core.results import RegisterResult, Unknown, value_of
from coordination.consensus.core.types import (
    AcceptorReply,
    Forgotten,
    NonVoterReply,
    QuorumView,
    Register,
    RejectedReply,
    RequestStamp,
    ViewMismatchReply,
    validate_value,
)
from coordination.consensus.stores.paxos.broadcast import Broadcast, InlineBroadcast, format_errors
from coordination.consensus.stores.paxos.quorum_view_cache import QuorumViewCache
from coordination.consensus.stores.protocol import Acceptor, PendingAcceptorRequest
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines
from coordination.runtime.retry import pause_ms

BASE_MS, CAP_MS = 2, 200
"""The initial and the maximum pause before a retry, after a competing proposer's higher ballot has
made a Paxos attempt fail.
"""
GRACE_S = 0.02
"""The minimum time to wait for the other acceptors after one has rejected a ballot."""


class ViewChanged(Exception):
    """An acceptor has a newer quorum membership, so the round must restart with that one."""


class PaxosRegisters:
    """A quorum of acceptors that implements the `RegisterStore` protocol."""

    alias = PAXOS

    def __init__(self, acceptors: Sequence[Acceptor], *, deadline_ms: int) -> None:
        self.deadline_ms = deadline_ms
        self.acceptors = tuple(acceptors)
        self.views = QuorumViewCache(acceptors)
        self._closed = False

    @property
    def closed(self) -> bool:
        """Whether this quorum client was closed because the settings changed. It then sends no
        requests.
        """
        return self._closed

    def close(self) -> None:
        """Stop sending Paxos requests, and drop those that are still queued for slow acceptors."""
        self._closed = True

    def require_bootstrap(self) -> None:
        """Raise StoreUnavailable if the acceptors reply that they are not bootstrapped."""
        until = deadlines.cap(clock.monotonic() + self.deadline_ms / 1000)
        self.views.require_bootstrap(until=until)

    def decide(self, register: Register, value: str, *, deadline_ms: int | None = None) -> str:
        proposed_value = validate_value(value, register=register)
        result = self.decide_many({register: proposed_value}, deadline_ms=deadline_ms)[register]
        chosen = value_of(result, register, store=self.alias)
        assert chosen is not None
        return chosen

    def read(self, register: Register, *, deadline_ms: int | None = None) -> str | None:
        """Run a Paxos prepare only if some acceptor has accepted a value."""
        result = self.decide_many({register: None}, deadline_ms=deadline_ms)[register]
        return value_of(result, register, store=self.alias)

    def decide_many(
        self, values: Mapping[Register, str | None], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Skip the prepare phase for proposals that equal their register's `opening` value.

        Those proposals are all written in one round trip.
        """
        return self._run(
            [
                RegisterProposal(
                    register=register,
                    proposed_value=_validated(proposed_value, register),
                    reads_first=proposed_value is None,
                )
                for register, proposed_value in values.items()
            ],
            deadline_ms,
        )

    def peek_many(
        self, registers: Sequence[Register], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Read each register without writing to any acceptor.

        A register's result is its value if a majority has accepted that value, and empty if a
        majority has accepted nothing. Otherwise it is Unknown, which can happen after an
        interrupted write.
        """
        return self._run(
            [
                RegisterProposal(
                    register=register, proposed_value=None, reads_first=True, read_only=True
                )
                for register in registers
            ],
            deadline_ms,
        )

    def _run(
        self, proposals: list[RegisterProposal], deadline_ms: int | None
    ) -> dict[Register, RegisterResult]:
        # Use the same order everywhere, so that two calls cannot deadlock on row locks.
        proposals.sort(key=lambda each: (each.register.period, each.register.key))
        limit_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        until = deadlines.cap(clock.monotonic() + limit_ms / 1000)
        _PaxosCall(self, proposals, until=until).run()
        return {each.register: each.result or Unknown("no request was sent") for each in proposals}

    def forget_before(self, period: int, *, deadline_ms: int | None = None) -> None:
        """Succeed once a majority of the acceptors has recorded the deletion.

        Acceptors that missed the deletion catch up on the next call of this method.
        """
        limit_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        until = deadlines.cap(clock.monotonic() + limit_ms / 1000)
        view = self.views.current(until=until)
        done, errors = 0, dict[str, str]()

        def raise_floor(acceptor: Acceptor, left_ms: int) -> bool:
            incarnation = view.incarnation(acceptor.alias)
            if not incarnation:
                return False
            # The acceptor may have been down when the quorum's membership last changed.
            acceptor.install_view(incarnation, view, deadline_ms=left_ms)
            acceptor.raise_floor(incarnation, period, deadline_ms=left_ms)
            info = acceptor.read_info(deadline_ms=left_ms)
            if info.incarnation != incarnation or info.view is None or info.error:
                return False
            # Under a different membership, this acceptor's record of the deletion may be lost or
            # may not be consulted.
            return info.view.version == view.version and info.floor >= period

        for response in Broadcast(self.acceptors, raise_floor, until=until):
            if response.result is True:
                done += 1
            else:
                errors[response.alias] = str(response.result or "it cannot vote")
        if done < view.majority:
            self.views.invalidate(view)
            raise OutcomeUnknown(
                f"Only {done} Paxos acceptors confirmed deleting the registers whose `period` is "
                f"below {period}, which is not a majority: {format_errors(errors)}. The call is "
                "safe to retry.",
                store=self.alias,
            )


class _PaxosCall:
    """The state of one Paxos read or write of several registers (write-once values).

    The call sends rounds of requests until each register has a result or the deadline passes.
    """

    def __init__(
        self, registers: PaxosRegisters, proposals: Sequence[RegisterProposal], *, until: float
    ) -> None:
        self._until = until
        self._registers = registers
        self._proposals = proposals
        self._failures = 0
        self._errors: dict[str, str] = {}
        """Why each Paxos acceptor could not vote in the last round of requests, by store alias."""
        self._reply_lost = False
        """Whether an acceptor may have applied a request whose reply was lost."""
        self._is_cut_short = False
        """Whether the last round ended early because an acceptor rejected a ballot."""

    def run(self) -> None:
        """Send rounds of Paxos requests to the acceptors until every register has a result."""
        previous_view: QuorumView | None = None
        while unresolved := [each for each in self._proposals if each.result is None]:
            try:
                view = self._registers.views.current(until=self._until)
                if previous_view is not None and view != previous_view:
                    # Promises under one membership and acceptances under another do not form a
                    # majority.
                    for each in unresolved:
                        each.abandon_attempt()
                previous_view = view
                self._round(view, unresolved)
            except ViewChanged:
                continue
            except StoreUnavailable as error:
                self._fail(unresolved, str(error).rstrip("."))
            else:
                self._after_round(view, [each for each in unresolved if each.result is None])

    def _round(self, view: QuorumView, proposals: Sequence[RegisterProposal]) -> None:
        """Send each register's next request to all acceptors, and process the replies."""
        acceptor_count = len(view.members)
        requests: list[tuple[RegisterProposal, AcceptorRequest]] = []
        for each in proposals:
            message = each.next_request(acceptors=acceptor_count, nonce=secrets.token_hex(8))
            if message is None:
                each.fail("the ballot numbers are exhausted")
            else:
                requests.append((each, message))
        if not requests:
            return
        started, self._is_cut_short = clock.monotonic(), False
        with self._send(view, [message for _, message in requests]) as broadcast:
            for alias, replies in self._replies(view, broadcast):
                for (each, _), reply in zip(requests, replies, strict=True):
                    _handle_reply(each, alias, reply, acceptors=acceptor_count)
                if all(each.advanced or each.result is not None for each, _ in requests):
                    return
                if any(isinstance(reply, RejectedReply) for reply in replies):
                    # Retry soon with a higher ballot instead of waiting for an acceptor that may be
                    # frozen.
                    now, self._is_cut_short = clock.monotonic(), True
                    broadcast.until = min(broadcast.until, now + max(GRACE_S, now - started))

    def _after_round(self, view: QuorumView, proposals: Sequence[RegisterProposal]) -> None:
        """Decide the next step for each register that has no result after a round of requests.

        The register continues with its next Paxos phase, is retried with a higher ballot, or fails.
        """
        can_continue = must_retry = False
        for each in proposals:
            if each.can_continue:
                can_continue = True
            elif each.is_rejected or self._reply_lost or self._is_cut_short:
                each.abandon_attempt()
                must_retry = True
            else:
                each.fail(self._failure_reason())
                # The quorum may have been bootstrapped again, so the next call reloads its
                # membership.
                self._registers.views.invalidate(view)
        if must_retry and not can_continue:
            self._back_off(proposals)

    def _send(self, view: QuorumView, messages: list[AcceptorRequest]) -> InlineBroadcast:
        """Send the requests to all acceptors, and return the broadcast that yields their replies.

        Each request carries the acceptor's expected id and the version of the quorum's membership
        (`view`). An acceptor with an older membership is updated and queried again.
        """

        def start_request(
            acceptor: Acceptor, notify: Callable[[], None]
        ) -> PendingAcceptorRequest | None:
            stamp = RequestStamp(view.incarnation(acceptor.alias), view.version)
            if not stamp.incarnation or self._registers.closed:
                return None
            try:
                return acceptor.start_request(stamp, messages, notify=notify)
            except CoordinationError:
                # The fallback thread will hit the same error and report it.
                return None

        def request(acceptor: Acceptor, left_ms: int) -> list[AcceptorReply]:
            if self._registers.closed:
                raise StoreUnavailable(
                    "The Paxos request was not sent: a settings change closed this client.",
                    store=acceptor.alias,
                )
            stamp = RequestStamp(view.incarnation(acceptor.alias), view.version)
            if not stamp.incarnation:
                return [NonVoterReply("it lost its data and has not been admitted again")]
            replies = acceptor.request(stamp, messages, deadline_ms=left_ms)
            if _is_behind(replies, view):
                # The acceptor was down when the quorum's membership last changed.
                acceptor.install_view(stamp.incarnation, view, deadline_ms=left_ms)
                replies = acceptor.request(stamp, messages, deadline_ms=left_ms)
            return replies

        return InlineBroadcast(
            self._registers.acceptors,
            request,
            begin=start_request,
            until=self._until,
            is_behind=lambda replies: _is_behind(replies, view),
        )

    def _replies(
        self, view: QuorumView, broadcast: InlineBroadcast
    ) -> Iterator[tuple[str, list[AcceptorReply]]]:
        """Yield the alias and replies of each acceptor that can vote, and record why others cannot.

        Raises ViewChanged if an acceptor has a newer version of the quorum's membership than
        `view`.
        """
        self._errors, self._reply_lost = {}, False
        for response in broadcast:
            if isinstance(response.result, CoordinationError):
                self._errors[response.alias] = str(response.result)
                self._reply_lost |= response.result.applied is None
                continue
            match response.result[0]:
                case NonVoterReply(reason):
                    self._errors[response.alias] = reason
                case ViewMismatchReply(version) if version > view.version:
                    self._registers.views.invalidate(view, later=version)
                    raise ViewChanged
                case ViewMismatchReply():
                    self._errors[response.alias] = "it still has an older view"
                case _:
                    yield response.alias, response.result

    def _back_off(self, proposals: Sequence[RegisterProposal]) -> None:
        """Sleep before the next Paxos attempt, so that competing writers can finish.

        If the sleep would pass the deadline, mark the `proposals` as failed instead.
        """
        self._failures += 1
        wait_ms = pause_ms(self._failures, base_ms=BASE_MS, cap_ms=CAP_MS)
        if clock.monotonic() + wait_ms / 1000 >= self._until:
            self._fail(proposals, self._failure_reason())
        else:
            time.sleep(wait_ms / 1000)

    def _failure_reason(self) -> str:
        if self._errors:
            return format_errors(self._errors)
        return "no majority responded before the deadline"

    def _fail(self, proposals: Sequence[RegisterProposal], reason: str) -> None:
        for each in proposals:
            if each.result is None:
                each.fail(reason)


def _handle_reply(
    proposal: RegisterProposal, alias: str, reply: AcceptorReply, *, acceptors: int
) -> None:
    if isinstance(reply, Forgotten):
        proposal.result = proposal.result or reply
    else:
        proposal.handle_reply(alias, reply, acceptors=acceptors)


def _is_behind(replies: Sequence[AcceptorReply], view: QuorumView) -> bool:
    """Return whether an acceptor's replies show that its quorum membership is older than `view`."""
    first = replies[0]
    return isinstance(first, ViewMismatchReply) and first.version < view.version


def _validated(proposed_value: str | None, register: Register) -> str | None:
    return None if proposed_value is None else validate_value(proposed_value, register=register)
