"""The ZooKeeper store's log of lock events, and the base number for its fencing tokens.

The log's header node holds the base and the number of the current segment. Every change to a lock
checks the header's version in the same transaction.

**Events** are stored in segments, and the server numbers them from 0 in each. A full segment is
closed by a write to the header. A client that still has the old header version is then rejected, so
the events of a closed segment are final and can be counted. An event's position in the whole log
can thus be computed without gaps or overflow.

**A token** is the base plus a counter from the zxid (ZooKeeper transaction id) of the write that
granted the lock. The low 32 bits of a zxid count the transactions of one ZooKeeper leader, and the
high 32 bits identify that leader's term, its *epoch*. A new leader counts from 1 again, so each
epoch needs a new base above all earlier tokens. The new base is the greater of:

- the leader's clock in microseconds, which alone is not enough because it may have been set back;
- the old base, plus the counter of the old epoch's last event, plus 1. Every grant writes an event
  in the same transaction, so no earlier token can be greater.

Adding 2^32 to the old base would also be safe, but each election would move tokens 71 minutes ahead
of the clock. Tokens must stay close to the clock, because a ZooKeeper cluster that loses its disks
restarts them from the clock.

A grant that is written before its epoch has a base gets no token and is written again.
`raise_tokens` writes a greater base. Grants check the header's version, so a client that cached the
old base cannot use it afterwards.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Create,
    Delete,
    GetChildren,
    GetData,
    Multi,
    SetData,
    Stat,
    Step,
    Sync,
    create_missing,
)
from coordination.locks.core.types import Resource
from coordination.locks.stores.zookeeper.claim_nodes import counter_of, epoch_of
from coordination.locks.stores.zookeeper.event_nodes import LockLogEvent, decode_event, encode_event
from coordination.locks.stores.zookeeper.paths import LockPaths
from coordination.locks.stores.zookeeper.request_sender import ZooKeeperOperation

SEGMENT_EVENTS = 1_000
SEGMENTS_RETAINED = 10
"""How many full segments (nodes that each hold a batch of events) are kept besides the
current one.
"""
BATCH = 100
COUNTER_MAX = 2**32 - 1

RawEvent = tuple[int, bytes, Stat]
"""An undecoded event: its position in the event log, and its node's data and ZooKeeper Stat."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogHeader:
    """The data in the event log's header node. The field names are stored as JSON keys.

    `epoch` identifies the term of a ZooKeeper leader. During that term, a fencing token is `base`
    plus the leader's transaction counter. `segment` is the number of the parent node under which
    new events are created.
    """

    epoch: int
    base: int
    segment: int = 0
    start: int = 0
    """The position in the whole log of the first event in the current segment (batch of events)."""
    closed: bool = False
    """Whether the current segment (the node under which new events are created) is closed to new
    events, so that the next segment must be started.
    """
    version: int = 0

    def packed(self) -> bytes:
        """Encode the event log's header as the JSON that is stored in its ZooKeeper node."""
        fields = asdict(self)
        del fields["version"]
        return json.dumps(fields).encode()


