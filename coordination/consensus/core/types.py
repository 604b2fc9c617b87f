"""The data types of consensus: registers, ballots, acceptor replies and quorum membership.

The proposer, the acceptor rule, the stores and the model checker all share them.
"""

import json
from dataclasses import dataclass
from typing import Self

from coordination.exceptions import InvalidArgument, RegisterForgotten
from coordination.kernel.names import (
    quote_name,
    split_quoted_name,
    validate_identifier,
    validate_name,
)
from coordination.kernel.reprs import short_repr

KEEP_FOREVER = 2**31 - 1
"""The retention period number of registers that are never deleted."""
ROUND_MAX = 10**12 - 1
BALLOT_LENGTH = 29
VALUE_BYTES_MAX = 16 * 1024
OPENING_BYTES_MAX = 64


@dataclass(frozen=True, slots=True, order=True)
class BallotNumber:
    """A Paxos ballot number, which identifies and orders the attempts to choose a value.

    No two attempts use the same number, even after a proposer crashes and restarts.
    """

    round: int
    nonce: str
    """16 random characters, new for each attempt, so that a restarted or forked proposer cannot
    reuse a ballot.
    """

    def __str__(self) -> str:
        """Return the stored form. These strings sort bytewise in ballot order."""
        return f"{self.round:012d}:{self.nonce}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a ballot number from the "round:nonce" text that `str()` returns."""
        number, _, nonce = text.partition(":")
        return cls(int(number), nonce)


OPENING_BALLOT = BallotNumber(0, "0" * 16)
"""Paxos ballot 0, which skips the prepare phase and so takes only one round trip.

This ballot may propose only one value: the one declared in advance as `Register.opening`.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Register:
    """The identity of a write-once register (a named value that can be set only once).

    Two callers refer to the same register only if all three fields match, not just `name`.
    """

    name: str
    period: int = KEEP_FOREVER
    """The number of the register's retention period. Registers are deleted by period, lowest first.
    The application assigns the periods, and all callers of one register must pass the same one.
    """
    opening: str | None = None
    """An optional value, declared in advance, that Paxos can write in one round trip, not two.

    That write uses ballot 0, which is only safe if all proposers use it for the same value. To
    ensure this, registers with different `opening` values are separate registers.
    """

    def __post_init__(self) -> None:
        """Validate the fields before any I/O."""
        validate_name(self.name, what="a register's name")
        if not isinstance(self.period, int) or not 0 <= self.period <= KEEP_FOREVER:
            raise InvalidArgument(
                f"The `period` argument of register {self.name!r} must be an int from 0 to "
                f"{KEEP_FOREVER}, not {short_repr(self.period)}. It numbers a group of registers "
                "that are deleted together.",
                name=self.name,
            )
        if self.opening is not None:
            validate_identifier(self.opening, what=f"the opening of register {self.name!r}")
            if len(self.opening.encode()) > OPENING_BYTES_MAX:
                raise InvalidArgument(
                    f"The `opening` argument of register {self.name!r} must not be longer than "
                    f"{OPENING_BYTES_MAX} bytes.",
                    name=self.name,
                )

    @property
    def key(self) -> str:
        """The key under which the register is stored: `name`, followed by `opening` if that is set.

        Registers that differ only in `period` have the same key.
        """
        name = quote_name(self.name)
        return name if self.opening is None else f"{name} {self.opening}"

    @classmethod
    def of_key(cls, period: int, key: str) -> Self:
        """Return the register that an acceptor stores under this key."""
        name, opening = split_quoted_name(key)
        return cls(name=name, period=period, opening=opening or None)


def validate_value(value: object, *, register: Register) -> str:
    """Return `value` if a register can hold it. Raises InvalidArgument otherwise."""
    if not isinstance(value, str) or not value or "\x00" in value:
        raise InvalidArgument(
            f"The value of register {register.name!r} must be a non-empty str without NUL "
            f"characters, not {short_repr(value)}.",
            name=register.name,
        )
    try:
        size = len(value.encode())
    except UnicodeEncodeError as error:
        raise InvalidArgument(
            f"The value of register {register.name!r} cannot be encoded as UTF-8: {error.reason}.",
            name=register.name,
        ) from None
    if size > VALUE_BYTES_MAX:
        raise InvalidArgument(
            f"The value of register {register.name!r} is {size} bytes long, but at most "
            f"{VALUE_BYTES_MAX} are allowed.",
            name=register.name,
        )
    return value


@dataclass(frozen=True, slots=True)
class AcceptedValue:
    """A value that an acceptor has accepted, with its ballot."""

    ballot: BallotNumber
    value: str


# Acceptor replies


@dataclass(frozen=True, slots=True)
class PromiseReply:
    """An acceptor's reply to a Paxos prepare: it promises to accept no ballot below `ballot`.

    `accepted` is the value that the acceptor accepted last, or None.
    """

    ballot: BallotNumber
    accepted: AcceptedValue | None


@dataclass(frozen=True, slots=True)
class AcceptedReply:
    """The acceptor has accepted the value that was offered with `ballot`."""

    ballot: BallotNumber


@dataclass(frozen=True, slots=True)
class RejectedReply:
    """An acceptor's reply that rejects a Paxos request with `ballot`.

    The acceptor has already promised to accept nothing below the higher ballot `promised`.
    """

    ballot: BallotNumber
    promised: BallotNumber


@dataclass(frozen=True, slots=True)
class ReadReply:
    """An acceptor's reply to a read: the value it last accepted, or None if it has accepted none.

    Unlike a Paxos prepare, a read does not change the acceptor's state.
    """

    accepted: AcceptedValue | None


@dataclass(frozen=True, slots=True)
class ViewMismatchReply:
    """An acceptor's reply to a request that carried a different version of the quorum's membership.

    The acceptor ignored the request. `version` is the version that the acceptor has.
    """

    version: int


@dataclass(frozen=True, slots=True)
class Forgotten:
    """The register was deleted, with all periods below `floor`."""

    floor: int


@dataclass(frozen=True, slots=True)
class NonVoterReply:
    """The reply of an acceptor that must not take part in Paxos decisions.

    The acceptor may have lost its stored state, or its server is configured so that it could lose
    that state.
    """

    reason: str


AcceptorReply = (
    PromiseReply
    | AcceptedReply
    | RejectedReply
    | ReadReply
    | ViewMismatchReply
    | Forgotten
    | NonVoterReply
)


# Quorum membership


@dataclass(frozen=True, slots=True)
class QuorumMember:
    """One acceptor in a version of the quorum's membership (`QuorumView`)."""

    alias: str
    incarnation: str
    """A random id that the acceptor gets each time it is initialized. Empty while the acceptor has
    lost its data and cannot vote.
    """


