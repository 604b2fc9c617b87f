"""Defines the Paxos requests that a proposer sends to an acceptor: prepare, accept and read.

Each request is about one register, a named value that can be set only once.
"""

from dataclasses import dataclass

from coordination.consensus.core.types import BallotNumber, Register


@dataclass(frozen=True, slots=True)
class PrepareRequest:
    """Paxos phase 1. The reply is a promise or a rejection; see `acceptor.prepare`."""

    register: Register
    ballot: BallotNumber


@dataclass(frozen=True, slots=True)
class AcceptRequest:
    """Paxos phase 2. The reply is an acceptance or a rejection; see `acceptor.accept`."""

    register: Register
    ballot: BallotNumber
    value: str


@dataclass(frozen=True, slots=True)
class ReadRequest:
    """A request for an acceptor's accepted value. Unlike a Paxos prepare, it changes no state.

    The reply reflects every request that the acceptor acknowledged before this one.
    """

    register: Register


AcceptorRequest = PrepareRequest | AcceptRequest | ReadRequest


def ballot_of(message: AcceptorRequest) -> BallotNumber:
    """Return the ballot of a prepare or accept request."""
    assert not isinstance(message, ReadRequest), "a Paxos read request has no ballot number"
    return message.ballot
