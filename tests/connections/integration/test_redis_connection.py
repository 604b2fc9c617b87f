"""The Redis client keeps deadlines, sends nothing twice and never mixes up replies."""

import asyncio
import gc
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.store import RedisStore
from coordination.connections.redis.threaded import ThreadedRedis
from coordination.exceptions import (
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.runtime import clock, deadlines
from tests.support.connections.own_redis import CuttingProxy, OwnRedis
from tests.support.deadlines import GENEROUS_S, times_out
from tests.support.runtime.forked_child import fork, succeeded

pytestmark = pytest.mark.cases(oldest="all", newest="all", valkey=1)


@pytest.fixture
def store(own_redis: OwnRedis) -> Iterator[RedisStore]:
    store = RedisStore("redis", own_redis.url)
    yield store
    store.close()


def test_replies_come_as_redis_sent_them(store: RedisStore) -> None:
    assert store.call("SET", "n", 1) == b"OK"
    assert store.call("INCR", "n") == 2
    assert store.call("GET", "nothing") is None
    assert store.pipeline([("INCR", "n"), ("MGET", "n", "nothing")]) == [3, [b"3", None]]
    assert store.pipeline([]) == []


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_hash_is_a_list_in_either_protocol(own_redis: OwnRedis, protocol: int) -> None:
    store = RedisStore("redis", own_redis.url, options={"protocol": protocol})
    assert store.pipeline([("HSET", "hash", "one", 1), ("HGETALL", "hash")]) == [1, [b"one", b"1"]]
    store.close()


def test_an_error_in_a_pipeline_does_not_shift_later_replies(store: RedisStore) -> None:
    store.call("SET", "text", "x")

    with pytest.raises(OutcomeUnknown, match="not an integer"):
        store.pipeline([("INCR", "n"), ("INCR", "text"), ("INCR", "n")])
    with pytest.raises(RedisReplyError, match="not an integer"):  # nothing was written
        store.pipeline([("GET", "n"), ("INCR", "text")])

    assert store.call("GET", "n") == b"2"


def test_error_reply_has_its_code_and_keeps_the_connection(store: RedisStore) -> None:
    store.call("SET", "text", "x")

    with pytest.raises(RedisReplyError) as caught:
        store.call("LPUSH", "text", 1)

    assert caught.value.error_code == "WRONGTYPE"
    assert caught.value.applied is False
    assert store.call("GET", "text") == b"x"


def test_unknown_command_raises_not_supported(store: RedisStore) -> None:
    with pytest.raises(NotSupportedByStore, match="too old"):
        store.call("CONCORD.MAGIC")


@pytest.mark.parametrize("value", [None, True, ["x"]])
def test_a_value_redis_cannot_take_is_refused_before_it_is_sent(value: object) -> None:
    unreachable = RedisStore("redis", "redis://127.0.0.1:1/0")

    with pytest.raises(InvalidArgument, match="bytes, str, int and float"):
        unreachable.call("SET", "x", value)  # type: ignore[arg-type]


def test_a_script_runs_whether_or_not_the_server_has_it(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    add = store.script("return redis.call('INCRBY', KEYS[1], ARGV[1])")

    replies = [add(["n"], [2]), add(["n"], [3])]
    with own_redis.client() as client:
        client.script_flush()
    replies.append(add(["n"], [4]))

    assert replies == [2, 5, 9]


def test_batch_sends_the_source_of_a_missing_script_once(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    add = store.script("return redis.call('INCRBY', KEYS[1], ARGV[1])")

    replies = add.many([(["n"], [1])] * 100)

    assert replies == list(range(1, 101))
    with own_redis.client() as client:
        assert client.info("commandstats")["cmdstat_eval"]["calls"] == 1


def test_refused_connection_raises_store_unavailable() -> None:
    store = RedisStore("redis", "redis://user:secret@127.0.0.1:1/0")

    with pytest.raises(StoreUnavailable) as caught:
        store.call("INCR", "n")

    assert caught.value.applied is False
    assert caught.value.store == "redis"
    assert "secret" not in str(caught.value)


@pytest.mark.alone
def test_a_command_ends_at_the_deadline_of_the_call_around_it(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    store.call("PING")
    own_redis.freeze()

    with times_out(OutcomeUnknown, after_s=0.2):
        deadlines.run(lambda: store.call("INCR", "n"), until=clock.monotonic() + 0.2)


def test_nothing_is_sent_after_the_deadline_of_the_call(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    store.call("PING")
    connection = ThreadedRedis(store)

    for send in (
        lambda: store.pipeline([("INCR", "n"), ("INCR", "n")]),
        lambda: asyncio.run(connection.call("INCR", "n")),
    ):
        with pytest.raises(StoreUnavailable, match="deadline has passed"):
            deadlines.run(send, until=clock.monotonic())

    assert store.call("GET", "n") is None


@pytest.mark.alone
def test_a_frozen_server_gives_an_error_within_the_deadline(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    store.call("PING")
    own_redis.freeze()

    for _connection in ("known", "fresh"):
        with times_out(OutcomeUnknown, after_s=0.3):
            store.call("INCR", "n", deadline_ms=300)


@pytest.mark.alone
def test_a_frozen_server_behind_a_login_gives_an_error_within_the_deadline(
    own_redis: OwnRedis,
) -> None:
    store = RedisStore("redis", f"redis://:word@127.0.0.1:{own_redis.port}/1")
    own_redis.freeze()

    with times_out(StoreUnavailable, after_s=0.3):
        store.call("INCR", "n", deadline_ms=300)


@pytest.mark.alone
def test_a_request_that_does_not_fit_the_socket_keeps_the_deadline(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    store.call("PING")
    own_redis.freeze()
    large = "x" * 50_000_000

    with times_out(StoreUnavailable, after_s=0.3):
        store.call("SET", "n", large, deadline_ms=300)

    own_redis.thaw()
    assert store.call("GET", "n") is None


@pytest.mark.alone
def test_a_reply_that_trickles_in_keeps_the_deadline() -> None:
    stop = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def trickle() -> None:
            client, _ = listener.accept()
            with client:
                client.sendall(b"$100\r\n")
                while not stop.wait(0.05):
                    client.sendall(b"x")

        thread = threading.Thread(target=trickle)
        thread.start()
        store = RedisStore("redis", f"redis://127.0.0.1:{listener.getsockname()[1]}/0")

        with times_out(OutcomeUnknown, after_s=0.4):
            store.call("GET", "x", deadline_ms=400)
        stop.set()
        thread.join(timeout=20)


def test_a_blocking_command_may_wait_longer_than_the_deadline(store: RedisStore) -> None:
    reply = store.blocking("BLPOP", "empty", 1.6, block_ms=1_600, deadline_ms=1_500)

    assert reply is None


@pytest.mark.alone
def test_a_frozen_server_ends_a_blocking_command_too(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    store.call("PING")
    own_redis.freeze()

    with times_out(OutcomeUnknown, after_s=0.5):
        store.blocking("BLPOP", "empty", 0.2, block_ms=200, deadline_ms=300)


def test_lost_reply_raises_outcome_unknown_and_the_command_runs_once(own_redis: OwnRedis) -> None:
    with CuttingProxy(own_redis.port, cut_after=2) as proxy:
        store = RedisStore("redis", proxy.url)
        assert store.call("INCR", "n") == 1

        with pytest.raises(OutcomeUnknown) as caught:
            store.call("INCR", "n")

    assert caught.value.applied is None
    with own_redis.client() as client:
        assert client.get("n") == "2"


def test_store_reconnects_after_a_restart(store: RedisStore, own_redis: OwnRedis) -> None:
    store.call("PING")
    own_redis.kill()
    own_redis.start()

    assert store.call("INCR", "n") == 1


def test_a_connection_with_an_unread_reply_is_not_used_again(store: RedisStore) -> None:
    store.call("SET", "first", "1")
    connection = store._server.pool.acquire(time.monotonic() + 1)
    connection.send(b"*2\r\n$3\r\nGET\r\n$5\r\nfirst\r\n", time.monotonic() + 1)
    assert select.select([connection._socket], [], [], 10)[0]
    store._server.pool.release(connection)

    assert store.call("GET", "second") is None


def test_a_read_only_replica_refuses_writes_as_unavailable(
    store: RedisStore, own_redis: OwnRedis
) -> None:
    store.call("REPLICAOF", "127.0.0.1", 1)

    with pytest.raises(StoreUnavailable, match="READONLY"):
        store.call("SET", "n", 1)


def test_wrong_password_raises_store_unavailable(own_redis: OwnRedis) -> None:
    with own_redis.client() as client:
        client.config_set("requirepass", "right")
    wrong = RedisStore("redis", f"redis://:wrong@127.0.0.1:{own_redis.port}/0")
    right = RedisStore("redis", f"redis://:right@127.0.0.1:{own_redis.port}/3")

    with pytest.raises(StoreUnavailable, match="WRONGPASS"):
        wrong.call("PING")
    right.call("SET", "n", 1)

    assert b" db=3 " in right.call("CLIENT", "INFO")


def test_collected_connection_closes_its_socket_without_a_warning(recwarn):
    with socket.create_server(("127.0.0.1", 0)) as server:
        opener = RedisOpener.of_url(f"redis://127.0.0.1:{server.getsockname()[1]}")
        gc.collect()
        recwarn.clear()  # of what earlier tests have left
        connection = opener.open(None, timeout_s=GENEROUS_S, until=clock.monotonic() + GENEROUS_S)
        connection.cycle = connection
        del connection
        gc.collect()

        with server.accept()[0] as peer:
            peer.settimeout(GENEROUS_S)
            assert peer.recv(1) == b""
    assert not recwarn.list


def test_unix_sockets_are_reached(tmp_path: Path) -> None:
    path = tmp_path / "redis.sock"
    server = OwnRedis(tmp_path, "--unixsocket", str(path))
    try:
        store = RedisStore("unix", f"unix://{path}?db=1")
        assert store.call("PING") == b"PONG"
        store.close()
    finally:
        server.kill()


def test_tls_is_reached(tls_url: str) -> None:
    # Each connection loads the system's certificates, which takes a busy machine seconds.
    limits = dict.fromkeys(("deadline_ms", "connect_ms"), GENEROUS_S * 1000)
    store = RedisStore("tls", tls_url, options=limits)
    store.call("SET", "n", "x" * 200_000)

    replies = [store.call("STRLEN", "n") for _ in range(3)]
    whole = store.call("GET", "n")

    assert replies == [200_000] * 3
    assert len(whole) == 200_000
    assert store.call("CLIENT", "LIST").count(b"\n") == 1, "one connection, used again"
    untrusted = RedisStore("tls", tls_url.partition("?")[0], options=limits)
    with pytest.raises(StoreUnavailable, match="CERTIFICATE_VERIFY_FAILED"):
        untrusted.call("PING")
    store.close()


def test_parent_and_forked_child_never_read_each_others_replies(store: RedisStore) -> None:
    rounds = 500
    for name in ("parent", "child"):
        store.call("SET", name, name)
    store.pipeline([("PING",)])

    child = fork(lambda: all(store.call("GET", "child") == b"child" for _ in range(rounds)))
    wrong = sum(store.call("GET", "parent") != b"parent" for _ in range(rounds))

    assert wrong == 0
    assert succeeded(child)


def test_a_fork_leaves_the_parents_connection_open(store: RedisStore) -> None:
    store.call("PING")
    before = store.call("CLIENT", "ID")

    child = fork(lambda: store.call("CLIENT", "ID") != before)

    assert succeeded(child)
    assert store.call("CLIENT", "ID") == before


def test_garbage_collected_store_closes_its_sockets(own_redis: OwnRedis) -> None:
    store = RedisStore("redis", own_redis.url)
    store.call("PING")
    socket_of_it = store._server.pool._idle[0]._socket
    keeps_itself = [store]
    keeps_itself.append(keeps_itself)  # type: ignore[arg-type]
    del store, keeps_itself
    gc.collect()

    assert socket_of_it.fileno() == -1


def test_threads_share_the_pool_without_mixing_replies(store: RedisStore) -> None:
    wrong: list[object] = []

    def work(name: str) -> None:
        wrong.extend(
            reply for _ in range(200) if (reply := store.call("ECHO", name)) != name.encode()
        )

    threads = [threading.Thread(target=work, args=(f"thread-{n}",)) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert wrong == []
    assert store.call("CLIENT", "LIST").count(b"\n") <= 8


@pytest.mark.parametrize("location", ["redis://h/1?unheard_of=1", "http://h"])
def test_invalid_url_is_rejected_before_connecting(location: str) -> None:
    with pytest.raises(InvalidArgument, match="'redis'"):
        RedisStore("redis", location)


async def test_a_coroutine_waits_for_a_stream_without_blocking_its_loop(store: RedisStore) -> None:
    reader = ThreadedRedis(store)
    command = ("XREAD", "BLOCK", 20_000, "STREAMS", "feed", "0")
    waiting = asyncio.ensure_future(reader.call(*command, block_ms=20_000))
    await asyncio.sleep(0)

    store.call("XADD", "feed", "1-0", "body", "x")

    assert (await waiting)[0][0] == b"feed"
    await reader.aclose()


async def test_a_cancelled_call_of_a_coroutine_does_not_leave_its_reply_to_the_next(
    store: RedisStore,
) -> None:
    reader = ThreadedRedis(store)
    task = asyncio.ensure_future(reader.call("BLPOP", "old", 20, block_ms=20_000))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    store.call("RPUSH", "old", "x")

    assert await reader.call("ECHO", "new") == b"new"
    await reader.aclose()


def test_connection_that_outlives_its_module_closes_quietly(own_redis):
    program = (
        "import sys, time; from coordination.connections.redis import connection, opener\n"
        "kept = opener.RedisOpener.of_url(sys.argv[1]).open(\n"
        "    None, timeout_s=30, until=time.monotonic() + 30)\n"
        "vars(connection).update(dict.fromkeys(vars(connection)))  # as at exit\n"
        "del kept"
    )
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", program, own_redis.url]

    assert subprocess.run(command, capture_output=True, check=True).stderr == b""
