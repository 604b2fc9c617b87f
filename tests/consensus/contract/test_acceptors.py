"""Each acceptor implementation follows the pure acceptor rule and reports its identity."""

import secrets
import select
from collections.abc import Callable, Iterator
from threading import Event

import pytest
from django.conf import settings as django_settings
from hypothesis import HealthCheck, given
from hypothesis import settings as examined
from hypothesis import strategies as st
from pytest_django import Settings

from coordination.consensus.core import acceptor as rule
from coordination.consensus.core.acceptor import AcceptorState
from coordination.consensus.core.messages import (
    AcceptorRequest,
    AcceptRequest,
    PrepareRequest,
    ReadRequest,
)
from coordination.consensus.core.types import (
    OPENING_BALLOT,
    AcceptedReply,
    AcceptedValue,
    AcceptorReply,
    BallotNumber,
    Forgotten,
    NonVoterReply,
    QuorumMember,
    QuorumView,
    ReadReply,
    Register,
    RejectedReply,
    RequestStamp,
    ViewMismatchReply,
)
from coordination.consensus.stores.backends import acceptor_of
from coordination.consensus.stores.protocol import Acceptor
from coordination.exceptions import NotSupportedByStore, StoreUnavailable
from tests.support.consensus.fixtures import RedisQuorumServers
from tests.support.waiting import until

pytestmark = pytest.mark.cases(valkey="redis")


MS = 5_000
ME = "a" * 16
VIEW = QuorumView(3, (QuorumMember("acceptor", ME), QuorumMember("b", "x"), QuorumMember("c", "y")))
STAMP = RequestStamp(ME, 3)
BALLOTS = st.builds(
    BallotNumber, st.integers(1, 12), st.sampled_from(["0" * 16, "7" * 16, "f" * 16])
)


STEPS = st.lists(
    st.tuples(st.sampled_from(["prepare", "accept", "look"]), BALLOTS), min_size=1, max_size=12
)


@pytest.fixture
def redis_acceptor(servers_of_quorum: RedisQuorumServers, settings: Settings) -> str:
    known = django_settings.COORDINATION
    settings.COORDINATION = known | {"STORES": known["STORES"] | servers_of_quorum.stores()}
    return "one"


@pytest.fixture(params=["redis_acceptor", "postgresql_registers", "zookeeper_registers"])
def made(request: pytest.FixtureRequest, transactional_db: None) -> Acceptor:
    """An acceptor that was never initialized."""
    return acceptor_of(request.getfixturevalue(request.param))


@pytest.fixture
def acceptor(made: Acceptor) -> Acceptor:
    """An initialized acceptor."""
    assert made.initialize(ME, VIEW, deadline_ms=MS)
    return made


@pytest.fixture
def register() -> Register:
    return Register(name=f"test:{secrets.token_hex(6)}", period=5)


