"""Bootstrapping, retiring and admitting acceptors, and deleting periods, under data loss."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any, cast

import pytest
from pytest_django import Settings

from coordination.consensus import operations
from coordination.consensus.core.messages import AcceptorRequest, AcceptRequest, PrepareRequest
from coordination.consensus.core.types import (
    AcceptorReply,
    BallotNumber,
    QuorumView,
    Register,
    RequestStamp,
)
from coordination.consensus.operations import bootstrap
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.consensus.stores.protocol import Acceptor
from coordination.exceptions import (
    ConflictError,
    InvalidArgument,
    OutcomeUnknown,
    RegisterForgotten,
    StoreUnavailable,
)
from tests.support.consensus.faults import (
    CELL,
    frozen,
    leave_partial_write,
    stamp_of,
    wipe_server,
)
from tests.support.consensus.fixtures import (
    BOOTSTRAP_MS,
    RedisQuorumServers,
)

DEADLINE_S = 3.0
Elect = Callable[..., PaxosRegisters]


@pytest.fixture
def quorum(servers_of_quorum: RedisQuorumServers, elect: Elect) -> PaxosRegisters:
    """A bootstrapped quorum with a short deadline."""
    return elect(servers_of_quorum.stores(), deadline_s=DEADLINE_S)


def test_acceptor_that_lost_its_data_cannot_vote_until_admitted(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    with frozen(servers_of_quorum, "three"):
        quorum.decide(CELL, "yes")
    wipe_server(servers_of_quorum, "two")

    # Acceptors one and three are a majority.
    assert quorum.read(CELL) == "yes"
    # Acceptors two and three would be a majority, but two has lost the value.
    with frozen(servers_of_quorum, "one"):
        for register in (CELL, Register(name="new")):
            with pytest.raises(StoreUnavailable, match="not initialized"):
                quorum.decide(register, "no")
    with pytest.raises(ConflictError, match="two"):
        bootstrap(quorum, deadline_ms=BOOTSTRAP_MS)

    view = operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS)

    assert view.version == 3
    with frozen(servers_of_quorum, "one"):
        assert quorum.decide(CELL, "no") == "yes"
        assert quorum.decide(Register(name="new"), "no") == "no"


def test_values_survive_the_loss_of_an_acceptor_that_voted_for_them(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    registers = [Register(name=f"cell:{number}", period=number) for number in range(20)]
    with frozen(servers_of_quorum, "three"):
        for register in registers:
            quorum.decide(register, register.name)
    wipe_server(servers_of_quorum, "two")

    read: list[int] = []
    operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS, on_progress=read.append)

    assert len(read) >= len(registers)
    servers_of_quorum.servers["one"].kill()
    for register in registers:
        assert quorum.read(register) == register.name


def test_proposer_with_an_old_membership_is_rejected_and_reloads_it(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    old = stamp_of(quorum, "one")
    other_client = PaxosRegisters(quorum.acceptors, deadline_ms=10_000)
    other_client.read(CELL)
    wipe_server(servers_of_quorum, "two")
    operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS)

    one = quorum.acceptors[0]
    late = AcceptRequest(CELL, BallotNumber(9, "f" * 16), "late")
    (refused,) = one.request(old, [late], deadline_ms=10_000)
    assert getattr(refused, "version", None) == 3
    assert other_client.decide(CELL, "mine") == "mine"


class DelayedAcceptor:
    """An acceptor that runs a callback before it returns its phase 1 reply."""

    def __init__(self, acceptor: Acceptor, on_progress: Callable[[], None]) -> None:
        self._acceptor = acceptor
        self._meanwhile = on_progress

    def __getattr__(self, name: str) -> Any:
        return getattr(self._acceptor, name)

    def start_request(self, *_: object, **__: object) -> None:
        """Force every request through `request`, which is the delayed path."""

    def request(
        self, stamp: RequestStamp, messages: list[AcceptorRequest], *, deadline_ms: int
    ) -> list[AcceptorReply]:
        replies = self._acceptor.request(stamp, messages, deadline_ms=deadline_ms)
        if isinstance(messages[0], PrepareRequest):
            self._meanwhile()
        return replies


class UnreachableAcceptor(DelayedAcceptor):
    """An acceptor that reports its identity but fails every other request."""

    def __init__(self, acceptor: Acceptor) -> None:
        super().__init__(acceptor, lambda: None)

    def request(
        self, stamp: RequestStamp, messages: list[AcceptorRequest], *, deadline_ms: int
    ) -> list[AcceptorReply]:
        raise StoreUnavailable("out of reach", store=self.alias)


def test_promises_are_not_reused_after_a_membership_change(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    """A promise is lost between the two phases, and a lower ballot's value is chosen meanwhile."""
    done = Event()

    def meanwhile() -> None:
        if done.is_set():
            return
        done.set()
        wipe_server(servers_of_quorum, "two")
        other = PaxosRegisters(quorum.acceptors, deadline_ms=5_000)
        view = operations.admit(other, "two", deadline_ms=BOOTSTRAP_MS)
        quorum.views.remember(view)
        lowest = BallotNumber(1, "0" * 16)
        pair = ["two", "three"]
        leave_partial_write(quorum, lowest, "theirs", promised=pair, agreed=pair)
        # Another thread of the proposer's process could have loaded the new membership.
        proposer.views.remember(view)

    one, two, three = quorum.acceptors
    members = (
        one,
        cast("Acceptor", DelayedAcceptor(two, meanwhile)),
        cast("Acceptor", UnreachableAcceptor(three)),
    )
    proposer = PaxosRegisters(members, deadline_ms=20_000)

    assert proposer.decide(CELL, "mine") == "theirs"
    assert done.is_set()
    assert quorum.read(CELL) == "theirs"


