"""Amounts that distributed transactions have reserved on ZooKeeper counters (holds).

Holds are stored in the counter's znode, and every write checks the znode's version. A cancel always
changes that version, so a delayed duplicate of the request to reserve is rejected.

Whether a hold was applied or cancelled is saved in a separate node, like the result of a call with
an op id (idempotency key). An applied hold also stays listed in the counter's znode until the
caller has recorded the outcome and calls `forget`.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from urllib.parse import unquote

from coordination.connections.zookeeper.errors import ReplyLost, ZooKeeperRefused
from coordination.connections.zookeeper.paths import quote_node_name
from coordination.connections.zookeeper.requests import GetChildren, Multi
from coordination.counters.core.bounds import bounds_to_save, enforced_bounds
from coordination.counters.core.capacity_holds import bound_exceeded_error
from coordination.counters.core.types import (
    NO_BOUNDS,
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterOperation,
    CounterRules,
)
from coordination.counters.stores.zookeeper.node import CounterNode
from coordination.counters.stores.zookeeper.store import (
    CounterCall,
    CounterNodeSnapshot,
    ZooKeeperCounterStore,
)
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.kernel.capacity_holds import ActiveHold, HoldState

HOLDS_MAX = 1_000
"""The maximum number of amounts that open transactions may have reserved on one counter.

The reservations are stored in the counter's znode, so each one makes every read larger.
"""

_NOT_ADDED = ChangeStatus.MISMATCH
"""The stored status of a hold that has not changed the value, such as a cancelled one."""

HoldDecision = HoldState | tuple[CounterNode, ChangeStatus | None, HoldState]
"""What the `decide` callback of `_HoldCall.settle` returns for one reserved amount (a hold).

It is the hold's state if nothing needs writing. Otherwise it is a tuple of the counter znode's new
data, the status to store for retries (None stores nothing), and the hold's state after the write.
"""


class ZooKeeperCounterHolds:
    """Implements `CounterHolds` for ZooKeeper."""

    def __init__(self, counters: ZooKeeperCounterStore) -> None:
        self._counters = counters

    def hold(
        self, rules: CounterRules, amount: int, *, branch: str, remaining_ms: Callable[[], int]
    ) -> HoldState:
        def decide(snapshot: CounterNodeSnapshot, outcome: HoldState | None) -> HoldDecision:
            state = snapshot.state
            if outcome is not None:
                return outcome
            if branch in state.held:
                return HoldState.HELD
            if remaining_ms() <= 0:
                return HoldState.LATE
            bounds = enforced_bounds(rules, state.bounds)
            if not state.hold_totals.allows_adding(bounds, state.value, amount):
                raise bound_exceeded_error(
                    rules.name, amount, value=state.value, bounds=bounds, store=self._counters.alias
                )
            if len(state.held) >= HOLDS_MAX:
                raise StoreUnavailable(
                    f"Counter {rules.name!r} already has the maximum of {HOLDS_MAX} holds "
                    "(amounts reserved by open transactions). Retry when some of those "
                    "transactions have finished.",
                    name=rules.name,
                    store=self._counters.alias,
                )
            saved = bounds_to_save(rules, state.bounds, is_applied=False)
            new = replace(state, held={**state.held, branch: amount}, bounds=saved)
            return new, None, HoldState.HELD

        return self._hold_call(rules, branch, amount).settle(decide)

    def apply(self, rules: CounterRules, amount: int, *, branch: str) -> HoldState:
        def decide(snapshot: CounterNodeSnapshot, outcome: HoldState | None) -> HoldDecision:
            state = snapshot.state
            held = state.held.get(branch)
            if outcome is not None or held is None:
                return outcome or HoldState.GONE
            new = replace(
                state,
                value=state.value + held,
                version=state.version + 1,
                held={**state.held, branch: None},
                bounds=bounds_to_save(rules, state.bounds, is_applied=True),
            )
            return new, ChangeStatus.DONE, HoldState.APPLIED

        return self._hold_call(rules, branch, amount).settle(decide)

    def cancel(self, rules: CounterRules, *, branch: str) -> HoldState:
        def decide(snapshot: CounterNodeSnapshot, outcome: HoldState | None) -> HoldDecision:
            if outcome is not None:
                return outcome
            new = replace(snapshot.state, held=_without(snapshot.state.held, branch))
            return new, _NOT_ADDED, HoldState.CANCELLED

        return self._hold_call(rules, branch, 0).settle(decide)

    def forget(self, rules: CounterRules, *, branch: str) -> None:
        """Remove the branch's reservation from the counter's znode, after its amount was added.

        The result stays saved in a separate node, so a retry still sees that the amount was added.
        """

        def decide(snapshot: CounterNodeSnapshot, outcome: HoldState | None) -> HoldDecision:
            if branch not in snapshot.state.held:
                return HoldState.APPLIED
            new = replace(snapshot.state, held=_without(snapshot.state.held, branch))
            return new, None, HoldState.APPLIED

        self._hold_call(rules, branch, 0).settle(decide)

    def kept(self) -> list[ActiveHold]:
        """Read the counters' znodes one after the other."""
        (listed,) = self._counters.zookeeper.execute(
            GetChildren(self._counters.top), deadline_ms=self._counters.deadline_ms
        )
        if isinstance(listed, ZooKeeperRefused):
            return []
        children = listed[0]
        holds: list[ActiveHold] = []
        for node in children:
            name = unquote(node)
            path = f"{self._counters.top}/{node}"
            state = CounterCall(self._counters, CounterRules(name), path).read_node().state
            open_ = {each: amount for each, amount in state.held.items() if amount is not None}
            holds += [ActiveHold(name, branch, amount) for branch, amount in open_.items()]
        return holds

    def _hold_call(self, rules: CounterRules, branch: str, amount: int) -> _HoldCall:
        path = f"{self._counters.top}/{quote_node_name(rules.name)}"
        return _HoldCall(self._counters, rules, path, branch=branch, amount=amount)