@dataclass(frozen=True, slots=True)
class QuorumView:
    """One version of the quorum's membership, called a view: which acceptors can vote.

    The members of each view choose the next view with Paxos.
    """

    version: int
    """The membership's version number, which rises with each change.

    It is 0 while the quorum is first being initialized, when no acceptor serves requests.
    """
    members: tuple[QuorumMember, ...]

    @property
    def majority(self) -> int:
        """The number of acceptors that must agree: more than half of all members.

        Members that currently cannot vote still count towards the total.
        """
        return len(self.members) // 2 + 1

    def incarnation(self, alias: str) -> str:
        """Return the random id that the acceptor `alias` got when it was last initialized.

        Return "" if that acceptor has no vote in this membership.
        """
        return next((each.incarnation for each in self.members if each.alias == alias), "")

    def with_member(self, alias: str, incarnation: str) -> Self:
        """Return the quorum's next membership, in which the acceptor `alias` has a new id.

        `incarnation` is the random id that an acceptor gets each time it is initialized. An empty
        `incarnation` removes that acceptor's vote.
        """
        members = tuple(
            QuorumMember(alias, incarnation) if each.alias == alias else each
            for each in self.members
        )
        return type(self)(self.version + 1, members)

    def to_json(self) -> str:
        """Return the membership as the JSON text that acceptors store."""
        members = {each.alias: each.incarnation for each in self.members}
        return json.dumps({"version": self.version, "members": members})

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the JSON text that `to_json` returns."""
        data = json.loads(text)
        members = tuple(QuorumMember(*each) for each in sorted(data["members"].items()))
        return cls(data["version"], members)


@dataclass(frozen=True, slots=True)
class RequestStamp:
    """The acceptor id and the quorum membership version that are sent with each Paxos request.

    An acceptor rejects the request if its own id or membership version differs.
    """

    incarnation: str
    version: int


@dataclass(frozen=True, slots=True)
class AcceptorInfo:
    """An acceptor's identity and health, as it reports them."""

    incarnation: str
    """The id that the acceptor got at initialization. Empty if it was never initialized or has lost
    its data.
    """
    view: QuorumView | None
    floor: int
    error: str = ""
    """Why the server's current configuration is unsafe for an acceptor. Empty if it is safe."""


def forgotten_error(floor: int, register: Register, *, store: str) -> RegisterForgotten:
    """Return the error for a write-once register that has been deleted.

    Registers are grouped into numbered time periods, and all periods below `floor` are deleted.
    """
    return RegisterForgotten(
        f"Register {register.name!r} of retention period {register.period} has been deleted. "
        f"Store {store!r} keeps only period {floor} and later.",
        name=register.name,
        store=store,
    )
