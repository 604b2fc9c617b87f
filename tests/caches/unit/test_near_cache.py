"""The near cache, without Redis."""

import pickle

from coordination.caches.client.near_cache import NearCache
from coordination.caches.core.pubsub_messages import (
    INVALIDATED,
    UPDATED,
    ProbeReply,
    notification_prefix,
    parse,
)
from coordination.caches.core.types import LocalCopy
from coordination.caches.stores.redis.store import shard_of

KEY, OTHER = b"key", b"other"
SHARDS = 16


def near() -> NearCache:
    """Return an empty near cache that has received a probe reply, so that it applies updates."""
    copies = NearCache(
        shards=SHARDS,
        entries_max=10,
        bytes_max=10_000,
        decode=lambda payload, _: (pickle.loads(payload), None),  # noqa: S301
        drop_unread=False,
    )
    copies.apply_probe_reply(ProbeReply(1, 0, (10,) * SHARDS), sent_at=1.0, hand_over=None)
    return copies


def local_copy(number: int) -> LocalCopy:
    shard = shard_of(KEY)
    return LocalCopy(
        number, None, size=1, shard=shard, number=number, at_us=0, since=0, expires=9e9
    )


def notify(copies: NearCache, kind: bytes, key: bytes, number: int, payload: bytes = b"") -> None:
    head = notification_prefix(kind, shard_of(key), key, None)
    copies.apply_change(parse(b"%b%d 1 0\n%b%b" % (head, number, key, payload)))  # type: ignore[arg-type]


def test_writer_does_not_read_its_old_value_after_a_missed_notification() -> None:
    copies = near()
    copies.finish_fill(KEY, copies.begin_fill(KEY), local_copy(10))
    claim = copies.begin_fill(KEY)
    assert shard_of(OTHER) != shard_of(KEY)
    notify(copies, INVALIDATED, OTHER, 15)
    assert copies.gaps == 1
    assert not copies.finish_fill(KEY, claim, local_copy(11)), "what came meanwhile is not known"
    assert KEY not in copies.copies


def test_undeserializable_update_drops_only_its_own_copy() -> None:
    copies = near()
    copies.finish_fill(KEY, copies.begin_fill(KEY), local_copy(10))
    copies.finish_fill(OTHER, copies.begin_fill(OTHER), local_copy(10))
    notify(copies, UPDATED, KEY, 11, b"cno_such_module\nNew\n.")
    assert list(copies.copies) == [OTHER]


def test_copy_of_a_shard_that_is_behind_is_covered_once_its_changes_have_arrived() -> None:
    copies, copy = near(), local_copy(10)
    in_redis = [12 if shard == copy.shard else 10 for shard in range(SHARDS)]
    copies.apply_check(in_redis, received_before=copies.numbers, hand_over=None, sent_at=2.0)

    notify(copies, INVALIDATED, KEY, 11)
    assert not copies.checkpoint.covers(copy)
    notify(copies, INVALIDATED, KEY, 12)
    assert copies.checkpoint.covers(copy)


def test_reply_to_an_earlier_probe_does_not_settle_a_later_check() -> None:
    copies = near()
    copies.apply_check([11] * SHARDS, received_before=copies.numbers, hand_over=None, sent_at=3.0)

    copies.apply_probe_reply(ProbeReply(2, 0, (10,) * SHARDS), sent_at=2.0, hand_over=None)

    assert not copies.checkpoint.covers(local_copy(10))