def test_next_request_updates_an_acceptor_that_missed_a_membership_change(
    servers_of_quorum: RedisQuorumServers, elect: Elect
) -> None:
    quorum = elect(servers_of_quorum.stores(), bootstrapped=False)
    view = bootstrap(quorum, deadline_ms=BOOTSTRAP_MS)
    later = QuorumView(view.version + 1, view.members)
    for acceptor in quorum.acceptors[:2]:
        acceptor.install_view(view.incarnation(acceptor.alias), later, deadline_ms=1_000)
    servers_of_quorum.servers["two"].kill()

    assert quorum.decide(CELL, "yes") == "yes"
    assert quorum.acceptors[2].read_info(deadline_ms=1_000).view == later


def test_retire_keeps_a_majority(
    quorum: PaxosRegisters,
) -> None:
    operations.retire(quorum, "two", deadline_ms=10_000)

    assert quorum.decide(CELL, "yes") == "yes"
    with pytest.raises(ConflictError, match="too few"):
        operations.retire(quorum, "one", deadline_ms=10_000)
    operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS)
    operations.retire(quorum, "one", deadline_ms=10_000)
    assert quorum.read(CELL) == "yes"


def test_voting_acceptor_cannot_be_admitted(quorum: PaxosRegisters) -> None:
    with pytest.raises(InvalidArgument, match="can already vote"):
        operations.admit(quorum, "one", deadline_ms=10_000)
    with pytest.raises(InvalidArgument, match="'four' is not an acceptor"):
        operations.admit(quorum, "four", deadline_ms=10_000)


def test_interrupted_admission_can_be_repeated(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    quorum.decide(CELL, "yes")
    wipe_server(servers_of_quorum, "two")

    class AdmissionCrash(Exception):
        """Simulates a crash."""

    def die(_: int) -> None:
        raise AdmissionCrash

    with pytest.raises(AdmissionCrash):
        operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS, on_progress=die)
    assert quorum.decide(Register(name="meanwhile"), "yes") == "yes"

    operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS)

    servers_of_quorum.servers["three"].kill()
    assert quorum.read(CELL) == "yes"
    assert quorum.read(Register(name="meanwhile")) == "yes"


def test_concurrent_admissions_are_serialized(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    quorum.decide(CELL, "yes")
    wipe_server(servers_of_quorum, "two")
    others = [PaxosRegisters(quorum.acceptors, deadline_ms=5_000) for _ in range(3)]

    def admit(each: PaxosRegisters) -> str:
        try:
            operations.admit(each, "two", deadline_ms=BOOTSTRAP_MS)
        except (ConflictError, InvalidArgument, StoreUnavailable, OutcomeUnknown) as error:
            return type(error).__name__
        return "admitted"

    with ThreadPoolExecutor(3) as threads:
        results = list(threads.map(admit, others))

    assert quorum.read(CELL) == "yes", results
    if not all(
        can_vote for _, can_vote, _ in operations.acceptor_statuses(quorum, deadline_ms=10_000)
    ):
        operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS)
    assert all(
        can_vote for _, can_vote, _ in operations.acceptor_statuses(quorum, deadline_ms=10_000)
    )
    assert quorum.decide(CELL, "no") == "yes"


def test_concurrent_bootstraps_create_one_quorum(
    servers_of_quorum: RedisQuorumServers, elect: Elect
) -> None:
    quorum = elect(servers_of_quorum.stores(), bootstrapped=False)
    with pytest.raises(StoreUnavailable, match="--bootstrap"):
        quorum.read(CELL)
    clients = [PaxosRegisters(quorum.acceptors, deadline_ms=10_000) for _ in range(4)]

    with ThreadPoolExecutor(4) as threads:
        views = list(threads.map(lambda each: bootstrap(each, deadline_ms=BOOTSTRAP_MS), clients))

    assert len(set(views)) == 1
    assert [each.decide(CELL, str(number)) for number, each in enumerate(clients)] == ["0"] * 4
    assert bootstrap(quorum, deadline_ms=BOOTSTRAP_MS) == views[0]


