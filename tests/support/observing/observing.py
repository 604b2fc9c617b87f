"""Test helpers: sample transactions to observe and audit, a feed, and an observer."""

import json
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from coordination import conf, distributed_transaction, registry
from coordination.base.observer.feed import Feed
from coordination.base.observer.observer import Observer
from coordination.exceptions import TransactionAborted
from coordination.transactions.observe.writer import TransactionProjection
from tests.support.observing.observer_steps import observer_of
from tests.support.transactions import ledger  # noqa: F401 - its participants


def move(cents: int = 10) -> str:
    """Move money between the two banks and return the gid. More than 100 cents aborts."""
    tx = distributed_transaction("move")
    with suppress(TransactionAborted), tx:
        tx.enlist("test.a.add", cents=cents)
        tx.enlist("test.b.add", cents=-cents)
    assert tx.gid is not None
    return tx.gid


def hold(cents: int = 40, spend: int = 40) -> str:
    """Reserve money in bank_b (TCC) and spend it in bank_a. A `spend` below -100 aborts."""
    tx = distributed_transaction("hold")
    with suppress(TransactionAborted), tx:
        tx.enlist("test.b.hold", cents=cents)
        tx.enlist("test.a.add", cents=spend)
    assert tx.gid is not None
    return tx.gid


def pay(cents: int = 40, spend: int = 40) -> str:
    """Run a saga: take money from bank_b, then spend it in bank_a. A `spend` below -100 aborts."""
    tx = distributed_transaction("pay", protocol="saga")
    with suppress(TransactionAborted), tx:
        tx.enlist("test.b.pay", cents=cents)
        tx.enlist("test.a.add", cents=spend)
    return tx.gid


def a_feed() -> Feed:
    """Return a new feed with a unique name in the tests' Redis."""
    mailbox = conf.current().transactions.mailbox
    assert mailbox is not None
    return Feed(registry.redis_store(mailbox), f"test-{secrets.token_hex(4)}")


def read_feed(feed: Feed, *, after: int = 0, block_ms: int = 0) -> list[dict[str, Any]]:
    """Return the feed's messages after a position. If there are none, wait up to `block_ms`."""
    block = ("BLOCK", block_ms) if block_ms else ()
    command = ("XREAD", *block, "STREAMS", feed.stream, f"{after}-0")
    reply = feed._store.blocking(*command, block_ms=block_ms)
    entries = reply[0][1] if reply else []
    return [json.loads(fields[1]) for _id, fields in entries]


def an_observer(feed: Feed | None) -> Observer:
    """Return an observer that projects only transactions."""
    return observer_of(TransactionProjection(), feed=feed)


def seqs(messages: Sequence[dict[str, object]]) -> list[object]:
    """Return the feed position of each message."""
    return [message["seq"] for message in messages]
