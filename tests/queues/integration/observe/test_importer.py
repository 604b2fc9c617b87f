"""Events from Redis and SQLite stores are imported exactly once, despite failures."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections

from coordination import queue
from coordination.base.observer.polling_loop import PollIntervals, drain, run_loop
from coordination.base.observer.tables import Cursor, Event
from coordination.queues.observe.records import MessageRecord, QueueRecord
from coordination.queues.stores.backends import event_sources
from coordination.queues.stores.redis.keys import events_key, shard_of
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import stepping
from tests.support.queues.consumption import drained, one
from tests.support.queues.observation import (
    _django_db_helper,
    an_importer,
    an_observer,
    history_of,
    kinds,
    observe,
    record,
)
from tests.support.waiting import pass_time, until

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def use(name: str, times: int = 1) -> None:
    """Publish, reserve and ack. The first use also declares the queue."""
    q = queue(name)
    for number in range(times):
        q.publish(number)
        one(q).ack()


def recorded() -> list[tuple[int, int]]:
    """Return the shard and position of each event in the store."""
    (source,) = event_sources()
    pages = source.read(dict.fromkeys(range(source.shards), 0), limit=100_000)
    return sorted((shard, each.position) for shard, page in pages.items() for each in page.entries)


def copied() -> list[tuple[int, int]]:
    """Return the shard and position of each imported event."""
    (source,) = event_sources()
    return sorted(
        (shard_of(name.split(" ")[1]) if source.shards > 1 else 0, data["position"])
        for name, data in Event.objects.filter(object="queue").values_list("name", "data")
    )


def test_thousand_events_are_imported_once_and_projected(own: OwnRedis) -> None:
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda number: use(f"n{number}", 20), range(20)))
    observe()

    assert copied() == recorded()
    assert Event.objects.filter(kind="message.acked").count() == 400
    # A batch this large writes histories for a sample of each queue's routine messages.
    sampled = MessageRecord.objects.values_list("key", "state")
    assert set(sampled) == {(f"redis n{number}", "acked") for number in range(20)}
    assert kinds("n3")[-3:] == ["message.published", "message.taken", "message.acked"]
    assert QueueRecord.objects.filter(name="n3").get().events == 61


def test_concurrent_importers_copy_each_event_once(own: OwnRedis) -> None:
    with stepping(an_importer, an_observer):
        with ThreadPoolExecutor(2) as users:
            list(users.map(lambda number: use(f"n{number % 7}", 20), range(14)))
        observe()

    assert copied() == recorded()
    assert sum(QueueRecord.objects.values_list("events", flat=True)) == len(recorded())


def test_sqlite_events_are_imported_once(sqlite_only: str) -> None:
    for _ in range(3):
        use("a", 3)
        observe()
        drain(an_importer().step)

    assert copied() == recorded()
    assert record("a").events == len(kinds("a")) == 28


def test_large_publications_are_imported_in_steps(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coordination.queues.observe.importer.PAGE_MESSAGES_MAX", 5)
    for _ in range(4):
        queue("a").publish_many(range(4))
    importer = an_importer()

    assert 0 < importer.step() < len(recorded())
    assert importer.is_behind()
    drain(importer.step)
    assert copied() == recorded()


def eras() -> list[int]:
    found = Event.objects.filter(object="queue").order_by("id").values_list("data", flat=True)
    return [data.get("era", 0) for data in found]


def test_trimmed_events_start_a_new_generation(own: OwnRedis) -> None:
    use("a", 2)
    observe()
    use("a", 5)
    own.client().xtrim(events_key(shard_of("a")), maxlen=3, approximate=False)
    last = queue("a").publish("last")
    observe()

    assert set(eras()[:8]) == {0}
    assert eras()[8:] == [1] * 4
    assert history_of(last, queue="a") == ["published"]


def test_flushed_redis_starts_a_new_generation(own: OwnRedis) -> None:
    use("a", 3)
    observe()
    own.client().flushall()
    use("a", 2)
    observe()
    observe()

    assert eras() == [0] * 11 + [1] * 8
    assert record("a").events == 17


def test_trimmed_sqlite_events_start_a_new_generation(sqlite_only: str) -> None:
    use("a", 2)
    observe()
    use("a", 2)
    with connections[sqlite_only].cursor() as cursor:
        cursor.execute(
            "DELETE FROM concord_queue_event WHERE id < (SELECT max(id) FROM concord_queue_event)"
        )
    use("a", 1)
    observe()

    assert set(eras()[:8]) == {0}
    assert eras()[8:] == [1] * 4


def test_unreadable_events_do_not_stop_the_importer(own: OwnRedis) -> None:
    use("a")
    queue("a").pause(actor="me", reason="nul \x00 and \ud800 and 😀")
    queue("a").resume(actor="me", reason="")
    key = events_key(shard_of("a"))
    for garbage in (
        "garbage",
        "message.taken\na\n1\nn\no\nx\n{}",
        "message.acked\na\n1\n\n\n9\n[]",
    ):
        own.client().xadd(key, {"e": garbage})
    use("a")
    observe()

    assert [kind.split(".")[1] for kind in kinds("a")][-3:] == ["published", "taken", "acked"]
    assert eras()[-1] == 3


def test_import_resumes_after_store_outages(own: OwnRedis) -> None:
    stop = threading.Event()
    importer, observer = an_importer(), an_observer()
    pace = PollIntervals(busy_s=0.005, idle_s=0.01)
    loops = [
        threading.Thread(
            target=run_loop, args=(name, step), kwargs={"intervals": pace, "stop": stop}
        )
        for name, step in (("importer", importer.step), ("observer", observer.step))
    ]
    for loop in loops:
        loop.start()
    try:
        use("a")
        until(lambda: MessageRecord.objects.filter(state="acked").count() == 1)
        with unresponsive(own):
            pass_time(0.7)
        use("a")
        until(lambda: MessageRecord.objects.filter(state="acked").count() == 2)
        own.kill()
        pass_time(0.3)
        own.start()
        use("b")
        until(lambda: MessageRecord.objects.filter(key="redis b", state="acked").exists())
    finally:
        stop.set()
        for loop in loops:
            loop.join()
    assert Cursor.objects.filter(name="queue:redis").exists()


def test_batch_is_one_event_with_all_message_ids(own: OwnRedis) -> None:
    q = queue("a")
    ids = q.publish_many(range(1_000))
    drained(q)
    observe()

    published = Event.objects.get(object="queue", kind="message.published")
    assert published.data["ids"] == ids
    assert record("a").events < 40
