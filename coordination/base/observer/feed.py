"""The ordered feed of all events: a Redis stream that observers append to and the dashboard reads.

For node `N`, the stream is `concord:{N}:feed` and its epoch is in `concord:{N}:feed:epoch`. Entry
ids are `<seq>-0`. Each entry has one field, `m`, which is a JSON object:

    seq      int, the position in the feed
    after    int, the position of the previous entry; `seq` - 1 if the key is missing. Of a large
             batch, only each lock's, counter's or queue's last event gets an entry.
    epoch    str; if it changes, the feed was lost and the reader must take a new snapshot
    kind     str, e.g. `branch.voted`
    object   str, the object type, e.g. `transaction`
    name     str, the object's name, e.g. a transaction's gid
    version  int, the object's version, from 1
    at       str, ISO 8601 with offset, by the store's clock
    node     str
    actor    str
    data     object, depends on `kind`; `{"omitted_bytes": n}` if larger than DATA_BYTES_MAX
    row      object or null: the object's record after this event, or a later one after a repair.
             Apply it unless `row.version` is older than the version that you have.

If the next entry's `after` is above the reader's last `seq`, entries were trimmed and the reader
must take a new snapshot. The feed is not a source of truth: the database has every event, and
observers repair the stream from it.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import us_to_iso

if TYPE_CHECKING:
    from coordination.connections.redis.store import RedisStore

ENTRIES_MAX = 20_000
SEGMENT_BYTES = 2 * 2**20
"""The feed keeps its current segment and the previous one, so at most about twice this size."""
DATA_BYTES_MAX = 8_192
APPEND_MESSAGES_MAX = 200
DEADLINE_MS = 2_000

_to_json = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


class FeedUnavailable(Exception):
    """Redis is unreachable or returned an error. The command may or may not have been applied."""


class AppendStatus(StrEnum):
    """The result of appending to the feed."""

    OK = "ok"
    GAP = "gap"
    """Earlier entries are missing from the end of the stream, so nothing was appended.

    Appending would have left a gap in the sequence numbers.
    """
    LOST = "lost"
    """Nothing was appended, because the Redis stream was lost or restarted.

    The stream's epoch, an id that changes on every restart, is not the one that the caller passed.
    """


# Append messages that continue the stream, and skip those that it already has.
#   KEYS     stream, epoch key, hash with the first seq and the bytes of the current segment
#   ARGV     epoch, the seq that the stream must have reached, maximum length, bytes of a
#            segment, then pairs of seq and message
#   Returns  the status
# This is one script so that two observers cannot interleave and leave a gap before a later entry.
APPEND = """
if redis.call('GET', KEYS[2]) ~= ARGV[1] then return 'lost' end
local newest = redis.call('XREVRANGE', KEYS[1], '+', '-', 'COUNT', 1)
local last = tonumber(newest[1] and string.match(newest[1][1], '^%d+') or 0)
if tonumber(ARGV[2]) > last then return 'gap' end
local bytes = 0
for i = 5, #ARGV, 2 do
    if tonumber(ARGV[i]) > last then
        redis.call('XADD', KEYS[1], 'MAXLEN', '~', ARGV[3], ARGV[i] .. '-0', 'm', ARGV[i + 1])
        bytes = bytes + #ARGV[i + 1]
    end
end
if bytes > 0 and redis.call('HINCRBY', KEYS[3], 'bytes', bytes) >= tonumber(ARGV[4]) then
    redis.call('XTRIM', KEYS[1], 'MINID', redis.call('HGET', KEYS[3], 'first') or '0')
    redis.call('HSET', KEYS[3], 'first', ARGV[#ARGV - 1], 'bytes', 0)
end
return 'ok'
"""
RESTART = """
redis.call('DEL', KEYS[1], KEYS[3])
redis.call('SET', KEYS[2], ARGV[1])
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedEntry:
    """One entry of the feed. `body` is its JSON text."""

    seq: int
    body: str


def stream_key(node: str) -> str:
    """Return the Redis key of the event feed of the service `node`.

    The braces in the key keep it in the same Redis Cluster slot as `epoch_key(node)`.
    """
    return f"concord:{{{node}}}:feed"


def epoch_key(node: str) -> str:
    """Return the Redis key of the feed's epoch, an id that changes when the stream restarts."""
    return f"{stream_key(node)}:epoch"


def encode(event: StoreEvent, *, after: int, epoch: str, row: dict[str, Any] | None) -> FeedEntry:
    """Build the entry that publishes an event on the dashboard's feed.

    `after` is the position of the previous entry. `row` is the updated record of the affected
    object, such as a lock. `epoch` is the feed's id, which changes when the feed restarts.
    """
    data = dict(event.data)
    body = {
        "seq": event.seq,
        "after": after,
        "epoch": epoch,
        "kind": event.kind,
        "object": event.object,
        "name": event.name,
        "version": event.version,
        "at": us_to_iso(event.at_us),
        "node": event.node,
        "actor": event.actor,
        "data": data,
        "row": row,
    }
    text = _to_json(body)
    if len(text) > DATA_BYTES_MAX and (size := len(json.dumps(data))) > DATA_BYTES_MAX:
        text = _to_json(body | {"data": {"omitted_bytes": size}})
    return FeedEntry(seq=event.seq, body=text)


class Feed:
    """The Redis stream from which the dashboard reads one service's events, in order."""

    def __init__(self, store: RedisStore, node: str) -> None:
        self._store = store
        self.stream, self.epoch = stream_key(node), epoch_key(node)
        self._keys = (self.stream, self.epoch, f"{self.stream}:segment")
        self._append, self._restart = store.script(APPEND), store.script(RESTART)

    def append(self, messages: Sequence[FeedEntry], *, tail: int, epoch: str) -> AppendStatus:
        """Append `messages` in order, and skip those that the stream already has.

        Args:
            messages: at most APPEND_MESSAGES_MAX.
            tail: the position that the stream must have reached.
            epoch: the id that the stream must have. The id changes when the stream restarts.

        Raises FeedUnavailable. The call is idempotent, so it is safe to retry.
        """
        pairs = [part for message in messages for part in (message.seq, message.body)]
        with _as_feed_unavailable():
            status = self._append(
                self._keys,
                [epoch, tail, ENTRIES_MAX, SEGMENT_BYTES, *pairs],
                deadline_ms=DEADLINE_MS,
            )
        return AppendStatus(status.decode())

    def restart(self, epoch: str) -> None:
        """Empty the stream and give it the id `epoch`. Raises FeedUnavailable."""
        with _as_feed_unavailable():
            self._restart(self._keys, [epoch], deadline_ms=DEADLINE_MS)

    def newest(self) -> tuple[str | None, dict[str, Any] | None]:
        """Return the feed's epoch and its last message, decoded. Each is None if it does not exist.

        The epoch is an id that changes when the feed restarts. Raises FeedUnavailable.
        """
        with _as_feed_unavailable():
            epoch, newest = self._store.pipeline(
                [("GET", self.epoch), ("XREVRANGE", self.stream, "+", "-", "COUNT", 1)],
                deadline_ms=DEADLINE_MS,
            )
        last = json.loads(newest[0][1][1]) if newest else None
        return (epoch.decode() if epoch is not None else None), last


@contextmanager
def _as_feed_unavailable() -> Iterator[None]:
    try:
        yield
    except CoordinationError as error:
        raise FeedUnavailable(str(error)) from error
