"""Sends the ZooKeeper requests of one lock operation under a shared deadline."""

from collections.abc import Sequence
from typing import Any

from coordination.connections.zookeeper.errors import ReplyLost, ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    Multi,
    Request,
    SetData,
    Stat,
    Step,
    create_missing,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.stores.zookeeper.leader_clock import LeaderClock
from coordination.locks.stores.zookeeper.paths import LockPaths
from coordination.runtime.clock import monotonic


class ZooKeeperOperation:
    """Sends the ZooKeeper requests of one lock operation under a shared deadline.

    A failure normally raises StoreUnavailable, which means that nothing changed. Once any write of
    the operation has been applied, a failure raises OutcomeUnknown instead.
    """

    def __init__(
        self,
        store: ZooKeeperStore,
        tree: LockPaths,
        clock: LeaderClock,
        *,
        deadline_ms: int | None = None,
        opens: bool = True,
    ) -> None:
        self._store = store
        self._tree = tree
        self.clock = clock
        self._until = store.deadline(deadline_ms)
        self._opens = opens
        self._applied = False

    def send(self, *requests: Request) -> list[Any]:
        """Send requests in one round trip. A rejected request has its error in place of a reply.

        Raises StoreUnavailable or OutcomeUnknown.
        """
        while True:
            sent_at = monotonic()
            try:
                replies = self._store.execute_until(self._until, *requests, may_connect=self._opens)
            except ReplyLost:
                # These requests were reads, so retry them. The connection may be back with the same
                # session.
                continue
            except StoreUnavailable as error:
                if not self._applied:
                    raise
                raise OutcomeUnknown(str(error), store=error.store, reason=error.reason) from error
            break
        for request, reply in zip(requests, replies, strict=True):
            if isinstance(request, Multi) and not isinstance(reply, ZooKeeperRefused):
                self._applied = True
                self._update_clock(reply, sent_at)
        return replies

    def send_one(self, request: Request) -> Any:
        """Send one request and return its reply. Unlike `send()`, raise the error if it is
        rejected.
        """
        (reply,) = self.send(request)
        if isinstance(reply, ZooKeeperRefused):
            raise reply
        return reply

    def commit(self, *steps: Step) -> Sequence[Any]:
        """Run the steps as one ZooKeeper transaction (multi), and return their results.

        Raises ZooKeeperRefused if a step is rejected, and StoreUnavailable or OutcomeUnknown if the
        request fails.
        """
        results: Sequence[Any] = self.send_one(Multi(steps))
        return results

    def now(self) -> LeaderClock:
        """Return the estimate of the ZooKeeper leader's time, which decides when leases expire.

        If there is no recent estimate, first make an empty write, which the leader timestamps.
        """
        if not self.clock.known:
            applied = self._applied
            try:
                self.commit(SetData(self._tree.clock, b""))
            except ZooKeeperRefused as conflict:
                if conflict.error_code != "NoNode":
                    raise
                # This is the first use of this ZooKeeper.
                create_missing(self._tree.persistent, self.send)
                self.commit(SetData(self._tree.clock, b""))
            self._applied = applied  # reading the clock does not count as applying the operation
        return self.clock

    def _update_clock(self, results: Sequence[Any], sent_at: float) -> None:
        # All steps of a commit have the same timestamp.
        for result in results:
            if isinstance(result, Stat):
                self.clock.record(result.mtime_ms, sent_at=sent_at)
                return
