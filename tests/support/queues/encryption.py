"""Functions that switch encryption keys, and that read and change stored messages by hand."""

from base64 import b64encode
from collections import Counter
from collections.abc import Iterable

from pytest_django import Settings

from coordination.queues.api import Queue
from coordination.queues.client import op_ids
from coordination.queues.core.types import (
    OutgoingMessage,
    ReservedMessage,
    SettleAction,
    Settlement,
)
from coordination.security.reencryption import ScannedBatch, ValueLocation
from tests.support.waiting import until

MARKER = "marker-4111"


def use_keys(settings: Settings, *key_ids: str, encrypt: bool = True) -> None:
    """Configure these keys, or none. Failed messages are retried at once."""
    keys = {each: b64encode(each.encode().ljust(32)).decode() for each in key_ids}
    settings.COORDINATION = settings.COORDINATION | {
        "ENCRYPTION": {"KEYS": keys, "ENCRYPT": encrypt} if keys else {},
        "QUEUES": {"BACKOFF": 0.001, "BACKOFF_MAX": 0.001},
    }


def stored_message(q: Queue) -> ReservedMessage:
    """Return the next message as its store holds it, and leave it in the queue."""
    found: list[ReservedMessage] = []

    def reserve() -> bool:
        result = q.store.reserve(q.declared, op=op_ids.new(), count=1, result_ttl_ms=1000)
        found.extend(result.messages)
        return bool(found)

    until(reserve)
    release = [Settlement(found[0].receipt, SettleAction.RELEASE)]
    q.store.settle(q.declared, release, op=op_ids.new(), result_ttl_ms=1000)
    return found[0]


def insert_by_hand(q: Queue, id_: str, body: str) -> None:
    """Put a body into the queue as it is."""
    batch = [OutgoingMessage(id_, body, "{}")]
    q.store.publish(q.declared, batch, op=op_ids.new(), result_ttl_ms=1000)


def scan_all(locations: Iterable[ValueLocation], *, rewrite: bool) -> ScannedBatch:
    """Visit the locations completely, and return the sum of all batches."""
    total = ScannedBatch(by_key=Counter())
    for location in locations:
        cursor = None
        while True:
            batch = location.scan(cursor, rewrite)
            total.rewritten += batch.rewritten
            total.unreadable += batch.unreadable
            total.uninspected += batch.uninspected
            total.by_key += batch.by_key
            if (cursor := batch.cursor) is None:
                break
    return total
