"""The protocols that a queue store implements.

Every operation is one atomic step, and can be retried safely with the same `op`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

from coordination.exceptions import NotSupportedByStore
from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.queues.core.message_counts import QueueCounts, QueueDepth
from coordination.queues.core.types import (
    BulkStepResult,
    Capability,
    Declaration,
    MessageKey,
    MessageState,
    OutgoingMessage,
    PeekedMessage,
    PublishResult,
    QueueStats,
    ReserveResult,
    ScannedMessage,
    Settlement,
)
from coordination.queues.stores.move_permits import PermitStore
from coordination.queues.stores.option_resolution import Change
from coordination.runtime.wakeup import Wakeup

if TYPE_CHECKING:
    from coordination.connections.redis.durability import StoreDurability


class StaleSnapshot(NotSupportedByStore):
    """Raised when the caller's REPEATABLE READ or SERIALIZABLE transaction cannot see the queue's
    current state. The transaction remains usable.
    """


class QueueStore(PermitStore, Protocol):
    """The queue operations that every store backend implements, for one store alias.

    A method that fails raises StoreUnavailable (nothing was changed) or OutcomeUnknown within the
    deadline. `op` is the call's idempotency key, and contains no space, dot or newline. After
    OutcomeUnknown, the caller retries with the same `op` and gets the result of the first call.
    Results are saved for `result_ttl_ms`, or for RESULT_TTL_MS where a method has no such
    parameter.

    The public API rejects a feature that is missing from `capabilities` before it calls the store.
    A store that has lost a queue's options, for example in a flush, recreates them from the
    `Declaration` passed to the method. Every change records an event with the affected message ids
    in the same atomic step.
    """

    alias: str
    deadline_ms: int
    """The default timeout of a call, in milliseconds, used if the call passes no `deadline_ms`."""
    capabilities: frozenset[Capability]
    database: str | None
    """The Django database alias whose open transaction `publish` joins, or None if it joins
    none.
    """
    durability: StoreDurability | None
    """The check that a new message must pass, or None if the store never forgets one.

    `publish` does not apply it, because the relay of the outbox must deliver committed messages.
    """

    def declare(self, name: str, given: Mapping[str, Any], *, replace: bool = False) -> Declaration:
        """Return the queue's options, creating the queue on first use.

        With `replace`, overwrite the saved options with those in `given`. Otherwise raise
        InvalidArgument if `given` conflicts with them.
        """

    def save_declaration(
        self, queue: Declaration, *, replace: bool = False, deadline_ms: int | None = None
    ) -> Declaration:
        """Save `queue` if the store lacks it or `replace` is true, and return its options."""

    def update_declaration(self, queue: Declaration, change: Change) -> Declaration:
        """Save `queue` if the store lacks it, apply `change`, and return the resulting options."""

    def publish(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        op: str,
        result_ttl_ms: int,
        digest: str = "",
        deadline_ms: int | None = None,
    ) -> list[PublishResult]:
        """Publish a batch atomically, and return once the store has confirmed it.

        Inside `atomic()` on `database`, the call joins that transaction. Raises InvalidArgument if
        `op` was used before with a different `digest`, and QueueFull, QueuePaused or Unroutable if
        the queue rejected the batch.
        """

    def reserve(
        self,
        queue: Declaration,
        *,
        op: str,
        count: int,
        waiter_ttl_ms: int = 0,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
    ) -> ReserveResult:
        """Lease up to `count` messages for the visibility timeout, by priority and then by age.

        This call counts the delivery attempt, before any handler starts. A message whose previous
        lease expired is returned alone, because it may have crashed its consumer. A retry with the
        same `op` returns the same messages, except those acked, nacked or released since.

        If no message is available and `waiter_ttl_ms` is not 0, the caller is registered for that
        long, and is notified through `wakeup` when a message is published.
        """

    def recover_reserve(
        self, queue: Declaration, *, op: str, deadline_ms: int | None = None
    ) -> bool:
        """Recover the messages of the `reserve` call `op`, whose saved result may have expired.

        Return True if a retry of that call now returns them, and False if there are none or they
        were released instead. This expires no lease, and fails while the store cannot write.
        """

    def cancel_wait(self, queue: Declaration, *, op: str) -> None:
        """Stop notifying a consumer of new messages. `op` is the id of its `reserve` call.

        If that consumer was already notified, notify the next waiting consumer instead.
        """

    def settle(
        self,
        queue: Declaration,
        batch: Sequence[Settlement],
        *,
        op: str,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        """Ack, retry, dead-letter or release each message independently. Return one bool per
        message: False if its receipt is stale.

        A receipt is stale if it is unknown, was already used, or the message was reserved again. A
        stale receipt changes nothing but is recorded in an event. A receipt whose lease has expired
        stays valid until the store makes the message available again.
        """

    def extend(
        self,
        queue: Declaration,
        receipts: Sequence[str],
        *,
        lease_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        """Extend the leases of reserved messages to `lease_ms` from now.

        Return one bool per receipt: False if that receipt is no longer valid.
        """

    def wakeup(self, queue: Declaration, op: str) -> AbstractContextManager[Wakeup]:
        """Return a context manager for the `Wakeup` on which a consumer waits for messages.

        The `Wakeup` is signalled when a message may be available. `op` is the id of the consumer's
        `reserve` call.
        """

    def peek(self, queue: Declaration, *, state: MessageState, limit: int) -> list[PeekedMessage]:
        """Return the first messages in `state`, decrypted and in delivery order."""

    def last_seq(self, queue: Declaration) -> int:
        """Return a sequence number that separates the queue's current messages from later ones.

        Every message now in the queue has this number or a lower one. Later messages get higher
        ones.
        """

    def scan(self, queue: Declaration, *, after_seq: int = 0) -> Iterator[ScannedMessage]:
        """Yield the messages in any state, in no particular order, without reserving them.

        A message that stays in the queue during the whole scan is yielded at least once, if its
        sequence number is above `after_seq`. RabbitMQ yields only the head of a long queue, and
        withholds those messages from consumers meanwhile, so it scans only dead letters.
        """

    def newest(self, queue: Declaration, *, limit: int) -> list[ScannedMessage]:
        """Return the last `limit` messages to arrive that are not in flight, newest first.

        The cost depends only on `limit`. So if more messages than that are delayed, or on Redis
        wait for their groups, older ones of those may take the place of newer ones.
        """

    def locate(self, queue: Declaration, ids: Collection[str]) -> Iterator[ScannedMessage]:
        """Yield the messages with these ids as `scan` would, without reading the backlog."""

    def read(self, queue: Declaration, keys: Sequence[MessageKey]) -> Iterator[PeekedMessage]:
        """Yield those of the scanned messages that are still in the queue, whole and decrypted."""

    def find(self, queue: Declaration, message: str) -> PeekedMessage | None:
        """Return the message with this id, decrypted, or None if it is not found."""

    def transfer(
        self,
        source: Declaration,
        keys: Sequence[MessageKey],
        *,
        to: Declaration | None,
        op: str,
        limit: int,
        cursor: str | None,
        dead_letters_of: str | None,
        metadata: Mapping[str, str],
    ) -> BulkStepResult:
        """Run one step of moving exactly the messages `keys` to `to`, or of deleting them.

        A message that has left the queue or is in flight is skipped. Every step gets the same
        `keys`, in ascending order. `move` describes the other arguments.
        """

    def first_cursor(self, last_seq: int) -> str:
        """Return the cursor for the first step of a bulk move or purge.

        The cursor limits the operation to messages with a sequence number up to `last_seq`.
        """

    def move(
        self,
        source: Declaration,
        to: Declaration,
        *,
        op: str,
        limit: int,
        cursor: str | None,
        dead_letters_of: str | None = None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> BulkStepResult:
        """Run one step of a move or redrive, examining up to `limit` ready or delayed messages.

        Args:
            source: the queue that holds the messages.
            to: the target queue. Messages keep their ids, and their attempts are reset.
            op: the op id of this step.
            limit: at most BATCH_MAX.
            cursor: the previous step's cursor. None starts with the messages present now.
            dead_letters_of: for a redrive, move only the dead letters of this queue.
            metadata: the actor and the reason, for the event.
            deadline_ms: the deadline of this step.
        """

    def purge(
        self,
        queue: Declaration,
        *,
        op: str,
        limit: int,
        cursor: str | None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> BulkStepResult:
        """Delete up to `limit` ready or delayed messages, as one step of a purge.

        `cursor` comes from the previous step; None starts with the messages present now. `metadata`
        holds the actor and the reason, for the event.
        """

    def pick(
        self,
        queue: Declaration,
        message: str,
        *,
        to: Declaration | None,
        op: str,
        dead_letters_of: str | None = None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> bool:
        """Move the message with the id `message` to the queue `to`, or delete it if `to` is None.

        With `dead_letters_of`, the message must have failed in the queue of that name. `metadata`
        holds the actor and the reason, for the event. Return False if the message is missing or in
        flight. Raises QueueFull.
        """

    def make_due(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        """End the delays of up to BATCH_MAX messages, which keep their attempts.

        Return those that are now due. That omits a message that is in flight or missing, and may
        omit one that was never delayed.
        """

    def pause(
        self, queue: Declaration, *, publishing: bool, consuming: bool, metadata: Mapping[str, str]
    ) -> None:
        """Set whether publishing and consuming are paused."""

    def stats(self, queue: Declaration) -> QueueStats:
        """Return the queue's current statistics."""

    def names(self) -> list[str]:
        """Return the sorted names of the store's queues."""

    def permit_targets(self) -> list[str]:
        """Return the names of the queues that may have permits to receive encrypted messages."""