class _HoldCall(CounterCall):
    """One operation on an amount reserved on a counter (a hold), retried until its deadline.

    Each retry reads the counter's znode to find out whether an earlier attempt was applied.
    """

    def __init__(
        self,
        store: ZooKeeperCounterStore,
        rules: CounterRules,
        path: str,
        *,
        branch: str,
        amount: int,
    ) -> None:
        super().__init__(store, rules, path)
        self._call = CounterChange(CounterOperation.ADD, branch, amount, op_id=True)
        self._sent = False

    def settle(
        self, decide: Callable[[CounterNodeSnapshot, HoldState | None], HoldDecision]
    ) -> HoldState:
        """Change the reservation as the `decide` callback chooses, and return its new state.

        Reads the counter's znode, passes it to `decide`, and writes the change that `decide`
        returns. A conflict or a lost reply is retried until the deadline. Exceptions from `decide`
        propagate.
        """
        conflicts = 0
        while True:
            try:
                hold_state = self._settle_once(decide)
            except OutcomeUnknown:
                hold_state, self._sent = None, True
            except ReplyLost:
                hold_state = None
            except StoreUnavailable as error:
                if self._sent:
                    raise self._unknown(error) from error
                raise
            if hold_state is not None:
                return hold_state
            conflicts += 1
            self._pause(conflicts)

    def _settle_once(
        self, decide: Callable[[CounterNodeSnapshot, HoldState | None], HoldDecision]
    ) -> HoldState | None:
        snapshot = self.read_for_write()
        decision = decide(snapshot, self._outcome(snapshot))
        if isinstance(decision, HoldState):
            return decision
        new, status, hold_state = decision
        return hold_state if self._write(snapshot, new, status) else None

    def _outcome(self, snapshot: CounterNodeSnapshot) -> HoldState | None:
        branch = self._call.id
        if branch in snapshot.state.held:
            return HoldState.APPLIED if snapshot.state.held[branch] is None else None
        stored = None if snapshot.version is None else self._stored_result(self._call, snapshot)
        if stored is None:
            return None
        return HoldState.APPLIED if stored.status is ChangeStatus.DONE else HoldState.CANCELLED

    def _write(
        self, snapshot: CounterNodeSnapshot, new: CounterNode, status: ChangeStatus | None
    ) -> bool:
        call = self._call._replace(op_id=status is not None)
        new_bucket = call.op_id and self._bucket_is_expired(snapshot)
        if new_bucket:
            new = replace(new, bucket=snapshot.state.bucket + 1, since_ms=snapshot.written_ms)
        result = ChangeResult(status or _NOT_ADDED, new.value, new.version, call.signature)
        (reply,) = self._execute(Multi(self._steps(call, snapshot, new, result, NO_BOUNDS)))
        if isinstance(reply, ZooKeeperRefused):
            self._create_missing_parents(reply)
            return False
        if new_bucket:
            self._delete_old_buckets(new.bucket - 1)
        return True


def _without(held: Mapping[str, int | None], branch: str) -> dict[str, int | None]:
    return {each: amount for each, amount in held.items() if each != branch}