@examined(
    max_examples=40,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(steps=STEPS)
def test_replies_match_the_pure_rule_for_any_request_sequence(
    acceptor: Acceptor, steps: list[tuple[str, BallotNumber]]
) -> None:
    register, state = Register(name=f"test:{secrets.token_hex(6)}"), AcceptorState()

    for verb, ballot in steps:
        if verb == "prepare":
            state, expected = rule.prepare(state, ballot)
            found = send(acceptor, STAMP, PrepareRequest(register, ballot))
        elif verb == "accept":
            # The proposer guarantees that a ballot has only one value.
            state, expected = rule.accept(state, ballot, str(ballot))
            found = send(acceptor, STAMP, AcceptRequest(register, ballot, str(ballot)))
        else:
            expected = ReadReply(state.accepted)
            found = send(acceptor, STAMP, ReadRequest(register))
        assert found == expected


def test_ballot_zero_is_accepted_until_a_higher_ballot_is_promised(
    acceptor: Acceptor, register: Register
) -> None:
    other = Register(name=f"{register.name}:other")
    accepted = send(acceptor, STAMP, AcceptRequest(register, OPENING_BALLOT, "yes"))
    send(acceptor, STAMP, PrepareRequest(other, BallotNumber(1, "0" * 16)))

    assert accepted == rule.accept(AcceptorState(), OPENING_BALLOT, "yes")[1]
    refused = send(acceptor, STAMP, AcceptRequest(other, OPENING_BALLOT, "yes"))
    assert (
        refused == rule.accept(AcceptorState(BallotNumber(1, "0" * 16)), OPENING_BALLOT, "yes")[1]
    )


def test_uninitialized_acceptor_rejects_all_requests(made: Acceptor, register: Register) -> None:
    assert made.read_info(deadline_ms=MS).incarnation == ""
    for reply in send_each_request_type(made, STAMP, register):
        assert reply == NonVoterReply("it is not initialized")


def test_request_for_another_incarnation_is_rejected(
    acceptor: Acceptor, register: Register
) -> None:
    for reply in send_each_request_type(acceptor, RequestStamp("b" * 16, 3), register):
        assert reply == NonVoterReply("its incarnation does not match the view")
    assert send(acceptor, STAMP, ReadRequest(register)) == ReadReply(None)


def test_client_of_a_former_incarnation_cannot_write_to_the_new_one(
    acceptor: Acceptor, register: Register
) -> None:
    other_client = acceptor_of(acceptor.alias)
    for asks in (acceptor, other_client):
        send(asks, STAMP, AcceptRequest(register, OPENING_BALLOT, "old"))
    acceptor.wipe(deadline_ms=MS)
    # The reinitialized acceptor has the same membership version and uses the same register.
    acceptor.initialize("b" * 16, VIEW, deadline_ms=MS)
    new = RequestStamp("b" * 16, 3)
    accepted = send(acceptor, new, AcceptRequest(register, BallotNumber(7, "f" * 16), "new"))

    late = AcceptRequest(register, BallotNumber(8, "0" * 16), "late")
    assert send(other_client, STAMP, late) == NonVoterReply(
        "its incarnation does not match the view"
    )
    assert accepted == AcceptedReply(BallotNumber(7, "f" * 16))
    seen = send(acceptor, new, ReadRequest(register))
    assert seen == ReadReply(AcceptedValue(BallotNumber(7, "f" * 16), "new"))


def test_acceptor_is_initialized_only_once(acceptor: Acceptor, register: Register) -> None:
    send(acceptor, STAMP, AcceptRequest(register, OPENING_BALLOT, "yes"))

    assert not acceptor.initialize("b" * 16, VIEW, deadline_ms=MS)
    assert acceptor.read_info(deadline_ms=MS).incarnation == ME
    assert send(acceptor, STAMP, ReadRequest(register)) != ReadReply(None)


@pytest.mark.parametrize("version", [2, 4])
def test_request_with_another_membership_version_is_rejected(
    acceptor: Acceptor, register: Register, version: int
) -> None:
    for reply in send_each_request_type(acceptor, RequestStamp(ME, version), register):
        assert reply == ViewMismatchReply(3)


def test_only_a_newer_membership_is_installed(acceptor: Acceptor, register: Register) -> None:
    later = QuorumView(4, VIEW.members)
    acceptor.install_view("b" * 16, QuorumView(9, VIEW.members), deadline_ms=MS)
    acceptor.install_view(ME, later, deadline_ms=MS)
    acceptor.install_view(ME, VIEW, deadline_ms=MS)

    assert acceptor.read_info(deadline_ms=MS).view == later
    assert send(acceptor, STAMP, ReadRequest(register)) == ViewMismatchReply(4)
    assert send(acceptor, RequestStamp(ME, 4), ReadRequest(register)) == ReadReply(None)


def test_nonblocking_request_gets_the_same_replies_as_a_blocking_one(acceptor: Acceptor) -> None:
    registers = [Register(name=f"test:{secrets.token_hex(6)}", period=5) for _ in range(3)]
    # Warm up: open the connections, load the scripts and create the parent nodes.
    send(acceptor, STAMP, AcceptRequest(registers[0], OPENING_BALLOT, "yes"))
    messages: list[list[AcceptorRequest]] = [
        [AcceptRequest(register, OPENING_BALLOT, "yes") for register in registers],
        [ReadRequest(register) for register in registers],
        [PrepareRequest(register, BallotNumber(2, "7" * 16)) for register in registers],
        [AcceptRequest(register, BallotNumber(2, "7" * 16), "yes") for register in registers],
    ]

    for some in messages:
        replies = send_without_waiting(acceptor, STAMP, some)
        # Each request is idempotent, so repeating it returns the same reply.
        assert replies in (None, acceptor.request(STAMP, some, deadline_ms=MS))
    assert send_without_waiting(
        acceptor, STAMP, [ReadRequest(registers[0]), PrepareRequest(registers[1], OPENING_BALLOT)]
    ) in (
        None,
        [
            ReadReply(AcceptedValue(BallotNumber(2, "7" * 16), "yes")),
            RejectedReply(OPENING_BALLOT, BallotNumber(2, "7" * 16)),
        ],
    )


def test_abandoned_request_takes_effect_and_does_not_affect_later_replies(
    acceptor: Acceptor,
) -> None:
    registers = [Register(name=f"test:{secrets.token_hex(6)}", period=5) for _ in range(30)]
    first = BallotNumber(1, "7" * 16)
    for register in registers:
        send(acceptor, STAMP, PrepareRequest(register, first))
    for register in registers:
        sent = acceptor.start_request(
            STAMP, [AcceptRequest(register, first, "yes")], notify=lambda: None
        )
        if sent is None:
            send(acceptor, STAMP, AcceptRequest(register, first, "yes"))
        else:
            sent.abandon()

    def all_seen() -> bool:
        looks = [ReadRequest(register) for register in registers]
        seen = acceptor.request(STAMP, looks, deadline_ms=MS)
        return seen == [ReadReply(AcceptedValue(first, "yes"))] * len(registers)

    until(all_seen)


def send_without_waiting(
    acceptor: Acceptor, stamp: RequestStamp, messages: list[AcceptorRequest]
) -> list[AcceptorReply] | None:
    notified = Event()
    sent = acceptor.start_request(stamp, messages, notify=notified.set)
    if sent is None:
        return None
    while not sent.advance():
        if sent.fileno() < 0:
            assert notified.wait(MS / 1000)
            notified.clear()
        else:
            assert select.select([sent.fileno()], [], [], MS / 1000)[0]
    return sent.replies()


def test_registers_of_old_periods_are_deleted_and_rejected(
    acceptor: Acceptor, register: Register
) -> None:
    young = Register(name=register.name, period=6)
    for each in (register, young):
        send(acceptor, STAMP, AcceptRequest(each, OPENING_BALLOT, "yes"))

    acceptor.raise_floor("b" * 16, 9, deadline_ms=MS)
    acceptor.raise_floor(ME, 6, deadline_ms=MS)
    acceptor.raise_floor(ME, 2, deadline_ms=MS)

    assert acceptor.read_info(deadline_ms=MS).floor == 6
    for reply in send_each_request_type(acceptor, STAMP, register):
        assert reply == Forgotten(6)
    assert list(acceptor.keys(deadline_ms=MS)) == [(6, young.key)]


def test_keys_lists_every_register_with_an_accepted_value(acceptor: Acceptor) -> None:
    registers = [
        Register(name=f"test.{number}/ü", period=number % 3, opening="yes" if number % 2 else None)
        for number in range(30)
    ]
    for each in registers:
        send(acceptor, STAMP, AcceptRequest(each, OPENING_BALLOT, "yes"))

    state = {Register.of_key(*each) for each in acceptor.keys(deadline_ms=MS)}
    assert state == set(registers)


def test_wiped_acceptor_is_empty(acceptor: Acceptor, register: Register) -> None:
    send(acceptor, STAMP, AcceptRequest(register, OPENING_BALLOT, "yes"))
    acceptor.wipe(deadline_ms=MS)

    assert acceptor.read_info(deadline_ms=MS).incarnation == ""
    assert acceptor.initialize("b" * 16, VIEW, deadline_ms=MS)
    assert send(acceptor, RequestStamp("b" * 16, 3), ReadRequest(register)) == ReadReply(None)


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("appendfsync", "everysec"),
        ("no-appendfsync-on-rewrite", "yes"),
        ("maxmemory-policy", "allkeys-lru"),
    ],
)
def test_redis_with_unsafe_settings_cannot_vote(
    redis_acceptor: str,
    servers_of_quorum: RedisQuorumServers,
    register: Register,
    setting: str,
    value: str,
) -> None:
    acceptor = acceptor_of(redis_acceptor)
    acceptor.initialize(ME, VIEW, deadline_ms=MS)
    with servers_of_quorum.servers["one"].client() as client:
        before = client.config_get(setting)[setting]
        client.config_set(setting, value)
        try:
            for reply in send_each_request_type(acceptor, STAMP, register):
                assert isinstance(reply, NonVoterReply)
                assert setting in reply.reason
            acceptor.wipe(deadline_ms=MS)
            with pytest.raises(StoreUnavailable, match=setting):
                acceptor.initialize(ME, VIEW, deadline_ms=MS)
        finally:
            client.config_set(setting, before)


