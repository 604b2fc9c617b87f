"""A quorum with frozen, killed or unreachable servers decides correctly or raises an error."""

from collections.abc import Callable
from contextlib import ExitStack

import pytest

from coordination.consensus import operations
from coordination.consensus.core.types import (
    OPENING_BALLOT,
    BallotNumber,
    Register,
)
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.exceptions import (
    OutcomeUnknown,
    StoreUnavailable,
)
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.consensus.faults import (
    CELL,
    VOTE,
    accepted_at,
    frozen,
    leave_partial_write,
)
from tests.support.consensus.fixtures import (
    ALIASES,
    RedisQuorumServers,
)
from tests.support.deadlines import SHORT_S, short_deadline, within

DEADLINE_S = 3.0
ENDLESS_MS = 600_000
"""A call that waits for this deadline outlasts the time limit of the test."""
Elect = Callable[..., PaxosRegisters]


@pytest.fixture
def quorum(servers_of_quorum: RedisQuorumServers, elect: Elect) -> PaxosRegisters:
    """A bootstrapped quorum with a short deadline."""
    return elect(servers_of_quorum.stores(), deadline_s=DEADLINE_S)


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize("register", [CELL, VOTE], ids=["classic", "opening"])
@pytest.mark.parametrize("victim", ALIASES)
def test_one_frozen_acceptor_delays_nothing(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers, victim: str, register: Register
) -> None:
    quorum.deadline_ms = ENDLESS_MS
    with frozen(servers_of_quorum, victim):
        assert quorum.decide(register, "yes") == "yes"
        assert quorum.decide(register, "no") == "yes"
        assert quorum.read(register) == "yes"


def test_killed_acceptor_delays_nothing_and_restarts_with_its_data(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    quorum.deadline_ms = ENDLESS_MS
    quorum.decide(VOTE, "yes")
    for victim in ALIASES:
        servers_of_quorum.servers[victim].kill()
        assert quorum.read(VOTE) == "yes"
        assert quorum.decide(Register(name=victim), victim) == victim
        servers_of_quorum.heal()
    assert all(counts for _, counts, _ in operations.acceptor_statuses(quorum, deadline_ms=10_000))
    for name in ALIASES:
        assert quorum.read(Register(name=name)) == name


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("ask", ["decide", "read"])
def test_call_without_a_majority_fails_by_its_deadline_and_recovers(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers, ask: str
) -> None:
    def asked() -> str | None:
        return quorum.decide(CELL, "yes") if ask == "decide" else quorum.read(CELL)

    with frozen(servers_of_quorum, "one", "three"), short_deadline(quorum), within(SHORT_S):
        with pytest.raises(StoreUnavailable, match="no majority") as error:
            asked()
    assert error.value.applied is False
    for alias in ("one", "three"):
        servers_of_quorum.servers[alias].kill()
    with short_deadline(quorum), pytest.raises(StoreUnavailable):
        asked()
    servers_of_quorum.heal()
    assert asked() == ("yes" if ask == "decide" else None)


@pytest.mark.alone
def test_write_without_a_majority_is_unknown_until_a_read_settles_it(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    with frozen(servers_of_quorum, "one", "three"), short_deadline(quorum), within(SHORT_S):
        with pytest.raises(OutcomeUnknown) as error:
            quorum.decide(VOTE, "yes")
    assert error.value.applied is None

    # The resumed servers now receive the delayed accept requests.
    settled = quorum.decide(VOTE, "no")
    assert settled in ("yes", "no")
    assert quorum.read(VOTE) == settled
    assert quorum.decide(VOTE, "yes") == settled


def test_read_completes_a_write_that_reached_one_acceptor(quorum: PaxosRegisters) -> None:
    leave_partial_write(
        quorum, BallotNumber(3, "f" * 16), "late", promised=["one", "two"], agreed=["two"]
    )

    found = quorum.read(CELL)

    # The read may reach the two empty acceptors, in which case nothing was chosen.
    assert found in ("late", None)
    held = quorum.decide(CELL, "mine")
    assert held == (found or held)
    assert quorum.read(CELL) == held


def test_a_value_that_may_have_been_chosen_is_never_replaced(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    both = ["one", "two"]
    leave_partial_write(quorum, BallotNumber(3, "f" * 16), "chosen", promised=both, agreed=both)

    with frozen(servers_of_quorum, "one"):
        assert quorum.decide(CELL, "mine") == "chosen"
    with frozen(servers_of_quorum, "two"):
        assert quorum.read(CELL) == "chosen"


def test_value_with_the_higher_ballot_wins(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    older, newer = BallotNumber(2, "f" * 16), BallotNumber(3, "0" * 16)
    leave_partial_write(quorum, older, "older", promised=["one", "two"], agreed=["one"])
    leave_partial_write(quorum, newer, "newer", promised=["two", "three"], agreed=["two"])

    with frozen(servers_of_quorum, "three"):
        assert quorum.read(CELL) == "newer"
    assert quorum.decide(CELL, "mine") == "newer"


def test_lost_replies_do_not_change_the_chosen_value(
    servers_of_quorum: RedisQuorumServers, elect: Elect
) -> None:
    with ExitStack() as stack:
        proxies = {
            alias: stack.enter_context(LosingProxy(server.port))
            for alias, server in servers_of_quorum.servers.items()
        }
        stores: dict[str, dict[str, object]] = {
            alias: {"BACKEND": "redis", "LOCATION": proxy.url} for alias, proxy in proxies.items()
        }
        quorum = elect(stores, deadline_s=5)
        for number in range(12):
            register = Register(name=f"cell:{number}", opening="yes" if number % 2 else None)
            for proxy in list(proxies.values())[: 1 + number % 3]:
                proxy.lose(1 + number % 2)
            first = quorum.decide(register, "yes")
            assert first == "yes"
            assert quorum.decide(register, "no") == "yes"
        assert sum(proxy.lost for proxy in proxies.values()) >= 12


def test_restarted_proposer_never_reuses_a_ballot(quorum: PaxosRegisters) -> None:
    """A proposer stores nothing, so each call uses a new ballot."""
    for number in range(30):
        register = Register(name=f"again:{number}")
        quorum.decide(register, "yes")
        ballots = {
            accepted.ballot
            for alias in ALIASES
            if (accepted := accepted_at(quorum, alias, register)) is not None
        }
        assert len(ballots) == 1
        assert ballots.isdisjoint({OPENING_BALLOT})