class LockEventLog:
    """Reads and writes the event log of one ZooKeeper store, and caches its header."""

    def __init__(self, tree: LockPaths, *, node: str, on_full: Callable[[], None]) -> None:
        """Set up access to the event log, without any I/O.

        `node` is the service name to record in each event. `on_full` is called when the current
        segment (the ZooKeeper node that holds the newest events) has `SEGMENT_EVENTS` events.
        """
        self._tree = tree
        self._node = node
        self._on_full = on_full
        self._log: LogHeader | None = None

    def invalidate(self) -> None:
        """Drop the cached log header, because a reconnect may reach another ZooKeeper cluster."""
        self._log = None

    def event(
        self, log: LogHeader, kind: str, resource: Resource, id_: str, /, **fields: Any
    ) -> Create:
        """Return the step of a ZooKeeper transaction (multi) that appends an event to the log."""
        data = encode_event(kind, resource, id_, node=self._node, **fields)
        return Create(path=f"{self._tree.segment(log.segment)}/", data=data, sequence=True)

    def granted(self, log: LogHeader, resource: Resource, id_: str, /, **fields: Any) -> Create:
        """Return the ZooKeeper multi() step that appends a `lock.granted` event to the log.

        The fencing token is later derived from the zxid of that write.
        """
        return self.event(
            log, "lock.granted", resource, id_, epoch=log.epoch, base=log.base, **fields
        )

    def commit(
        self, op: ZooKeeperOperation, steps_of: Callable[[LogHeader], Sequence[Step]]
    ) -> Sequence[Any]:
        """Run the steps that `steps_of(header)` returns as one ZooKeeper transaction.

        The transaction is rebuilt and retried if the log's header has changed. Raises
        StoreUnavailable or OutcomeUnknown, or ZooKeeperRefused with the index of the failed step.
        """
        while True:
            (results,) = self.commit_each(op, [steps_of])
            if results is None:
                continue
            if isinstance(results, ZooKeeperRefused):
                raise results
            return results

    def commit_each(
        self, op: ZooKeeperOperation, changes: Sequence[Callable[[LogHeader], Sequence[Step]]]
    ) -> list[Sequence[Any] | ZooKeeperRefused | None]:
        """Send several independent ZooKeeper transactions in one round trip.

        Return one entry for each: its results, its ZooKeeperRefused error, or None if the event
        log's header changed and the transaction must be retried.
        """
        log = self._log or self.load(op)
        checked = CheckVersion(self._tree.log, log.version)
        replies = op.send(*(Multi((checked, *steps_of(log))) for steps_of in changes))
        return [self._commit_result(reply) for reply in replies]

    def _commit_result(self, reply: Any) -> Sequence[Any] | ZooKeeperRefused | None:
        if not isinstance(reply, ZooKeeperRefused):
            self._check_full(reply)
            results: Sequence[Any] = reply[1:]
            return results
        if reply.index == 0:
            self._log = None
            return None
        reply.index -= 1
        return reply

    def _check_full(self, results: Sequence[Any]) -> None:
        last = results[-1]
        if isinstance(last, str) and int(last[-10:]) >= SEGMENT_EVENTS:
            self._on_full()

    def load(self, op: ZooKeeperOperation) -> LogHeader:
        """Read, cache and return the event log's header.

        If the log does not exist yet, create it. If its current segment (a batch of events) is
        closed, start the next one.
        """
        while True:
            # Sync first, because this server may lag behind the one that rejected the last commit.
            _, node = op.send(Sync(self._tree.log), GetData(self._tree.log))
            if isinstance(node, ZooKeeperRefused):
                self._initialize(op)
                continue
            data, stat = node
            log = LogHeader(**json.loads(data), version=stat.version)
            if not log.closed:
                self._log = log
                return log
            self._open_next(op, log)

    def repair(self, op: ZooKeeperOperation) -> None:
        """Create any missing persistent ZooKeeper nodes that the lock store needs for its
        operations.
        """
        create_missing(self._tree.persistent, op.send)

    def _initialize(self, op: ZooKeeperOperation) -> None:
        """Create the event log's nodes in a ZooKeeper store that has no log header yet.

        Fencing tokens start at the ZooKeeper leader's current time in microseconds.
        """
        self.repair(op)
        (stamp,) = op.commit(SetData(self._tree.clock, b""))
        (names, _) = op.send_one(GetChildren(self._tree.events))
        segment = max((int(name) + 1 for name in names), default=0)
        log = LogHeader(epoch=epoch_of(stamp.mzxid), base=stamp.mtime_ms * 1000, segment=segment)
        # Create the header last, so that its existence implies that the other nodes exist.
        op.send(
            Multi(
                (
                    Create(path=self._tree.segment(segment), data=b"0"),
                    Create(path=self._tree.log, data=log.packed()),
                )
            )
        )

    def change(
        self, op: ZooKeeperOperation, update: Callable[[LogHeader], LogHeader | None]
    ) -> bool:
        """Replace the event log's header with `update(header)`, using compare-and-set.

        If another client changed the header first, `update` is called again with the new header. If
        `update` returns None, nothing is written. Return whether the header was written.
        """
        while True:
            log = self.load(op)
            new = update(log)
            if new is None:
                return False
            (reply,) = op.send(Multi((SetData(self._tree.log, new.packed(), log.version),)))
            self._log = None
            if not isinstance(reply, ZooKeeperRefused):
                return True

    # Tokens

    def begin_epoch(self, op: ZooKeeperOperation, epoch: int) -> None:
        """Raise the base number of fencing tokens after a ZooKeeper leader election.

        A token is the base plus the leader's transaction counter. That counter restarts in each
        leader's term (`epoch`), so the new base must exceed all earlier tokens.
        """

        def with_new_base(log: LogHeader) -> LogHeader | None:
            if log.epoch == epoch:
                return None
            now_us = op.now().at_least() * 1000
            last = log.base + self._last_counter(op, log)
            return replace(log, epoch=epoch, base=max(now_us, last + 1))

        self.change(op, with_new_base)

    def raise_base(self, op: ZooKeeperOperation, above: int) -> None:
        """Make every future fencing token greater than `above`.

        This raises the base number in the log's header, from which all tokens are computed.
        """
        self.change(op, lambda log: None if log.base > above else replace(log, base=above + 1))

    def highest_token(self, op: ZooKeeperOperation) -> int:
        """Return an upper bound for all tokens issued so far."""
        log = self.load(op)
        _, stat = op.send_one(GetData(self._tree.segment(log.segment)))
        if epoch_of(stat.pzxid) == log.epoch:
            return log.base + counter_of(stat.pzxid)
        return log.base + self._last_counter(op, log)

    def _last_counter(self, op: ZooKeeperOperation, log: LogHeader) -> int:
        """Return the highest transaction counter that a grant can have used in `log.epoch`.

        An epoch is the term of one ZooKeeper leader, and the counter is the low 32 bits of a zxid
        (transaction id). Every grant writes an event, so this is the counter of that epoch's last
        event. It is 0 if the epoch has no events, or `COUNTER_MAX` if they may have been deleted.
        """
        for segment in range(log.segment, max(-1, log.segment - SEGMENTS_RETAINED), -1):
            for _, stat in self._newest_first(op, segment):
                if epoch_of(stat.czxid) <= log.epoch:
                    return counter_of(stat.czxid) if epoch_of(stat.czxid) == log.epoch else 0
        return COUNTER_MAX if log.start else 0

    def _newest_first(self, op: ZooKeeperOperation, segment: int) -> Iterator[tuple[bytes, Stat]]:
        path = self._tree.segment(segment)
        (listed,) = op.send(GetChildren(path))
        if isinstance(listed, ZooKeeperRefused):
            return
        names = sorted(listed[0], reverse=True)
        for at in range(0, len(names), BATCH):
            for node in op.send(*(GetData(f"{path}/{name}") for name in names[at : at + BATCH])):
                if not isinstance(node, ZooKeeperRefused):
                    yield node

    # Segments

    def close_segment(self, op: ZooKeeperOperation) -> bool:
        """Rotate the event log: if its current segment (batch of events) is full, start a new one.

        Several processes may try this at once. Return whether this call closed the full segment.
        """
        log = self.load(op)
        _, stat = op.send_one(GetData(self._tree.segment(log.segment)))
        if stat.children < SEGMENT_EVENTS:
            return False
        closed = self.change(
            op, lambda now: replace(now, closed=True) if now.segment == log.segment else None
        )
        self.load(op)
        return closed

    def _open_next(self, op: ZooKeeperOperation, log: LogHeader) -> None:
        _, stat = op.send_one(GetData(self._tree.segment(log.segment)))
        # Events are never deleted from the current segment, so its child count is its length.
        start, segment = log.start + stat.children, log.segment + 1
        opened = replace(log, segment=segment, start=start, closed=False)
        op.send(
            Multi(
                (
                    SetData(self._tree.log, opened.packed(), log.version),
                    Create(path=self._tree.segment(segment), data=str(start).encode()),
                )
            )
        )

    def trim(self, op: ZooKeeperOperation) -> None:
        """Delete the oldest segments (batches of events) of the event log.

        The current segment and the `SEGMENTS_RETAINED` segments before it are kept.
        """
        oldest_retained = self.load(op).segment - SEGMENTS_RETAINED
        segments, _ = op.send_one(GetChildren(self._tree.events))
        for segment in sorted(int(name) for name in segments):
            if segment >= oldest_retained:
                return
            path = self._tree.segment(segment)
            names, _ = op.send_one(GetChildren(path))
            for at in range(0, len(names), BATCH):
                deletes = (Delete(f"{path}/{name}") for name in names[at : at + BATCH])
                op.send(Multi(tuple(deletes)))
            op.send(Multi((Delete(path),)))

    def last(self, op: ZooKeeperOperation) -> int:
        """Return the position of the last event recorded before this call, or -1 if there is
        none.
        """
        log = self.load(op)
        _, stat = op.send_one(GetData(self._tree.segment(log.segment)))
        return int(log.start + stat.children - 1)

    def events(self, op: ZooKeeperOperation, *, after: int, limit: int) -> list[LockLogEvent]:
        """Return up to `limit` decoded lock events after the log position `after`, in order."""
        return [decode_event(*entry) for entry in self.entries(op, after=after, limit=limit)]

    def entries(self, op: ZooKeeperOperation, *, after: int, limit: int) -> list[RawEvent]:
        """Return up to `limit` undecoded events that follow the log position `after`, in order.

        The oldest of them may be missing, because old events can be deleted during the read.
        """
        self.load(op)
        segments, _ = op.send_one(GetChildren(self._tree.events))
        entries: list[RawEvent] = []
        for segment in sorted(int(name) for name in segments):
            path = self._tree.segment(segment)
            segment_node, listed = op.send(GetData(path), GetChildren(path))
            if isinstance(listed, ZooKeeperRefused) or isinstance(segment_node, ZooKeeperRefused):
                continue  # deleted by a concurrent trim
            start = int(segment_node[0])
            new_names = sorted(name for name in listed[0] if start + int(name) > after)
            new_names = new_names[: limit - len(entries)]
            for at in range(0, len(new_names), BATCH):
                batch = new_names[at : at + BATCH]
                replies = op.send(*(GetData(f"{path}/{name}") for name in batch))
                for name, reply in zip(batch, replies, strict=True):
                    if not isinstance(reply, ZooKeeperRefused):  # deleted by a concurrent trim
                        data, stat = reply
                        entries.append((start + int(name), data, stat))
        return entries
