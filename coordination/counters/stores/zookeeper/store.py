"""Counters in ZooKeeper, which suits a small number of important counters.

    /concord/counters/<name>              the counter; see `CounterNode`
    /concord/counters/<name>/b            its saved bounds, if it has any
    /concord/counters/<name>/e/<version>  the event of a version; only the latest are retained
    /concord/counters/<name>/o/<n>/<id>   the result of a call with an op id
    /concord/counters/<name>/d-<random>   exists while the counter is deleted; see `NodeDeletion`

One atomic ZooKeeper `multi` writes a change, its event and its result. It checks the version of the
counter's node, so the server rejects it if the counter has changed since it was read. A delayed
duplicate of the request therefore has no effect. If a reply is lost, the client reads the event of
the new version to find out whether its change was applied.
"""

import json
import secrets
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from random import random
from typing import Any, NamedTuple

from coordination import conf
from coordination.connections.zookeeper.errors import ReplyLost, ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name
from coordination.connections.zookeeper.requests import (
    CheckVersion,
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
from coordination.counters.core.bounds import bounds_to_save, enforced_bounds
from coordination.counters.core.change_rules import decide, decide_deletion, leaves_no_counter
from coordination.counters.core.events import bounds_note, event_note, history_entry
from coordination.counters.core.types import (
    EVENT_KINDS,
    NO_BOUNDS,
    Bounds,
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterHistoryEntry,
    CounterOperation,
    CounterReading,
    CounterRules,
)
from coordination.counters.stores.zookeeper.node import CounterNode, NodeDeletion
from coordination.counters.stores.zookeeper.tombstones import ZooKeeperCounterTombstones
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
CLEANUP_SHARE = 0.05
"""The fraction of deletions that also remove old tombstones."""
BASE_MS, CAP_MS = 2, 100
"""The initial and the maximum delay before retrying a write that conflicted with another."""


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

    def cell(self, rules: CounterRules) -> ZooKeeperCounter:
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
        return self._snapshot(reply)

    def read_for_write(self) -> CounterNodeSnapshot:
        """Read the counter's node together with its bounds, in one round trip."""
        requests = (Sync(self._path), GetData(self._path), GetData(f"{self._path}/b"))
        previous = None
        while True:
            _, node_reply, bounds_reply = self._execute(*requests)
            snapshot = self._snapshot(node_reply)
            if isinstance(bounds_reply, ZooKeeperRefused):
                return snapshot
            data, stat = bounds_reply
            # Bounds that are newer than the node were saved between the two reads, unless the node
            # stays the same: a tool that copies znodes writes the parent first.
            is_current = snapshot.version is not None and stat.mzxid <= node_reply[1].mzxid
            if is_current or snapshot == previous:
                state = replace(snapshot.state, bounds=Bounds(*json.loads(data)))
                return snapshot._replace(state=state)
            previous = snapshot

    def _snapshot(self, reply: Any) -> CounterNodeSnapshot:
        if isinstance(reply, ZooKeeperRefused):
            return CounterNodeSnapshot(CounterNode(value=self._rules.initial), None, 0)
        data, stat = reply
        state = CounterNode.parse(data, initial=self._rules.initial)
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
        snapshot = self.read_for_write()
        state = snapshot.state
        is_deletion = change.operation is CounterOperation.DELETE
        checked = NO_BOUNDS if is_deletion else enforced_bounds(self._rules, state.bounds)
        if (applied := self._applied(change, snapshot)) is not None:
            return applied
        if change.op_id and (stored := self._stored_result(change, snapshot)) is not None:
            return stored._replace(bounds=checked)
        result, new = self._decide(change, snapshot, checked)
        if result.status is ChangeStatus.HELD or (new == state and not change.op_id):
            return result
        new_bucket = change.op_id and self._bucket_is_expired(snapshot)
        if new_bucket:
            new = replace(new, bucket=state.bucket + 1, since_ms=snapshot.written_ms)
        # A rejection proves only that this attempt failed. An earlier attempt may have been applied
        # and caused it.
        first_attempt = result.version not in self._in_doubt
        if result.status is ChangeStatus.DONE:
            self._in_doubt[result.version] = result
        try:
            (reply,) = self._execute(Multi(self._steps(change, snapshot, new, result, checked)))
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
        if is_deletion and random() < CLEANUP_SHARE:  # noqa: S311
            self._remove_old_tombstones()
        return result

    def _decide(
        self, change: CounterChange, snapshot: CounterNodeSnapshot, checked: Bounds
    ) -> tuple[ChangeResult, CounterNode]:
        """Return the change's result, and the counter's znode after it."""
        state = snapshot.state
        current = CounterReading(state.value, state.version)
        if change.operation is not CounterOperation.DELETE:
            result = decide(checked, current, change, state.hold_totals)
            is_applied = result.status is ChangeStatus.DONE
            bounds = bounds_to_save(self._rules, state.bounds, is_applied=is_applied)
            return result, replace(state, value=result.value, version=result.version, bounds=bounds)
        has_holds = any(amount is not None for amount in state.held.values())
        result = decide_deletion(
            current, change, is_deleted=bool(state.marker), has_holds=has_holds
        )
        if leaves_no_counter(result, is_deleted=bool(state.marker)):
            state = replace(state, bounds=NO_BOUNDS)
        # An unwritten counter has a znode for the results of its op ids, which must not stay.
        has_only_results = not state.version and (change.op_id or snapshot.version is not None)
        if result.status is not ChangeStatus.DONE and not has_only_results:
            return result, state
        deletion = NodeDeletion(f"d-{secrets.token_hex(8)}", result.version, result.value)
        return result, replace(state, version=result.version, deletion=deletion)

    def _marker_steps(self, old: str, new: str) -> list[Step]:
        if old and old == new:
            return [CheckVersion(f"{self._path}/{old}", 0)]
        steps: list[Step] = [Delete(f"{self._path}/{old}")] if old else []
        if new:
            steps.append(Create(path=f"{self._path}/{new}"))
        return steps

    def _bounds_steps(self, old: Bounds, new: Bounds) -> list[Step]:
        if new == old:
            return []
        path = f"{self._path}/b"
        steps: list[Step] = [] if old == NO_BOUNDS else [Delete(path)]
        if new != NO_BOUNDS:
            steps.append(Create(path=path, data=json.dumps(new).encode()))
        return steps

    def _steps(
        self,
        change: CounterChange,
        snapshot: CounterNodeSnapshot,
        new: CounterNode,
        result: ChangeResult,
        checked: Bounds,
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
        steps += self._marker_steps(snapshot.state.marker, new.marker)
        steps += self._bounds_steps(snapshot.state.bounds, new.bounds)
        if result.status is ChangeStatus.DONE:
            event = event_note(self._rules, change) | {
                "kind": EVENT_KINDS[change.operation],
                "id": change.id,
                "node": self._store.node,
                "before": snapshot.state.stored_value,
                "after": result.value,
            }
            event |= bounds_note(checked=checked, saved=new.bounds)
            data = json.dumps(event).encode()
            steps.append(Create(path=f"{path}/e/{result.version}", data=data))
            if result.version > EVENTS_KEPT:
                steps.append(Delete(f"{path}/e/{result.version - EVENTS_KEPT}"))
        if change.op_id:
            stored = (result.status, result.value, result.version, result.signature)
            result_json = json.dumps(stored).encode()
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

    def _remove_old_tombstones(self) -> None:
        store = self._store
        tombstones = ZooKeeperCounterTombstones(store.zookeeper, store.top, until=self._until)
        with suppress(CoordinationError):
            tombstones.remove_unobserved()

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
