"""The RabbitMQ queue store. It publishes with confirms, and tracks leases in this process.

RabbitMQ alone cannot count started attempts, confirm an ack, or delay a single message. Concord
therefore keeps a `DeliveryState` per message id in the project's DEFAULT store. Every ack, nack,
reject or release is written there first, and only then is RabbitMQ told to drop or requeue the
message. An ack thus takes effect even if the connection is lost: RabbitMQ redelivers the message,
and the consumer drops it.

To delay a retry or to dead-letter a message, the store publishes a copy and acks the original once
the copy is confirmed. A crash in between can duplicate the message, but cannot lose it.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime
from secrets import token_hex
from types import MappingProxyType

from coordination import runtime
from coordination.connections import per_test_namespace
from coordination.connections.rabbitmq.store import RabbitMQConnection, RabbitMQStore, Steps
from coordination.exceptions import (
    CoordinationError,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.queues.core import declarations, op_id_digests
from coordination.queues.core.retry_rules import expiry_limit
from coordination.queues.core.types import (
    BulkStepResult,
    Capability,
    Declaration,
    MessageKey,
    OutgoingMessage,
    PeekedMessage,
    PublishResult,
    QueueStats,
    ReservedMessage,
    ReserveResult,
    ScannedMessage,
    SettleAction,
    Settlement,
)
from coordination.queues.stores.expired_leases import log_dead_letters
from coordination.queues.stores.message_encryption import MessageDecryptor
from coordination.queues.stores.option_resolution import DeclaringStore, resolve
from coordination.queues.stores.rabbitmq import messages, topology
from coordination.queues.stores.rabbitmq.bulk_operations import RabbitMQBulkOperations
from coordination.queues.stores.rabbitmq.delivered_messages import Inbox
from coordination.queues.stores.rabbitmq.delivery_state import (
    ANY_ATTEMPT,
    AttemptOutcome,
    AttemptStart,
    DeliveredCopy,
    DeliveryState,
    Disposition,
    delayed_copy_id,
    early_copy_id,
    outcome_of,
    parse_receipt,
)
from coordination.queues.stores.rabbitmq.messages import UnackedMessage
from coordination.queues.stores.rabbitmq.publisher import ConfirmingPublisher
from coordination.queues.stores.rabbitmq.redelivery import Redelivery
from coordination.queues.stores.rabbitmq.unsupported import UnsupportedOperations
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup, WakeupRegistry

POLL_AFTER_MS = 1_000
UNCONFIRMED_CALLS_MAX = 100
LEASE_RECHECK_S = 5.0
"""The seconds between checks of whether another consumer's lease on a message has ended.

