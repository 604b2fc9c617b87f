"""A register group reads and writes in batches, and returns failures as values."""

import os
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from uuid import uuid4

import pytest
from django.db import connections

from coordination.consensus.api import (
    Chosen,
    Forgotten,
    RegisterGroup,
    Unchosen,
    Unknown,
    forget_before,
    register,
    register_group,
)
from coordination.consensus.core.types import Register
from coordination.consensus.stores.redis.acceptor import REGISTERS_PREFIX
from coordination.exceptions import InvalidArgument, InvalidName
from tests.support.consensus.fixtures import RedisQuorumServers
from tests.support.waiting import until

PERIOD = 7
WRITERS, ROUNDS = 6, 15


@pytest.fixture
def group(using: str) -> RegisterGroup:
    return register_group(period=PERIOD, opening="prepared", using=using)


def new_keys(number: int) -> list[str]:
    return [f"test:{secrets.token_hex(6)}" for _ in range(number)]


def test_batch_is_written_and_read_in_one_call(group: RegisterGroup) -> None:
    keys = new_keys(5)
    written = group.write_many(dict.fromkeys(keys, "prepared"))

    assert written == dict.fromkeys(keys, Chosen("prepared"))
    assert group.read_many(keys) == written
    assert group.peek_many(keys) == written
    assert register(keys[0], period=PERIOD, opening="prepared", using=group.using).read()


def test_each_key_of_a_batch_keeps_its_first_value(group: RegisterGroup) -> None:
    one, two, three = new_keys(3)
    assert group.propose(two, "aborted") == Chosen("aborted")

    written = group.write_many({one: "prepared", two: "prepared", three: "aborted"})

    assert written == {one: Chosen("prepared"), two: Chosen("aborted"), three: Chosen("aborted")}


def test_empty_register_is_unchosen_and_can_be_written_later(group: RegisterGroup) -> None:
    (key,) = new_keys(1)

    assert group.peek_many([key]) == {key: Unchosen()}
    assert group.read_many([key, key]) == {key: Unchosen()}
    assert group.propose(key, "prepared") == Chosen("prepared")


@pytest.mark.cases(ci=1)
def test_many_writers_of_many_keys_all_get_the_same_values(
    using: str, threads: ThreadPoolExecutor
) -> None:
    start = Barrier(WRITERS)
    batches = [new_keys(4) for _ in range(ROUNDS)]

    def write(number: int) -> list[dict[str, object]]:
        group = register_group(opening="w0", using=using)
        start.wait(20)
        # Writers use opposite key orders, which must not deadlock.
        results: list[dict[str, object]] = []
        for batch in batches:
            keys = batch if number % 2 else batch[::-1]
            results.append(
                dict(group.write_many(dict.fromkeys(keys, f"w{number}"), deadline_ms=20_000))
            )
        return results

    answers = list(threads.map(write, range(WRITERS)))

    for results in zip(*answers, strict=True):
        for key in results[0]:
            answers_of_key = {each[key] for each in results}
            assert len(answers_of_key) == 1
            assert isinstance(answers_of_key.pop(), Chosen)


def test_deleted_registers_are_reported_as_forgotten(group: RegisterGroup) -> None:
    keys = new_keys(3)
    group.write_many(dict.fromkeys(keys, "prepared"))
    forget_before(PERIOD + 1, using=group.using)

    for results in (group.read_many(keys), group.write_many(dict.fromkeys(keys, "aborted"))):
        assert results == dict.fromkeys(keys, Forgotten(PERIOD + 1))


def test_invalid_key_or_value_rejects_the_batch_before_any_write(
    group: RegisterGroup,
) -> None:
    (key,) = new_keys(1)
    with pytest.raises(InvalidArgument, match="register"):
        group.write_many({key: "prepared", "other": ""})
    with pytest.raises(InvalidName, match="reserved"):
        group.write_many({key: "prepared", "concord:view:2": "prepared"})
    with pytest.raises(InvalidName):
        group.read_many([key, "x" * 201])
    with pytest.raises(InvalidArgument, match="at most"):
        group.peek_many([str(number) for number in range(1_001)])
    assert group.peek_many([key]) == {key: Unchosen()}


