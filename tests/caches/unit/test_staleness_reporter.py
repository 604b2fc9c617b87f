"""Replies to queries about a process's copies."""

from collections.abc import Mapping
from typing import Any

from coordination.caches.client.near_cache import NearCache
from coordination.caches.client.staleness_reporter import StalenessReporter
from coordination.caches.core.pubsub_messages import CopyQuery
from coordination.caches.core.types import LocalCopy
from coordination.caches.stores.redis.store import SHARDS

KEY = b"key"


class FakeReportStore:
    """A fake report store that records replies."""

    def __init__(self) -> None:
        self.replies: list[Mapping[str, Any]] = []

    def answer_query(self, _id: str, reply: Mapping[str, Any]) -> None:
        self.replies.append(reply)


def test_copy_fetched_before_the_first_probe_has_a_bound() -> None:
    near = NearCache(
        shards=SHARDS,
        entries_max=9,
        bytes_max=9_000,
        decode=lambda payload, _: (payload, None),
        drop_unread=True,
    )
    copy = LocalCopy(1, None, size=1, shard=0, number=1, at_us=0, since=0, expires=float("inf"))
    near.finish_fill(KEY, near.begin_fill(KEY), copy)
    answers = FakeReportStore()
    StalenessReporter(near, answers).answer_query(CopyQuery("1", KEY))  # type: ignore[arg-type]
    assert answers.replies[0]["bound_us"] > 0
