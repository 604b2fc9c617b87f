"""Redis commands that are sent without waiting for their replies."""

import select

from coordination.connections.redis.store import RedisStore
from tests.support.connections.own_redis import OwnRedis


def test_pending_reply_over_tls_is_read_completely(tls_url: str) -> None:
    store = RedisStore("tls", tls_url)
    store.call("SET", "n", "x" * 200_000)

    sent = store.begin([("GET", "n"), ("STRLEN", "n")])
    assert sent is not None
    while not sent.advance():
        assert select.select([sent], [], [], 30)[0], "no data arrived"

    assert [len(sent.replies()[0]), sent.replies()[1]] == [200_000, 200_000]
    assert store.call("CLIENT", "LIST").count(b"\n") == 1, "the connection was reused"
    store.close()


def test_garbage_collected_store_closes_abandoned_calls(own_redis: OwnRedis) -> None:
    store = RedisStore("redis", own_redis.url)
    store.call("PING")
    own_redis.freeze()
    sent = store.begin([("PING",)])
    assert sent is not None
    sent.abandon()
    del store

    assert sent.fileno() == -1
