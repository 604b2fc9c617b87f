"""Counters in ZooKeeper, which suits a small number of important counters.

    /concord/counters/<name>              the counter; see `CounterNode`
    /concord/counters/<name>/e/<version>  the event of a version; only the latest are retained
    /concord/counters/<name>/o/<n>/<id>   the result of a call with an op id

One atomic ZooKeeper `multi` writes a change, its event and its result. It checks the version of the
counter's node, so the server rejects it if the counter has changed since it was read. A delayed
duplicate of the request therefore has no effect. If a reply is lost, the client reads the event of
the new version to find out whether its change was applied.
"""

import json
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from coordination import conf
from coordination.connections.zookeeper.errors import ReplyLost, ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name
from coordination.connections.zookeeper.requests import (
    Create,
    Delete,
    GetChildren,
    GetData,
    Multi,
    SetData,
    Step,
    Sync,
    create_missing,
    with_ancestors,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.counters.core.capacity_holds import HoldTotals, hold_totals
from coordination.counters.core.change_rules import decide
from coordination.counters.core.events import event_note, history_entry
from coordination.counters.core.types import (
    EVENT_KINDS,
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterHistoryEntry,
    CounterReading,
    CounterRules,
)
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms

EVENTS_KEPT = 1_000
"""The number of events that each counter retains."""
BATCH = 100
CLEANUP_EVERY = 1_000
"""How many versions apart a counter continues to delete expired results.

One call may not manage to delete all of them within its deadline.
"""
BASE_MS, CAP_MS = 2, 100
"""The initial and the maximum delay before retrying a write that conflicted with another."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterNode:
    """The data that is stored in a counter's znode, such as its value and version."""

    value: int
    version: int = 0
    bucket: int = 0
    """The number `n` of the znode `o/<n>` (a bucket) that receives the results of new calls.

    A result is saved so that a retry with the same op id can return it. Retries search this bucket
    and the previous one. Older buckets are deleted, which expires their results.
    """
    since_ms: int = 0
    """When the znode that currently collects the results of calls with an op id was created.

    The time is by the ZooKeeper leader's clock, and may be earlier than the actual creation.
    """
    held: Mapping[str, int | None] = field(default_factory=dict)
    """The amounts that prepared transactions have reserved on the counter, by transaction branch.

    An amount is replaced by None once it has been added to the counter.
    """

    def packed(self) -> bytes:
        """Serialise the node's data."""
        fields = [self.value, self.version, self.bucket, self.since_ms]
        return json.dumps([*fields, self.held] if self.held else fields).encode()

    @property
    def hold_totals(self) -> HoldTotals:
        """The totals that prepared transactions may still subtract from and add to the counter."""
        return hold_totals(amount for amount in self.held.values() if amount is not None)


class CounterNodeSnapshot(NamedTuple):
    """The contents of a counter's ZooKeeper node at the time it was read."""

    state: CounterNode
    version: int | None
    """The node's ZooKeeper version, or None if the node does not exist."""
    written_ms: int


class ZooKeeperCounterStore:
    """Implements `CounterStore` for ZooKeeper."""

    def __init__(self, store: ZooKeeperStore, *, node: str) -> None:
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self.zookeeper = store
        self.node = node
        self.top = f"{store.root}/concord/counters"

    def cell(self, rules: CounterRules) -> "ZooKeeperCounter":
        return ZooKeeperCounter(self, rules)


class ZooKeeperCounter:
    """Implements `StoredCounter` for ZooKeeper."""

    def __init__(self, store: ZooKeeperCounterStore, rules: CounterRules) -> None:
        self._store = store
        self._rules = rules
        self._path = f"{store.top}/{quote_node_name(rules.name)}"

    def read(self) -> CounterReading:
        state = CounterCall(self._store, self._rules, self._path).read_node().state
        return CounterReading(state.value, state.version)

    def change(self, change: CounterChange) -> ChangeResult:
        return CounterCall(self._store, self._rules, self._path).apply(change)

    def change_many(
        self, changes: Sequence[CounterChange]
    ) -> list[ChangeResult | CoordinationError]:
        """Apply the changes independently, one after the other."""
        results: list[ChangeResult | CoordinationError] = []
        # The whole batch shares one deadline. Changes after it are not sent.
        until = self._store.zookeeper.deadline(self._store.deadline_ms)
        for change in changes:
            try:
                call = CounterCall(self._store, self._rules, self._path, until=until)
                results.append(call.apply(change))
            except CoordinationError as error:
                results.append(error)
        return results

    def history(self, limit: int) -> list[CounterHistoryEntry]:
        call = CounterCall(self._store, self._rules, self._path)
        last = call.read_node().state.version
        versions = range(last, max(0, last - limit), -1)
        entries: list[CounterHistoryEntry] = []
        for at in range(0, len(versions), BATCH):
            for version in versions[at : at + BATCH]:
                event = call.event(version)
                if event is None:
                    return entries
                entries.append(event)
        return entries


class CounterCall:
    """One read or change of a ZooKeeper counter, which retries until its deadline."""

    def __init__(
        self,
        store: ZooKeeperCounterStore,
        rules: CounterRules,
        path: str,
        *,
        until: float | None = None,
    ) -> None:
        self._store = store
        self._rules = rules
        self._path = path
        self._until = until or store.zookeeper.deadline(store.deadline_ms)
        self._in_doubt: dict[int, ChangeResult] = {}
        """The attempted writes that may have been applied although no reply arrived.

        Maps the counter version that each write would create to the result to return if it did.
        """

    def apply(self, change: CounterChange) -> ChangeResult:
        """Apply the change and return its result, retrying on conflicts and lost replies."""
        conflicts = 0
        while True:
            try:
                result = self._attempt(change)
            except OutcomeUnknown:
                result = None
            except StoreUnavailable as error:
                if self._left_ms() > 0 and isinstance(error, ReplyLost):
                    result = None
                elif self._in_doubt:
                    raise self._unknown(error) from error
                else:
                    raise
            if result is not None:
                return result
            conflicts += 1
            self._pause(conflicts)

    def read_node(self) -> CounterNodeSnapshot:
        """Read the counter's node. A counter that was never written has its initial value."""
        _, reply = self._execute(Sync(self._path), GetData(self._path))
        if isinstance(reply, ZooKeeperRefused):
            return CounterNodeSnapshot(CounterNode(value=self._rules.initial), None, 0)
        data, stat = reply
        value, version, calls, since_ms, *holds = json.loads(data)
        held = holds[0] if holds else {}
        state = CounterNode(
            value=value, version=version, bucket=calls, since_ms=since_ms, held=held
        )
        return CounterNodeSnapshot(state, stat.version, stat.mtime_ms)

    def event(self, version: int) -> CounterHistoryEntry | None:
        """Return the change that brought the counter to `version`, or None if it is not stored."""
        (reply,) = self._execute(GetData(f"{self._path}/e/{version}"))
        if isinstance(reply, ZooKeeperRefused):
            return None
        data, stat = reply
        data_fields = json.loads(data)
        return history_entry(
            data_fields,
            kind=data_fields["kind"],
            version=version,
            at_us=stat.ctime_ms * 1000,
            node=data_fields["node"],
        )

    def _attempt(self, change: CounterChange) -> ChangeResult | None:
        """Try the change once. Return its result, or None if it must be retried."""
        snapshot = self.read_node()
        if (applied := self._applied(change, snapshot)) is not None:
            return applied
        if change.op_id and (stored := self._stored_result(change, snapshot)) is not None:
            return stored
        state = snapshot.state
        result = decide(
            self._rules, CounterReading(state.value, state.version), change, state.hold_totals
        )
        if result.status is not ChangeStatus.DONE and not change.op_id:
            return result
        new = replace(state, value=result.value, version=result.version)
        new_bucket = change.op_id and self._bucket_is_expired(snapshot)
        if new_bucket:
            new = replace(new, bucket=state.bucket + 1, since_ms=snapshot.written_ms)
        # A rejection proves only that this attempt failed. An earlier attempt may have been applied
        # and caused it.
        first_attempt = result.version not in self._in_doubt
        if result.status is ChangeStatus.DONE:
            self._in_doubt[result.version] = result
        try:
            (reply,) = self._execute(Multi(self._steps(change, snapshot, new, result)))
        except StoreUnavailable:
            if first_attempt:
                self._in_doubt.pop(result.version, None)
            raise
        if isinstance(reply, ZooKeeperRefused):
            if first_attempt:
                self._in_doubt.pop(result.version, None)
            self._create_missing_parents(reply)
            return None
        if new_bucket or result.version % CLEANUP_EVERY == 0:
            self._delete_old_buckets(new.bucket - 1)
        return result

    def _steps(
        self,
        change: CounterChange,
        snapshot: CounterNodeSnapshot,
        new: CounterNode,
        result: ChangeResult,
    ) -> list[Step]:
        path, fresh = self._path, snapshot.version is None
        steps: list[Step] = [Create(path=path, data=new.packed())]
        if fresh:
            steps += [Create(path=f"{path}/e"), Create(path=f"{path}/o")]
            steps.append(Create(path=f"{path}/o/0"))
        else:
            steps = [SetData(path, new.packed(), snapshot.version)]
            if new.bucket != snapshot.state.bucket:
                steps.append(Create(path=f"{path}/o/{new.bucket}"))
        if result.status is ChangeStatus.DONE:
            event = event_note(self._rules, change) | {
                "kind": EVENT_KINDS[change.operation],
                "id": change.id,
                "node": self._store.node,
                "before": snapshot.state.value,
                "after": result.value,
            }
            data = json.dumps(event).encode()
            steps.append(Create(path=f"{path}/e/{result.version}", data=data))
            if result.version > EVENTS_KEPT:
                steps.append(Delete(f"{path}/e/{result.version - EVENTS_KEPT}"))
        if change.op_id:
            result_json = json.dumps(result).encode()
            steps.append(
                Create(path=f"{path}/o/{new.bucket}/{quote_node_name(change.id)}", data=result_json)
            )
        return steps

    def _applied(self, change: CounterChange, snapshot: CounterNodeSnapshot) -> ChangeResult | None:
        """Return the result of an earlier attempt at `change` whose reply was lost.

        Return None if no such attempt has been applied. Raises OutcomeUnknown if that cannot be
        determined, because the counter event that would show it has been deleted.
        """
        for version, result in list(self._in_doubt.items()):
            if version > snapshot.state.version:
                continue  # the earlier attempt may still arrive; if so, this one is rejected
            event = self.event(version)
            if event is None:
                raise self._unknown(None)
            if event.op_id == change.id:
                return result
            del self._in_doubt[version]
        return None

    def _stored_result(
        self, change: CounterChange, snapshot: CounterNodeSnapshot
    ) -> ChangeResult | None:
        """Return the stored result of the first call with this op id, if there is one."""
        buckets = {snapshot.state.bucket, max(0, snapshot.state.bucket - 1)}
        name = quote_node_name(change.id)
        for reply in self._execute(
            *(GetData(f"{self._path}/o/{bucket}/{name}") for bucket in buckets)
        ):
            if not isinstance(reply, ZooKeeperRefused):
                status, value, version, signature = json.loads(reply[0])
                return ChangeResult(ChangeStatus(status), value, version, signature)
        return None

    def _bucket_is_expired(self, snapshot: CounterNodeSnapshot) -> bool:
        return snapshot.written_ms - snapshot.state.since_ms > conf.current().op_id_ttl_ms

    def _create_missing_parents(self, rejection: ZooKeeperRefused) -> None:
        if rejection.error_code == "NoNode" and rejection.index == 0:
            create_missing(with_ancestors(self._store.top), self._execute)

    def _delete_old_buckets(self, kept_from: int) -> None:
        """Delete the expired results of calls with an op id, stopping at this call's deadline.

        The results are grouped under numbered parent nodes (buckets). Buckets numbered below
        `kept_from` have expired.
        """
        with suppress(CoordinationError):
            for bucket in sorted(map(int, self._children(f"{self._path}/o"))):
                if bucket >= kept_from:
                    return
                path = f"{self._path}/o/{bucket}"
                names = self._children(path)
                for at in range(0, len(names), BATCH):
                    deletes = [Delete(f"{path}/{name}") for name in names[at : at + BATCH]]
                    self._execute(Multi(deletes))
                self._execute(Multi((Delete(path),)))

    def _children(self, path: str) -> list[str]:
        """Return the names of a znode's children, or [] if another process deleted the znode."""
        (listed,) = self._execute(GetChildren(path))
        return [] if isinstance(listed, ZooKeeperRefused) else list(listed[0])

    def _execute(self, *requests: Any) -> list[Any]:
        return self._store.zookeeper.execute_until(self._until, *requests)

    def _pause(self, conflicts: int) -> None:
        wait_ms = pause_ms(conflicts, base_ms=BASE_MS, cap_ms=CAP_MS)
        threading.Event().wait(max(0, min(wait_ms, self._left_ms())) / 1000)

    def _left_ms(self) -> int:
        return int((self._until - clock.monotonic()) * 1000)

    def _unknown(self, error: Exception | None) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"Store {self._store.alias!r}: it is unknown whether counter {self._rules.name!r} "
            "was changed. Pass an op_id to make retries safe.",
            name=self._rules.name,
            store=self._store.alias,
            reason=str(error or "the event that would show the outcome is no longer retained"),
        )
