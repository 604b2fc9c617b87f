"""Redis queues with many messages and many waiters."""

import threading
from concurrent.futures import ThreadPoolExecutor

from coordination import queue
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.consumption import balanced, one
from tests.support.waiting import until

EVENTS_KEPT = 20_000
WAITING = 30


def test_messages_outlive_their_trimmed_events(own: OwnRedis) -> None:
    q = queue("a")
    ids: list[str] = []
    while len(ids) <= EVENTS_KEPT:
        ids += q.publish_many(range(1_000))
    with own.client() as client:
        (stream,) = client.scan_iter("*:events")
        filling = client.pipeline()
        for _ in range(EVENTS_KEPT + 500):
            filling.xadd(stream, {"e": "of another queue"}, maxlen=EVENTS_KEPT, approximate=True)
        filling.execute()
        ((_, oldest),) = client.xrange(stream, count=1)
    assert oldest["e"] == "of another queue"
    done: list[str] = []
    while taken := q.reserve(batch=1_000):
        done += [each.id for each in taken]
        q.ack(taken)
    assert done == ids
    balanced(q)


def test_publish_wakes_one_waiter_per_message(own: OwnRedis) -> None:
    q = queue("a")
    q.publish("warm")
    one(q).ack()
    woken: list[object] = []
    mutex = threading.Lock()

    def wait() -> None:
        (message,) = q.reserve(wait=20)
        message.ack()
        with mutex:
            woken.append(message.body)

    with ThreadPoolExecutor(WAITING) as pool, own.client() as client:

        def done(command: str) -> int:
            told = client.info("commandstats").get(f"cmdstat_{command}", {})
            return int(told.get("calls", 0))

        waiting = [pool.submit(wait) for _ in range(WAITING)]
        until(lambda: sum(client.zcard(key) for key in client.scan_iter("*:waiters:a")) == WAITING)
        before = done("publish")
        ids = q.publish_many(range(3))
        until(lambda: len(woken) == 3)
        assert done("publish") - before == len(ids)
        q.publish_many(range(3, WAITING))
        for each in waiting:
            each.result(20)
    assert sorted(woken) == list(range(WAITING))
    balanced(q)
