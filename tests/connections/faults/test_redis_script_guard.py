"""A Redis script checks before it writes, and its error says whether it changed anything."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

import coordination
from coordination import counter, fenced_value, lock, optimistic, queue
from coordination.connections.redis.commands import ARGUMENT_COUNTS, is_write
from coordination.connections.redis.errors import RedisReplyError, raise_batch_error
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.queues.stores.redis.keys import key_of
from coordination.runtime.retry import retry_if_unknown
from tests.support.connections.own_redis import OwnRedis


def set_optimistically(name: str) -> None:
    for attempt in optimistic(name):
        with attempt:
            attempt.set(1)


WRITES: dict[str, Callable[[str], object]] = {
    "counter": lambda name: counter(name).add(),
    "counter with op id": lambda name: counter(name).add(op_id="once"),
    "lock": lambda name: lock(name).acquire(wait=0).release(),
    "queue": lambda name: queue("q").publish(name, group=name),
    "fenced value": lambda name: fenced_value(name).set(1, token=1),
    "optimistic value": set_optimistically,
}


def contents(own: OwnRedis) -> dict[bytes, bytes]:
    """Return every key with its serialized value."""
    with redis.Redis.from_url(own.url) as client:
        return {key: client.dump(key) for key in client.scan_iter()}


@pytest.mark.parametrize("failure", ["redis.call('INCR', KEYS[2])", "error('overflow')"])
def test_script_that_fails_after_a_write_has_an_unknown_outcome_and_is_not_resent(
    own_redis: OwnRedis, failure: str
) -> None:
    store = RedisStore("redis", own_redis.url)
    store.call("SET", "highest", 2**63 - 1)
    early = store.script(f"{failure} redis.call('INCR', KEYS[1])")
    late = store.script(f"redis.call('INCR', KEYS[1]) {failure}")

    with pytest.raises(RedisReplyError, match="overflow"):
        early(["n", "highest"])
    with pytest.raises(OutcomeUnknown, match=r"failed midway.*overflow"):
        retry_if_unknown(lambda _: late(["n", "highest"]), deadline_ms=20_000)

    assert store.call("GET", "n") == b"1"


def test_batch_in_which_another_write_ran_has_an_unknown_outcome(own_redis: OwnRedis) -> None:
    store = RedisStore("redis", own_redis.url)
    store.call("SET", "text", "x")
    add = store.script("return redis.call('INCR', KEYS[1])")

    for keys, error in [(["text", "text"], RedisReplyError), (["text", "n"], OutcomeUnknown)]:
        with pytest.raises(error, match="not an integer"):
            raise_batch_error(add.many([([key], []) for key in keys]))


def test_denied_command_fails_a_call_before_its_first_write(own: OwnRedis) -> None:
    queue("q").publish("declared")
    with own.client() as client:
        for command in ("time", "set", "hset", "pexpire", "zadd", "xadd"):
            client.execute_command("ACL", "SETUSER", "default", "+@all", f"-{command}")
            for kind, write in WRITES.items():
                before = contents(own)
                try:
                    write(f"without-{command}")
                except CoordinationError as error:
                    failure = error
                else:
                    continue
                assert isinstance(failure, StoreUnavailable), (kind, command)
                # A failed acquire records that it cancelled its request.
                changed = {key for key, _ in contents(own).items() - before.items()}
                assert not [key for key in changed if kind != "lock" or b":held:" in key]


def test_key_of_a_wrong_type_does_not_lose_a_message(own: OwnRedis) -> None:
    queue("q").publish("kept")
    with own.client() as client:
        client.set(key_of("q", "held"), "written by another program")
        with pytest.raises(RedisReplyError, match="held:q must be a hash"):
            queue("q").reserve()
        client.delete(key_of("q", "held"))

    assert queue("q").reserve()


def test_failed_event_does_not_fail_a_write(own: OwnRedis) -> None:
    kinds = ("queue", "fenced value", "optimistic value")
    grant = lock("l").acquire()
    for kind in kinds:
        WRITES[kind]("a")
    with own.client() as client:
        for key in client.scan_iter(_type="stream"):
            client.set(key, "written by another program")

    grant.release()
    for kind in kinds:
        WRITES[kind]("a")

    assert not lock("l").info().holders


def test_command_table_agrees_with_the_server_and_covers_every_script(own_redis: OwnRedis) -> None:
    """Redis 7.0 can crash if a script asks for a permission with too few arguments."""
    store = RedisStore("redis", own_redis.url)
    for name, arity, flags, *_ in store.call("COMMAND", "INFO", *ARGUMENT_COUNTS):
        command = name.decode().upper()
        assert (ARGUMENT_COUNTS[command], is_write(command)) == (abs(arity) - 1, b"write" in flags)
    scripts = "".join(path.read_text() for path in Path(coordination.__path__[0]).rglob("*.lua"))
    assert set(re.findall(r"redis\.call\('(\w+)", scripts)) <= {*ARGUMENT_COUNTS, "PUBLISH"}