def test_bootstrap_accepts_a_quorum_that_is_created_between_its_reads(
    servers_of_quorum: RedisQuorumServers, elect: Elect, monkeypatch: pytest.MonkeyPatch
) -> None:
    quorum = elect(servers_of_quorum.stores(), bootstrapped=False)
    first = min(quorum.acceptors, key=lambda each: each.alias)
    read_info, other_views = first.read_info, []

    def read_then_bootstrap_elsewhere(*, deadline_ms):
        info = read_info(deadline_ms=deadline_ms)
        first.read_info = read_info
        other_views.append(bootstrap(quorum, deadline_ms=BOOTSTRAP_MS))
        return info

    monkeypatch.setattr(first, "read_info", read_then_bootstrap_elsewhere)

    assert [bootstrap(quorum, deadline_ms=BOOTSTRAP_MS)] == other_views


def test_bootstrap_with_other_acceptors_points_to_the_settings(
    servers_of_quorum: RedisQuorumServers, elect: Elect
) -> None:
    stores = servers_of_quorum.stores()
    elect(stores)

    with pytest.raises(ConflictError, match="but the settings list one, renamed, two"):
        elect({"renamed": stores["three"]}, ("one", "two", "renamed"))


def test_interrupted_bootstrap_can_be_repeated(
    servers_of_quorum: RedisQuorumServers, elect: Elect
) -> None:
    quorum = elect(servers_of_quorum.stores(), bootstrapped=False, deadline_s=DEADLINE_S)
    servers_of_quorum.servers["two"].kill()
    with pytest.raises(StoreUnavailable):
        bootstrap(quorum, deadline_ms=1_000)
    with pytest.raises(StoreUnavailable):
        quorum.decide(CELL, "yes")
    servers_of_quorum.heal()

    bootstrap(quorum, deadline_ms=BOOTSTRAP_MS)
    assert quorum.decide(CELL, "yes") == "yes"


def test_deleted_period_stays_deleted_when_a_third_acceptor_returns(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    old = Register(name="old", period=3, opening="yes")
    quorum.decide(old, "yes")
    servers_of_quorum.servers["two"].kill()
    quorum.forget_before(4)
    servers_of_quorum.heal()

    for victim in ("one", "three"):
        with frozen(servers_of_quorum, victim):
            for value in ("yes", "no"):
                with pytest.raises(RegisterForgotten):
                    quorum.decide(old, value)
            with pytest.raises(RegisterForgotten):
                quorum.read(old)
    with frozen(servers_of_quorum, "one", "three"):
        with pytest.raises(OutcomeUnknown):
            quorum.forget_before(5)


def test_deleted_period_stays_deleted_after_an_admission(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    old = Register(name="old", period=3, opening="yes")
    quorum.decide(old, "yes")
    servers_of_quorum.servers["three"].kill()
    quorum.forget_before(4)
    servers_of_quorum.heal()
    wipe_server(servers_of_quorum, "two")
    operations.admit(quorum, "two", deadline_ms=BOOTSTRAP_MS)

    # Neither of the other two acceptors recorded the deletion when it happened.
    with frozen(servers_of_quorum, "one"):
        for value in ("yes", "no"):
            with pytest.raises(RegisterForgotten):
                quorum.decide(old, value)


def test_retired_acceptor_does_not_count_towards_deleting_a_period(
    quorum: PaxosRegisters, servers_of_quorum: RedisQuorumServers
) -> None:
    other_client = PaxosRegisters(quorum.acceptors, deadline_ms=10_000)
    other_client.read(CELL)
    operations.retire(quorum, "two", deadline_ms=10_000)
    servers_of_quorum.servers["three"].kill()

    # In this client's stale membership, acceptors one and two are a majority.
    with pytest.raises(OutcomeUnknown):
        other_client.forget_before(4)
    servers_of_quorum.heal()
    other_client.forget_before(4)


def test_changed_acceptor_list_is_rejected(
    servers_of_quorum: RedisQuorumServers, elect: Elect, settings: Settings
) -> None:
    elect(servers_of_quorum.stores())
    renamed = {f"{alias}_b": store for alias, store in servers_of_quorum.stores().items()}
    quorum = elect(renamed, tuple(renamed), bootstrapped=False)

    with pytest.raises(StoreUnavailable, match="one, three, two"):
        quorum.read(CELL)