@runtime_checkable
class PrefetchingStore(Protocol):
    """A store whose server sends messages to this process before `reserve` asks for them."""

    def requeue_prefetched(self, queue: Declaration) -> None:
        """Requeue this process's prefetched messages, and receive no more until the next `reserve`.

        If the server is unreachable, do nothing: it requeues them itself when the connection ends.
        """


@runtime_checkable
class UnlistedStore(Protocol):
    """A store that cannot list a queue's messages without withholding them from consumers."""

    def departed(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        """Return those of the messages that were recently acked, purged or dead-lettered."""

    def seems_empty(self, queue: Declaration) -> bool:
        """Return whether no message is ready, delayed or leased. One may still be in transit."""

    def publish_early(self, queue: Declaration, copies: Sequence[OutgoingMessage]) -> set[str]:
        """Like `make_due`, by publishing copies of the delayed messages, which cannot be reached.

        A copy shares its message's attempts, and the later of the two is dropped as a duplicate.
        """


class QueueHolds(Protocol):
    """Reserves queue capacity for the messages that a prepared transaction will publish on commit.

    Such a reservation is called a hold. It counts towards the queue's `max_length`. Consumers
    cannot see it, and a purge, pause or redeclaration does not affect it. Every method is
    idempotent when repeated with the same messages, and can raise StoreUnavailable or
    OutcomeUnknown.
    """

    def hold(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        branch: str,
        remaining_ms: Callable[[], int],
    ) -> HoldState:
        """Reserve queue capacity for the messages that a transaction branch will publish on commit.

        Nothing is reserved if `remaining_ms()`, the time until the transaction's deadline, has
        reached 0, or if the branch has already cancelled this reservation. Raises QueueFull or
        QueuePaused.
        """

    def apply(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        """Publish the messages that `hold` reserved capacity for, and return APPLIED.

        A repeated call does not publish them again. Delays and expiry times start now. A paused
        queue accepts the messages. Publish nothing and return CANCELLED if the reservation was
        cancelled, or GONE if it does not exist.
        """

    def cancel(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        """Release the reserved capacity and return CANCELLED. A `hold` call for this branch that
        arrives later is rejected.

        Return APPLIED if the messages were already published.
        """

    def forget(self, queue: Declaration, *, branch: str) -> None:
        """Delete the record that keeps a transaction branch's messages from being published twice.

        This is called once the branch has saved its outcome in the database, because from then on
        the saved outcome prevents a second publish.
        """

    def kept(self) -> list[ActiveHold]:
        """Return every open capacity reservation. This scans the store, so it is meant for
        operators.
        """


IDS_MAX: Final = 10_000


class MessageCounter(Protocol):
    """Counts the messages in one store's queues. Methods raise StoreUnavailable or
    OutcomeUnknown.
    """

    alias: str

    def names(self) -> list[str]:
        """Return the names of the store's queues."""

    def count(self, queue: str) -> QueueCounts:
        """Atomically read a queue's message counts and its totals (published, acked and so on)."""

    def count_short(self, queues: Sequence[str], /) -> dict[str, QueueCounts]:
        """Count many queues with one call. Omit the long ones, or all if the store cannot."""

    def estimate(self, queue: str) -> QueueCounts:
        """Like `count`, but from the store's running counts, at a cost that does not grow."""

    def ids(self, queue: str) -> set[str] | None:
        """Return the ids of all messages in a queue, or None if there are more than `IDS_MAX`."""

    def repair(self) -> list[str]:
        """Repair the queues whose derived state misses some messages, and return their names.

        This covers the wrong running counts that `count` has seen. It also searches the store, at a
        cost that does not depend on the lengths of its queues.
        """


@runtime_checkable
class BatchStatsReader(Protocol):
    """A store that reads the statistics of many queues at once."""

    def stats_many(self, names: Sequence[str]) -> list[QueueStats]:
        """Return the statistics of those queues in `names` that exist."""


@runtime_checkable
class DepthReader(Protocol):
    """Takes the place of `MessageCounter` for a store that cannot count a queue atomically."""

    alias: str

    def names(self) -> list[str]:
        """Return the names of the store's queues."""

    def depth(self, queue: str) -> QueueDepth | None:
        """Read a queue's depth, or return None if the broker's replies contradict each other."""