If RabbitMQ redelivers a message that is still leased, it is not processed until then.
"""


class RabbitMQQueues(UnsupportedOperations, DeclaringStore):
    """The queues of one RabbitMQ store. `QueueStore` documents the operations."""

    capabilities = frozenset({Capability.EXTEND})
    database: str | None = None

    def __init__(self, store: RabbitMQStore, state: DeliveryState) -> None:
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self._store = store
        self._state = state
        self._publisher = ConfirmingPublisher(store)
        self._redelivery = Redelivery(self._publisher, state)
        self._bulk = RabbitMQBulkOperations(store, self._publisher, state)
        self._reset()
        _instances.add(self)
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._mutex = runtime.mutex()
        self._wakeups = WakeupRegistry()
        self._inboxes: dict[str, Inbox] = {}
        self._unconfirmed: dict[str, set[DeliveredCopy]] = {}
        """By op id, the messages for which a call without a reply may have counted an attempt."""

    def save_declaration(
        self, queue: Declaration, *, replace: bool = False, deadline_ms: int | None = None
    ) -> Declaration:
        saved = self._state.declare(queue, replace=replace, deadline_ms=deadline_ms)
        return resolve(self.alias, queue.name, saved)

    def _replace_declaration(self, current: Declaration, new: Declaration) -> Declaration:
        name = new.name
        changed = self.save_declaration(new, replace=True)
        # The broker's binding comes from the previous consumer's options, not from this code's.
        current = declarations.resolve(name, current.saved, defaults={})
        if current.dead_letter is not None and changed.dead_letter != current.dead_letter:
            try:
                self._publisher.unbind_dead(current)
            except StoreUnavailable as error:
                raise OutcomeUnknown(
                    f"The options of queue {name!r} were saved, but RabbitMQ may still send dead "
                    f"letters to {current.dead_letter!r}. {error}",
                    name=name,
                    store=self.alias,
                    reason=error.reason,
                ) from error
        return changed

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
        """Publish a batch. If RabbitMQ confirms only part, raise an error that says how much."""
        due = clock.monotonic() + (deadline_ms or self.deadline_ms) / 1000
        if digest:
            saved = self._state.first_digest(
                queue.name, op, digest, result_ttl_ms, deadline_ms=deadline_ms
            )
            if saved != digest:
                raise op_id_digests.op_id_reused(queue=queue.name, store=self.alias)
        envelopes = [messages.envelope(each, queue) for each in batch]
        self._publisher.publish(queue, envelopes, op=op, deadline_ms=_left_ms(due))
        return [PublishResult(each.id) for each in batch]

    def ensure_exists(self, queue: Declaration) -> None:
        """Declare the queue on the broker, recreating it if it was deleted."""
        self._publisher.ensure_exists(queue)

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
        inbox = self._inbox(queue)
        timeout_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        due = clock.monotonic() + timeout_ms / 1000
        while clock.monotonic() < due:
            lease_ends = clock.monotonic() + queue.visibility_ms / 1000
            unacked = inbox.take(
                op, count, waiter_ttl_s=waiter_ttl_ms / 1000, deadline_ms=_left_ms(due)
            )
            if not unacked:
                break
            if stale := [each for each in unacked if messages.needs_republish(each.message)]:
                unacked = [each for each in unacked if each not in stale]
                try:
                    unacked += self._redelivery.republish(
                        queue, inbox, stale, deadline_ms=_left_ms(due)
                    )
                except BaseException:
                    inbox.put_back(unacked)
                    raise
            starts = self._start_attempts(queue, inbox, unacked, op=op, deadline_ms=_left_ms(due))
            reserved = self._handle_starts(
                queue, inbox, unacked, starts, op=op, lease_ends=lease_ends, due=due
            )
            if reserved:
                return ReserveResult(reserved, 0)
        return ReserveResult([], POLL_AFTER_MS)

    def recover_reserve(
        self, queue: Declaration, *, op: str, deadline_ms: int | None = None
    ) -> bool:
        """Release the messages, which the broker may have passed to another process by now."""
        ids = [delivered.id for delivered in self._unconfirmed.get(op, ())]
        releases = [AttemptOutcome(id_, ANY_ATTEMPT, op, SettleAction.RELEASE) for id_ in ids]
        self._state.settle(queue.name, releases, op=token_hex(8), deadline_ms=deadline_ms)
        return False

    def cancel_wait(self, queue: Declaration, *, op: str) -> None:
        self._inbox(queue).cancel_wait(op)

    def settle(
        self,
        queue: Declaration,
        batch: Sequence[Settlement],
        *,
        op: str,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        due = clock.monotonic() + (deadline_ms or self.deadline_ms) / 1000
        outcomes = [outcome_of(each) for each in batch]
        unique = list({each.id: each for each in outcomes}.values())
        accepted = dict(
            zip(
                [each.id for each in unique],
                self._state.settle(queue.name, unique, op=op, deadline_ms=deadline_ms),
                strict=True,
            )
        )
        inbox, results, seen = self._inbox(queue), [], set[str]()
        acked, released, to_requeue = [], [], []
        for settlement, outcome in zip(batch, outcomes, strict=True):
            results.append(accepted[outcome.id] and outcome.id not in seen)
            seen.add(outcome.id)
            unacked = inbox.pop_leased(settlement.receipt, outcome.id) if results[-1] else None
            if unacked is None:
                continue  # if the connection was lost, the delivery state handles the redelivery
            left_ms = _left_ms(due)
            if settlement.action is SettleAction.ACK:
                acked.append(unacked)
            elif settlement.action is SettleAction.DEAD:
                error = settlement.error
                self._redelivery.try_dead_letter(
                    queue, inbox, unacked, error, op=op, deadline_ms=left_ms
                )
            elif outcome.delay_ms:
                self._redelivery.delay(queue, inbox, unacked, settlement, deadline_ms=left_ms)
            elif settlement.action is SettleAction.RELEASE:
                released.append(unacked)
            else:
                to_requeue.append(unacked)
        inbox.ack(acked)
        inbox.give_back(to_requeue)
        if released:
            # Requeued alone, they would return to this process behind the later messages.
            inbox.put_back(released)
            self.requeue_prefetched(queue)
        return results

    def extend(
        self,
        queue: Declaration,
        receipts: Sequence[str],
        *,
        lease_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        inbox, until = self._inbox(queue), clock.monotonic() + lease_ms / 1000
        attempts = [parse_receipt(receipt) for receipt in receipts]
        extended = self._state.extend(
            queue.name, attempts, lease_ms=lease_ms, deadline_ms=deadline_ms
        )
        for receipt, is_valid in zip(receipts, extended, strict=True):
            if is_valid:
                inbox.extend(receipt, until)
        inbox.schedule_expiry()
        return extended

    def requeue_prefetched(self, queue: Declaration) -> None:
        """Requeue this process's prefetched messages on RabbitMQ, and reset the prefetch limit."""
        with suppress(CoordinationError):
            self._requeue_prefetched(queue, None)

    def wakeup(self, queue: Declaration, op: str) -> AbstractContextManager[Wakeup]:
        runtime.check_fork()
        return self._wakeups.register(op)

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
        """Move up to `limit` messages from `source` to `to`, as one step of a redrive.

        With `dead_letters_of`, move only the messages that failed in the queue of that name. The
        other fetched messages are republished at the back of `source`.
        """
        self._requeue_prefetched(source, deadline_ms)
        return self._bulk.step(
            source,
            to,
            lambda each: dead_letters_of in (None, messages.source_queue(each.message.headers)),
            op=op,
            limit=limit,
            cursor=cursor,
            deadline_ms=deadline_ms,
        )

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
        """Run one step on the messages `keys`. Others are republished at the back of `source`."""
        self._requeue_prefetched(source, None)
        seqs = dict(keys)
        return self._bulk.step(
            source,
            to,
            lambda each: messages.seq_of(each) in seqs,
            op=op,
            limit=limit,
            cursor=cursor,
        )

    def scan(self, queue: Declaration, *, after_seq: int = 0) -> Iterator[ScannedMessage]:
        return map(messages.to_scanned, self._browse(queue))

    def read(self, queue: Declaration, keys: Sequence[MessageKey]) -> Iterator[PeekedMessage]:
        seqs = dict(keys)
        found = (each for each in self._browse(queue) if messages.seq_of(each) in seqs)
        return iter(MessageDecryptor(self, queue.name).peeked(map(messages.to_peeked, found)))

    def find(self, queue: Declaration, message: str) -> PeekedMessage | None:
        found = (each for each in self._browse(queue, until_id=message) if each.id == message)
        peeked = MessageDecryptor(self, queue.name).peeked(map(messages.to_peeked, found))
        return next(iter(peeked), None)

    def _browse(self, queue: Declaration, *, until_id: str = "") -> list[UnackedMessage]:
        self._requeue_prefetched(queue, None)
        return self._bulk.browse(queue, until_id=until_id)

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
        """Run one step of a purge. Messages that are waiting for a retry are not deleted."""
        self._requeue_prefetched(queue, deadline_ms)
        return self._bulk.step(
            queue, None, lambda _: True, op=op, limit=limit, cursor=cursor, deadline_ms=deadline_ms
        )

    def stats(self, queue: Declaration) -> QueueStats:
        """Return the queue's statistics. `ready` comes from the broker, and `in_flight` counts only
        the messages that this process holds.
        """
        ready, in_flight = self._count(queue)
        delayed = self._state.count_delayed(queue.name)
        totals = self._state.totals(queue.name)
        dead = 0
        if queue.dead_letter is not None:
            dead = sum(self._count(declarations.for_dead_letters(queue), dead_letters=True))
        return QueueStats(
            name=queue.name,
            store=self.alias,
            at=datetime.now(UTC),
            ready=ready,
            delayed=delayed,
            in_flight=in_flight,
            dead=dead,
            declaration=queue,
            extra=MappingProxyType({"in_flight": "counts this process only", **totals}),
        )

    def departed(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        return self._state.done(queue.name, ids)

    def seems_empty(self, queue: Declaration) -> bool:
        return not (self.stats(queue).held or self._state.count_leased(queue.name))

    def publish_early(self, queue: Declaration, copies: Sequence[OutgoingMessage]) -> set[str]:
        delays = self._state.delays(queue.name, [each.id for each in copies])
        delayed = {id_: delay for id_, delay in delays.items() if delay.due_ms}
        envelopes = [
            messages.envelope(each, queue, copy=early_copy_id(delayed[each.id]))
            for each in copies
            if each.id in delayed
        ]
        if envelopes:
            self._publisher.publish(queue, envelopes, op=token_hex(8), deadline_ms=None)
            self._state.end_delays(queue.name, delayed)
        return {id_ for id_, delay in delays.items() if not delay.is_leased}

    def awaits_redelivery(self, queue: Declaration) -> bool:
        """Return whether a message is due to return. On its way, it is in no count of `stats()`."""
        return self._state.count_returning(queue.name) > 0

    def names(self) -> list[str]:
        return self._state.names()

    def permit_targets(self) -> list[str]:
        return [queue.name for queue in self._all_queues()]

    def permits(self, queue: str) -> dict[str, str]:
        return self._state.permits(queue)

    def save_permit(self, queue: str, source: str, permit: str) -> None:
        self._state.save_permit(queue, source, permit)

    def count_possible_messages(self) -> int:
        """Return 0 if the store holds no message, and otherwise an estimate of their number.

        The broker does not report the messages that other processes have prefetched, so each
        connected consumer counts as one message.
        """
        total = 0
        for queue in self._all_queues():
            total += self._state.count_delayed(queue.name) + self._count_consumers(queue)
            total += sum(self._count(queue))
        return total or sum(self._state.count_leased(each.name) for each in self._all_queues())

    def _all_queues(self) -> list[Declaration]:
        """Return the options of all declared queues and of their dead-letter queues."""
        queues = {name: self.declare(name, {}) for name in self.names()}
        for queue in list(queues.values()):
            if queue.dead_letter is not None:
                queues.setdefault(queue.dead_letter, declarations.for_dead_letters(queue))
        return list(queues.values())

    def _count_consumers(self, queue: Declaration) -> int:
        def steps(connection: RabbitMQConnection) -> Steps[int]:
            yield from topology.declare(connection, queue, store=self.alias)
            channel = yield from connection.browse_channel()
            _, _, consumers = yield channel.declare_passive(topology.queue_name(queue.name))
            return int(consumers)

        return topology.run_on_consumer(self._store, queue, steps, needs_queue=True)

    def _start_attempts(
        self,
        queue: Declaration,
        inbox: Inbox,
        unacked: Sequence[UnackedMessage],
        *,
        op: str,
        deadline_ms: int,
    ) -> list[AttemptStart]:
        delivered = [
            DeliveredCopy(each.key, messages.copy_id_of(each.message), messages.earlier_key(each))
            for each in unacked
        ]
        try:
            return self._state.start_attempts(
                queue.name,
                delivered,
                op=op,
                max_attempts=expiry_limit(queue),
                lease_ms=queue.visibility_ms,
                prefetch=inbox.prefetch_limit,
                deadline_ms=deadline_ms,
            )
        except BaseException as error:
            if isinstance(error, CoordinationError) and not isinstance(error, OutcomeUnknown):
                inbox.put_back(unacked)
            else:  # the attempts may have started, so a repeat of the call must get these messages
                inbox.claim(op, unacked)
                self._note_unconfirmed(op, delivered)
            raise

    def _note_unconfirmed(self, op: str, delivered: Sequence[DeliveredCopy]) -> None:
        with self._mutex:
            self._unconfirmed.setdefault(op, set()).update(delivered)
            if len(self._unconfirmed) > UNCONFIRMED_CALLS_MAX:
                del self._unconfirmed[next(iter(self._unconfirmed))]

    def _handle_starts(
        self,
        queue: Declaration,
        inbox: Inbox,
        unacked: Sequence[UnackedMessage],
        starts: Sequence[AttemptStart],
        *,
        op: str,
        lease_ends: float,
        due: float,
    ) -> list[ReservedMessage]:
        """Act on each message that RabbitMQ delivered, and return those that a handler may process.

        `starts` says what to do with each message of `unacked`, as `DeliveryState.start_attempts`
        decided. Messages that are not returned are dropped, delayed, dead-lettered, or set aside
        while another consumer has their lease.
        """
        inbox.put_back(unacked[len(starts) :])
        reserved, done, dead = [], [], []
        for each, start in zip(unacked, starts, strict=False):
            if start.disposition in (Disposition.DONE, Disposition.DUPLICATE):
                done.append(each)
            elif start.disposition is Disposition.EARLY:
                copy = delayed_copy_id(start.attempts, start.reserved_by)
                self._redelivery.publish_delayed(
                    queue,
                    inbox,
                    each,
                    copy=copy,
                    delay_ms=start.left_ms,
                    deadline_ms=_left_ms(due),
                )
            elif start.disposition is Disposition.LEASED:
                inbox.withhold(each, clock.monotonic() + min(start.left_ms / 1000, LEASE_RECHECK_S))
            elif start.disposition is Disposition.DEAD:
                dead.append((each, LEASE_EXPIRED_ERROR if start.suspect else start.error))
            else:
                receipt = f"{start.attempts}.{op}.{each.key}"
                inbox.hold(receipt, each, lease_ends)
                reserved.append(messages.to_reserved(each, start, receipt=receipt))
        inbox.ack(done)
        inbox.schedule_expiry()
        if done:
            inbox.duplicates.report(done, deadline_ms=_left_ms(due))
        dead_lettered = [
            self._redelivery.try_dead_letter(
                queue, inbox, each, error, op=op, deadline_ms=_left_ms(due)
            )
            for each, error in dead
        ]
        expired = [
            message.id
            for (message, error), is_moved in zip(dead, dead_lettered, strict=True)
            if is_moved and error == LEASE_EXPIRED_ERROR
        ]
        log_dead_letters(queue.name, expired)
        if not reserved and not all(dead_lettered):
            raise StoreUnavailable(
                f"Queue {queue.name!r}: its failed messages cannot be published to the "
                "dead-letter queue at the moment. Check the dead-letter queue in RabbitMQ.",
                name=queue.name,
                store=self.alias,
            )
        return reserved

    def _count(self, queue: Declaration, *, dead_letters: bool = False) -> tuple[int, int]:
        inbox = self._inbox(queue, known=not dead_letters)
        inbox.wait_for_requeue()
        return inbox.counts()

    def _requeue_prefetched(self, queue: Declaration, deadline_ms: int | None) -> None:
        timeout_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        self._inbox(queue).requeue_prefetched(deadline_ms=timeout_ms)

    def _inbox(self, queue: Declaration, *, known: bool = True) -> Inbox:
        runtime.check_fork()
        with self._mutex:
            inbox = self._inboxes.get(queue.name)
            if inbox is None:
                inbox = self._inboxes[queue.name] = Inbox(
                    self._store, queue, self._wakeups, self._state
                )
            elif known:
                inbox.queue = queue
            return inbox


def _left_ms(due: float) -> int:
    """Return the milliseconds until `due`, but at least 1, so that a half-finished operation still
    attempts its remaining calls after the deadline.
    """
    return max(1, int((due - clock.monotonic()) * 1000))


_instances: weakref.WeakSet[RabbitMQQueues] = weakref.WeakSet()


def _disconnect_all() -> None:
    """Close the connections of every `RabbitMQQueues` object in this process.

    This also drops their consumers and their cached declarations.
    """
    for each in list(_instances):
        each._store.close()
        each._reset()


per_test_namespace.on_switch(_disconnect_all)