def test_redis_with_a_replica_cannot_vote(
    redis_acceptor: str,
    servers_of_quorum: RedisQuorumServers,
    register: Register,
    following: Callable[[], None],
) -> None:
    acceptor = acceptor_of(redis_acceptor)
    acceptor.initialize(ME, VIEW, deadline_ms=MS)
    following()

    for reply in send_each_request_type(acceptor, STAMP, register):
        assert isinstance(reply, NonVoterReply)
        assert "replica" in reply.reason


@pytest.fixture
def following(servers_of_quorum: RedisQuorumServers) -> Iterator[Callable[[], None]]:
    """Return a function that makes the second server a replica of the first."""
    one, two = servers_of_quorum.servers["one"], servers_of_quorum.servers["two"]

    def follow() -> None:
        with two.client() as replica, one.client() as master:
            replica.replicaof("127.0.0.1", one.port)
            until(lambda: bool(master.execute_command("ROLE")[2]))

    yield follow
    with two.client() as replica:
        replica.replicaof("NO", "ONE")


def test_redis_without_fsync_cannot_be_initialized(transactional_db: None) -> None:
    with pytest.raises(StoreUnavailable, match="appendfsync is everysec"):
        acceptor_of("redis").initialize(ME, VIEW, deadline_ms=MS)


def test_rabbitmq_cannot_be_an_acceptor(settings: Settings) -> None:
    broker = {"BACKEND": "rabbitmq", "LOCATION": "amqp://127.0.0.1"}
    stores = {"broker": broker, "other": {"BACKEND": "database"}}
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": "other"}

    with pytest.raises(NotSupportedByStore, match="rabbitmq"):
        acceptor_of("broker")


def send(acceptor: Acceptor, stamp: RequestStamp, message: AcceptorRequest) -> AcceptorReply:
    (reply,) = acceptor.request(stamp, [message], deadline_ms=MS)
    return reply


def send_each_request_type(
    acceptor: Acceptor, stamp: RequestStamp, register: Register
) -> list[object]:
    ballot = BallotNumber(1, "0" * 16)
    return [
        send(acceptor, stamp, PrepareRequest(register, ballot)),
        send(acceptor, stamp, AcceptRequest(register, ballot, "yes")),
        send(acceptor, stamp, ReadRequest(register)),
    ]
