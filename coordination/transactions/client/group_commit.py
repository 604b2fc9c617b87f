"""Group commit: store the new transactions of several threads in one database commit.

If no commit is running, a thread stores its transaction at once, alone. Threads that arrive during
a commit wait, and the first of them then commits for all. The pause between commits grows with the
time that transactions take to be decided (see `core.batching`). Under higher load, more
transactions therefore share one disk flush, one Celery message and one worker.
"""

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from coordination import runtime
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementBatch, StatementError
from coordination.exceptions import StoreUnavailable
from coordination.failpoints import hit
from coordination.runtime import clock, deadlines
from coordination.transactions.core.batching import GroupCommitPacing
from coordination.transactions.core.types import NewTransaction
from coordination.transactions.messaging import branch_requests
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

GROUP_SIZE_MAX = 64
"""The maximum number of transactions in one commit."""
LEADER_TIMEOUT_S = 1.0
"""After waiting this long for a group commit, a thread stores its transaction by itself.

The thread that commits for the group (the leader) may be stuck on a dead server.
"""


class _GroupMember[Item]:
    """A thread that waits for its item to be processed in a group commit.

    The thread wakes when the group's leader (the thread that commits for all) has processed the
    item, or when it becomes the leader itself.
    """

    __slots__ = ("done", "is_leader", "item", "wakeup")

    def __init__(self, item: Item) -> None:
        self.item = item
        self.is_leader = False
        self.done: bool | None = None
        self.wakeup = threading.Lock()
        self.wakeup.acquire()


def _wait[Item](member: _GroupMember[Item], timeout_s: float) -> bool:
    """Wait to be woken, at most until the caller's deadline. Return whether it was woken."""
    return member.wakeup.acquire(timeout=deadlines.cap_ms(int(timeout_s * 1000)) / 1000)


class GroupCommit[Item]:
    """Batches items from concurrent threads, so that one thread (the leader) processes them all.

    The leader calls `perform` with at most `max_size` items. `perform` returns whether it
    succeeded.
    """

    def __init__(
        self, perform: Callable[[Sequence[Item]], bool], *, max_size: int, timeout_s: float
    ) -> None:
        self._perform = perform
        self._max_size = max_size
        self._timeout_s = timeout_s
        self.reset_after_fork()

    def reset_after_fork(self) -> None:
        """Reset the wait queue, the mutex and the interval between commits in a forked child.

        The threads that were waiting exist only in the parent process.
        """
        self._lock = runtime.mutex()
        self._waiting: deque[_GroupMember[Item]] = deque()
        self._has_leader = False
        self._last_commit_at = 0.0
        self.pacing = GroupCommitPacing()

    def join(self, item: Item) -> bool:
        """Have `item` processed in one batch with other threads' items, and wait for the result.

        Return False if the batch failed or the wait timed out. The caller must then process the
        item by itself.
        """
        runtime.check_fork()
        member = _GroupMember(item)
        try:
            with self._lock:
                self._waiting.append(member)
                if not self._has_leader:
                    self._has_leader = member.is_leader = True
            is_late = not member.is_leader and not _wait(member, self._timeout_s)
            if is_late and (self._withdraw(member) or not _wait(member, threading.TIMEOUT_MAX)):
                return False
            return self._lead() if member.done is None else member.done
        except BaseException:  # a signal handler may raise at any point
            self._withdraw(member)
            raise

    def _withdraw(self, member: _GroupMember[Item]) -> bool:
        """Remove a thread from the queue of threads that wait for a group commit.

        If it was the leader (the thread that commits for all), the next thread takes over. Return
        False if it is too late, because the thread's item is already being processed.
        """
        with self._lock:
            is_waiting = member in self._waiting
            if is_waiting:
                self._waiting.remove(member)
                if member.is_leader:
                    self._promote_next()
        return is_waiting

    def _lead(self) -> bool:
        """Run one group commit for this thread and other waiting ones; return whether it succeeded.

        First sleep until the minimum interval between group commits has elapsed. Then call
        `perform` with a batch of the items that were given to `join`, this thread's item first.
        Finally, put the next waiting thread in charge of the next batch, and wake the threads of
        this batch.
        """
        members: list[_GroupMember[Item]] = []
        done = False
        try:
            early_s = self._last_commit_at + self.pacing.interval_ms / 1000 - clock.monotonic()
            if early_s > 0:  # even sleep(0) yields the CPU, for a long time on a busy machine
                time.sleep(early_s)
            self._last_commit_at = clock.monotonic()
            with self._lock:
                while self._waiting and len(members) < self._max_size:
                    members.append(self._waiting.popleft())
            done = self._perform([each.item for each in members])
        finally:
            if members:
                with self._lock:
                    self._promote_next()
            for each in members:
                each.done = done
                each.wakeup.release()
        return done

    def _promote_next(self) -> None:
        self._has_leader = bool(self._waiting)
        if self._has_leader:
            self._waiting[0].is_leader = True
            self._waiting[0].wakeup.release()


