"""Inject faults into a quorum's servers, and recreate the state that a crashed proposer leaves."""

import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from coordination.consensus.core.messages import AcceptRequest, PrepareRequest, ReadRequest
from coordination.consensus.core.types import (
    AcceptedReply,
    AcceptedValue,
    BallotNumber,
    PromiseReply,
    ReadReply,
    Register,
    RequestStamp,
)
from coordination.consensus.stores.paxos.store import PaxosRegisters
from tests.support.consensus.fixtures import (
    RedisQuorumServers,
)

CELL = Register(name="cell")
VOTE = Register(name="vote", opening="yes")


@contextmanager
def frozen(servers: RedisQuorumServers, *aliases: str) -> Iterator[None]:
    with ExitStack() as stack:
        for alias in aliases:
            servers.servers[alias].freeze()
            stack.callback(servers.servers[alias].thaw)
        yield


def wipe_server(servers: RedisQuorumServers, alias: str) -> None:
    """Restart a server with an empty disk."""
    server = servers.servers[alias]
    server.kill()
    shutil.rmtree(server.folder)
    server.folder.mkdir()
    server.start()


def accepted_at(quorum: PaxosRegisters, alias: str, register: Register) -> AcceptedValue | None:
    acceptor = next(each for each in quorum.acceptors if each.alias == alias)
    (reply,) = acceptor.request(
        stamp_of(quorum, alias), [ReadRequest(register)], deadline_ms=10_000
    )
    assert isinstance(reply, ReadReply), reply
    return reply.accepted


def stamp_of(quorum: PaxosRegisters, alias: str) -> RequestStamp:
    view = quorum.views.current(until=time.monotonic() + 5)
    return RequestStamp(view.incarnation(alias), view.version)


def leave_partial_write(
    quorum: PaxosRegisters,
    ballot: BallotNumber,
    value: str,
    *,
    promised: list[str],
    agreed: list[str],
) -> None:
    """Leave the state of a proposer that crashed after some promises and acceptances."""
    acceptors = {each.alias: each for each in quorum.acceptors}
    for alias in promised:
        stamp = stamp_of(quorum, alias)
        (reply,) = acceptors[alias].request(
            stamp, [PrepareRequest(CELL, ballot)], deadline_ms=10_000
        )
        assert isinstance(reply, PromiseReply), reply
    for alias in agreed:
        stamp = stamp_of(quorum, alias)
        (reply,) = acceptors[alias].request(
            stamp, [AcceptRequest(CELL, ballot, value)], deadline_ms=10_000
        )
        assert isinstance(reply, AcceptedReply), reply