def test_forked_child_uses_its_own_connections(group: RegisterGroup) -> None:
    """Parent and child write concurrently, and neither receives the other's replies."""
    ours, theirs = new_keys(10), new_keys(10)
    # Fork while connections are open and some still wait for a slow acceptor.
    group.write_many(dict.fromkeys(new_keys(3), "prepared"))
    # Django's own connections would be shared with the child.
    connections.close_all()
    child = os.fork()
    if child == 0:
        results = [group.propose(key, "prepared", deadline_ms=20_000) for key in theirs]
        os._exit(0 if results == [Chosen("prepared")] * 10 else 1)

    results = [group.propose(key, "prepared", deadline_ms=20_000) for key in ours]
    _, status = os.waitpid(child, 0)

    assert results == [Chosen("prepared")] * 10
    assert os.waitstatus_to_exitcode(status) == 0
    assert group.read_many(theirs) == dict.fromkeys(theirs, Chosen("prepared"))


def test_fast_path_batch_takes_one_request_to_each_acceptor(
    redis_quorum: str, servers_of_quorum: RedisQuorumServers
) -> None:
    group = register_group(opening="prepared", using=redis_quorum)
    group.write_many(dict.fromkeys(new_keys(3), "prepared"))
    for server in servers_of_quorum.servers.values():
        with server.client() as client:
            # The slowest acceptor is not waited for, so let the first write reach it too.
            until(lambda: client.hlen(f"{REGISTERS_PREFIX}{group.period}") == 3)
    before = scripts_run(servers_of_quorum)

    group.write_many(dict.fromkeys(new_keys(3), "prepared"))
    group.peek_many(new_keys(1))

    def scripts_since() -> set[int]:
        return {count - before[alias] for alias, count in scripts_run(servers_of_quorum).items()}

    until(lambda: min(scripts_since()) >= 2)
    assert scripts_since() == {2}


def scripts_run(servers: RedisQuorumServers) -> dict[str, int]:
    run = {}
    for alias, server in servers.servers.items():
        with server.client() as client:
            stats = client.info("commandstats")
            run[alias] = sum(
                stats.get(f"cmdstat_{word}", {}).get("calls", 0) for word in ("evalsha", "eval")
            )
    return run


def test_without_a_majority_results_are_unknown_and_show_if_the_value_was_sent(
    redis_quorum: str, servers_of_quorum: RedisQuorumServers, freeze: Callable[..., None]
) -> None:
    group = register_group(opening="prepared", using=redis_quorum)
    group.write_many(dict.fromkeys(new_keys(3), "prepared"))
    opened, other = new_keys(2)
    freeze("one", "two")

    results = group.write_many({opened: "prepared", other: "aborted"}, deadline_ms=300)

    assert [type(each) for each in results.values()] == [Unknown, Unknown]
    assert isinstance(results[opened], Unknown)
    assert results[opened].offered is True
    assert isinstance(results[other], Unknown)
    assert results[other].offered is False
    for read in (group.read_many, group.peek_many):
        (answer,) = read([other], deadline_ms=300).values()
        assert isinstance(answer, Unknown)
        assert answer.offered is False


def test_peek_does_not_complete_a_partial_write(
    redis_quorum: str, servers_of_quorum: RedisQuorumServers, freeze: Callable[..., None]
) -> None:
    group = register_group(opening="prepared", using=redis_quorum)
    (key,) = new_keys(1)
    group.write_many(dict.fromkeys(new_keys(3), "prepared"))
    for alias in ("one", "two"):
        servers_of_quorum.servers[alias].kill()
    group.propose(key, "prepared", deadline_ms=300)
    servers_of_quorum.heal()
    freeze("one")

    # Of the two acceptors that respond, only one has accepted the value.
    assert isinstance(group.peek_many([key])[key], Unknown)
    assert isinstance(group.peek_many([key])[key], Unknown)
    assert group.read_many([key]) == {key: Chosen("prepared")}
    assert group.peek_many([key]) == {key: Chosen("prepared")}


def test_unusual_names_are_separate_registers(using):
    name = uuid4()
    registers = [
        register(name, opening="a", using=using, deadline="20"),
        register(f"{name} a", using=using),
        register(f"{name} [::1]?", opening="a", using=using),
    ]

    assert [each.decide(str(n)) for n, each in enumerate(registers)] == ["0", "1", "2"]
    assert register_group(opening="a", using=using).propose(name, "x") == Chosen("0")
    assert Register.of_key(1, Register(name="a b", period=1).key).name == "a b"