@dataclass(slots=True)
class _BeginRequest:
    """A request to insert a new transaction's rows, in one commit with other threads' requests."""

    new: NewTransaction
    maybe_applied: bool = False
    """Whether the group commit may have written this transaction's rows."""


def is_eligible(new: NewTransaction) -> bool:
    """Return whether a new transaction's rows can be inserted in one commit together with others.

    The transaction must have no idempotency key and no branch that runs in the caller's process.
    Sagas and other protocols with ordered steps are excluded too: they send one request at a time,
    so batching would gain little.
    """
    has_inline = any(branch.inline for branch in new.branches)
    return new.key is None and not new.protocol.is_ordered and not has_inline


def begin(new: NewTransaction) -> None:
    """Store the transaction, in a group commit if possible, and ask workers to prepare its
    branches.

    Raises the errors of `CoordinatorStore.begin`.
    """
    request = _BeginRequest(new)
    if not _group_commit.join(request):
        # After the deadline, the group commit may still be running.
        store().begin(new, maybe_applied=request.maybe_applied or deadlines.is_over())
        branch_requests.send_first(new, foreign=False)
        branch_requests.send_first(new, foreign=True)


def record_latency(latency_s: float) -> None:
    """Record how long a caller waited for its transaction's outcome to be decided.

    The moving average of these times sets the pause between group commits.
    """
    _group_commit.pacing = _group_commit.pacing.with_latency(latency_s * 1000)


def _begin_group(requests: Sequence[_BeginRequest]) -> bool:
    transactions = [request.new for request in requests]
    hit("tx.begin.before")
    exchange: StatementBatch | None = None
    try:
        exchange = store().start_begin(*transactions)
        return exchange.error is None and _confirm(exchange, transactions)
    finally:
        # This also runs if the leader is interrupted, because the other callers then retry alone.
        error = None if exchange is None else exchange.error
        if not isinstance(error, StatementError | StoreUnavailable):
            for request in requests:
                request.maybe_applied = True


def _confirm(exchange: StatementBatch, transactions: Sequence[NewTransaction]) -> bool:
    send_early = len(transactions) == 1
    if send_early:
        branch_requests.send_first(*transactions, foreign=False)
    try:
        database.wait_for(exchange).replies()
    except (StatementError, *UNREACHABLE) as error:
        # One transaction may have caused the error, so each caller retries and gets its own result.
        logger.info(
            "Group commit of %d transactions failed; beginning them one by one: %s",
            len(transactions),
            error,
        )
        return False
    hit("tx.begin.after")
    if not send_early:
        branch_requests.send_first(*transactions, foreign=False)
    branch_requests.send_first(*transactions, foreign=True)
    return True


_group_commit = GroupCommit(_begin_group, max_size=GROUP_SIZE_MAX, timeout_s=LEADER_TIMEOUT_S)
runtime.register(reset=_group_commit.reset_after_fork)
