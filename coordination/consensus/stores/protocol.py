"""The interfaces of a store of write-once values (registers), and of a Paxos acceptor.

An acceptor is one of the stores that vote on a register's value.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol

from coordination.consensus.core.messages import AcceptorRequest
from coordination.consensus.core.results import RegisterResult
from coordination.consensus.core.types import (
    AcceptorInfo,
    AcceptorReply,
    QuorumView,
    Register,
    RequestStamp,
)


class RegisterStore(Protocol):
    """A store of write-once registers. Every call returns or raises within its deadline."""

    alias: str
    deadline_ms: int

    def decide(self, register: Register, value: str, *, deadline_ms: int | None = None) -> str:
        """Write `value` if the register is empty, and return the register's permanent value.

        The returned value may be one that an earlier call wrote.

        Raises:
            StoreUnavailable: `value` was not written, and this call will never write it.
            OutcomeUnknown: `value` may be written, now or later. `read` settles the outcome.
            RegisterForgotten: The register was deleted because its retention period ended.
        """

    def read(self, register: Register, *, deadline_ms: int | None = None) -> str | None:
        """Return the register's value, or None if it is empty.

        If an interrupted write reached only some acceptors, this read completes that write first.
        Raises StoreUnavailable, OutcomeUnknown or RegisterForgotten.
        """

    def decide_many(
        self, proposals: Mapping[Register, str | None], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Write each proposed value to its register, unless the register already has a value.

        A register that `proposals` maps to None is only read. Return each register's result.

        Failures are returned as results instead of raised.
        """

    def peek_many(
        self, registers: Sequence[Register], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Read each register (write-once value) without writing anything.

        With a Paxos quorum, an interrupted write can leave a value on only some acceptors. This
        call does not complete such a write, so the register's result can be Unknown.
        """

    def forget_before(self, period: int, *, deadline_ms: int | None = None) -> None:
        """Delete old write-once registers, and reject later calls on them.

        Registers are grouped into numbered time periods. All periods below `period` are deleted, so
        call this only when their registers are no longer needed.

        Raises StoreUnavailable or OutcomeUnknown. The call is safe to retry.
        """


class PendingAcceptorRequest(Protocol):
    """Requests that were sent to an acceptor and are waiting for their replies."""

    @property
    def has_unsent_data(self) -> bool:
        """Whether part of the request is still waiting to be written to the socket."""

    def fileno(self) -> int:
        """Return the file descriptor to poll for replies.

        Return -1 if there is nothing to poll. In that case, the `notify` callback that was passed
        to `Acceptor.start_request` is called when replies arrive.
        """

    def advance(self) -> bool:
        """Process the available data without blocking.

        Return True once the replies are complete.
        """

    def replies(self) -> list[AcceptorReply] | None:
        """Return the replies, once `advance` has returned True.

        Return None if the caller should resend the requests with `Acceptor.request`. Raises
        StoreUnavailable or OutcomeUnknown.
        """

    def abandon(self) -> None:
        """Stop waiting for the replies. Requests that were already sent still take effect."""


class Acceptor(Protocol):
    """One store in the role of a Paxos acceptor.

    Every call returns within `deadline_ms`, or raises StoreUnavailable (not applied) or
    OutcomeUnknown. After OutcomeUnknown, the request may still arrive, before or after later ones.
    """

    alias: str

    def request(
        self, stamp: RequestStamp, messages: Sequence[AcceptorRequest], *, deadline_ms: int
    ) -> list[AcceptorReply]:
        """Send Paxos requests to this acceptor, usually in one round trip. Return a reply for each.

        No two requests may be for the same register.
        """

    def start_request(
        self,
        stamp: RequestStamp,
        messages: Sequence[AcceptorRequest],
        *,
        notify: Callable[[], None],
    ) -> PendingAcceptorRequest | None:
        """Send the requests without waiting. Return None, and send nothing, if that would block."""

    def read_info(self, *, deadline_ms: int) -> AcceptorInfo:
        """Return the acceptor's identity and health."""

    def initialize(self, incarnation: str, view: QuorumView, *, deadline_ms: int) -> bool:
        """Initialize an empty acceptor with a unique id (`incarnation`) and a quorum membership.

        Return False if the acceptor is already initialized.
        """

    def install_view(self, incarnation: str, view: QuorumView, *, deadline_ms: int) -> None:
        """Store `view` as the quorum's membership, if it is newer and the acceptor's id matches.

        From then on, the acceptor rejects requests that carry an earlier membership version.
        """

    def raise_floor(self, incarnation: str, period: int, *, deadline_ms: int) -> None:
        """Delete old write-once registers, and reject later requests for them.

        Registers are grouped into numbered time periods. All periods below `period` are deleted.
        """

    def keys(self, *, deadline_ms: int) -> Iterator[tuple[int, str]]:
        """Yield (period, key) for each write-once register in which this acceptor accepted a value.

        `period` numbers the group of registers that are deleted together.
        """

    def wipe(self, *, deadline_ms: int) -> None:
        """Delete all of this Paxos acceptor's data: its registers (write-once values) and its id.

        This is only safe if the acceptor is not a voting member of the current quorum.
        """
