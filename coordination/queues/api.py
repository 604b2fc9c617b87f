"""The public API of queues: `queue()` and `Queue`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Never

from coordination import conf, registry
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import InvalidArgument
from coordination.kernel.iterables import list_of
from coordination.kernel.names import Name
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import fold_choice
from coordination.queues.bulk.auditing import audited_with_actor
from coordination.queues.bulk.signals import messages_moved
from coordination.queues.bulk.steps import ProgressCallback, audit_metadata, pick_message, run_steps
from coordination.queues.client import acknowledgements, aio, op_ids, options
from coordination.queues.client.activity import activity
from coordination.queues.client.consumer_options import ConsumerOptions, PoolName
from coordination.queues.client.delivery import Delivery, decode_body, progress_of
from coordination.queues.client.handler_failures import (
    capture_failure,
    hiding_secrets,
    log_dead_receipts,
)
from coordination.queues.client.lease_renewal import confirm_leases
from coordination.queues.client.message import (
    Message,
    build_message,
    encode_body,
    encode_message,
    message_ids,
    to_message_list,
)
from coordination.queues.client.message_iterator import consume
from coordination.queues.client.options import OMITTED, Omitted, Seconds
from coordination.queues.client.publisher import publish
from coordination.queues.client.reservation import Reservation, ReservedBatch
from coordination.queues.core.capability_errors import unsupported
from coordination.queues.core.declarations import OPTION_NAMES, SETTING_FIELDS
from coordination.queues.core.op_id_digests import digest_of
from coordination.queues.core.types import (
    BATCH_MAX,
    RESULT_TTL_MS,
    Capability,
    Declaration,
    MessageState,
    PeekedMessage,
    QueueStats,
    Settlement,
)
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.declaration_cache import get_declaration, redeclare
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime.shutdown import stop_on_signal
from coordination.runtime.waits import clean_up_if_interrupted
from coordination.security.audit.actions import Action

__all__ = ["Delivery", "Queue", "Receipts", "decode_body", "queue"]


class Queue:
    """A handle on a named queue. Creating one does not contact the store."""

    def __init__(self, name: Name, *, using: str | None, given: dict[str, Any]) -> None:
        self.name = options.check_queue_name(name)
        self.store: QueueStore = queue_store(registry.route("queue", self.name, using=using))
        self._given = options.to_declaration_fields(
            self.name, given, store=self.store.alias, capabilities=self.store.capabilities
        )

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"store": self.store.alias}  # each process has its own connections

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, store=queue_store(state["store"]))

    @property
    def given(self) -> dict[str, Any]:
        """The options that the caller passed to `queue()`, as `Declaration` fields."""
        return dict(self._given)

    @property
    def declared(self) -> Declaration:
        """The options that apply to the queue.

        Raises InvalidArgument if they conflict with the options passed to `queue()`.
        """
        return get_declaration(self.store, self.name, self._given)

    def publish(  # noqa: PLR0913
        self,
        body: Any,
        *,
        op_id: Name | None = None,
        within: str | None = None,
        headers: Mapping[str, Any] | None = None,
        priority: int = 0,
        delay: Seconds = 0,
        eta: datetime | None = None,
        group: Name | None = None,
        dedup_id: Name | None = None,
        expires: Seconds | None = None,
        **unknown: Never,
    ) -> str:
        """Publish a message and return its id once the store has confirmed it.

        Inside `atomic()`, the message is published if and only if the transaction commits, on every
        store.

        `op_id`, `group` and `dedup_id` may each be a str, an int, a UUID or a path.

        Args:
            body: a JSON value. UUID, Decimal, datetime, date and time values keep their types.
            op_id: idempotency key. Repeating a call within `OP_ID_TTL` publishes once; reusing
                the key for a different message raises InvalidArgument.
            within: database alias whose transaction to join, if several are open.
            headers: a dict to deliver with the body. It may hold the same values as `body`.
            priority: 0 to 9. Higher priorities are delivered first.
            delay: seconds before the message can be delivered.
            eta: an aware datetime before which the message is not delivered.
            group: messages of one group are delivered one at a time, in publishing order.
            dedup_id: a second message with this id within `DEDUP_WINDOW` is dropped, and the
                id of the first is returned.
            expires: seconds after which an undelivered message is discarded.

        Raises InvalidArgument, QueueFull, QueuePaused, Unroutable, NotSupportedByStore or
        StoreUnavailable if nothing was published, and OutcomeUnknown if it may have been.
        """
        if unknown or isinstance(body, Message):
            build_message(body, unknown)  # raises an error that explains the mistake
        # A message without options skips their validation. The type checks make sure that False and
        # 0.0, which equal 0, are still validated.
        is_bare = (
            headers is None
            and eta is None
            and group is None
            and dedup_id is None
            and expires is None
            and type(priority) is int
            and type(delay) is int
            and priority == delay == 0
        )
        item = (
            body
            if is_bare
            else Message(body, headers, priority, delay, eta, group, dedup_id, expires)
        )
        return self.publish_many([item], op_id=op_id, within=within)[0]

    def publish_many(
        self,
        messages: Iterable[Any],
        *,
        op_id: Name | None = None,
        within: str | None = None,
    ) -> list[str]:
        """Publish bodies or `Message` objects atomically and return their ids.

        A call takes at most 1,000 messages and 16 MiB. See `publish` for arguments and errors.
        """
        items = to_message_list(messages)
        has_op_id = op_id is not None
        op = self._op_id("publish", op_id)
        capabilities, alias = self.store.capabilities, self.store.alias
        batch = [
            encode_message(each, id_, queue=self.name, store=alias, capabilities=capabilities)
            if isinstance(each, Message)
            else encode_body(each, id_, queue=self.name)
            for each, id_ in zip(items, message_ids(op, len(items)), strict=True)
        ]
        if not batch:
            return []
        result_ttl_ms = conf.current().op_id_ttl_ms if has_op_id else RESULT_TTL_MS
        return publish(
            self.store,
            lambda: self.declared,
            batch,
            op=op,
            result_ttl_ms=result_ttl_ms,
            digest=digest_of(batch) if has_op_id else "",
            within=within,
            name=self.name,
            given=self._given,
        )

    def reserve(
        self, batch: int = 1, wait: Seconds | None = 0, *, op_id: Name | None = None
    ) -> list[Delivery]:
        """Reserve up to `batch` messages, waiting up to `wait` seconds (None: forever).

        Settle each within the queue's visibility timeout. A repeated `op_id` returns the same
        messages and renews their leases; one that another consumer has reserved meanwhile is
        `lost`.

        A message that cannot be decrypted is nacked and left out. Raises DecryptionFailed if that
        leaves no message.
        """
        wait_s = options.to_wait_s(wait)
        if wait_s != 0:
            require_no_event_loop("reserve()", "areserve()")
        return self._reserve(options.check_batch_size(batch), wait_s, op_id)

    def _reserve(self, count: int, wait_s: float | None, op_id: Name | None) -> list[Delivery]:
        op = self._op_id("reserve", op_id)
        pending = Reservation(self.store, self.declared, op=op, count=count, wait_s=wait_s)
        reserved = pending.run()
        try:
            reserved.raise_if_unreadable()
            return self._deliveries(reserved, repeated=op_id is not None)
        except BaseException as error:
            clean_up_if_interrupted(error, pending.cancel)
            raise

    def _deliveries(self, reserved: ReservedBatch, *, repeated: bool = False) -> list[Delivery]:
        until = reserved.trusted_until
        deliveries = [Delivery(self, each, trusted_until=until) for each in reserved.messages]
        if repeated:
            confirm_leases(self, deliveries)
        return deliveries

    def consume(self, batch: int = 1, wait: Seconds | None = None) -> Iterator[Delivery]:
        """Yield messages, reserving `batch` at a time, until none arrives for `wait` seconds.

        Leaving the loop releases the messages that were not yet yielded, without using an attempt.
        """
        return consume(
            self,
            to_deliveries=self._deliveries,
            count=options.check_batch_size(batch),
            wait_s=options.to_wait_s(wait),
        )

    def run(
        self,
        handler: Callable[[Delivery], object],
        *,
        concurrency: int = 4,
        stop: threading.Event | None = None,
        atomic: bool | str = False,
        timeout: Seconds | None = None,
        pool: PoolName = "threads",
        **unknown: Never,
    ) -> None:
        """Call `handler` for each message until `stop` is set or SIGTERM or SIGINT arrives.

        The message is acked if the handler, sync or async, returns, and retried if it raises. Its
        lease is renewed meanwhile. On shutdown, running handlers finish first.

        Args:
            handler: a function that takes a `Delivery`.
            concurrency: the number of handlers that run at once.
            stop: an event that ends the consumer, instead of the signals.
            atomic: True, or a database alias. The handler then runs in a transaction, and each
                message changes that database exactly once.
            timeout: seconds after which an attempt fails with HandlerTimeout.
            pool: "threads", or "processes" to run the handlers in child processes. Only a process
                is killed at its `timeout`, and can crash without affecting other messages. On
                macOS, the handler must be importable.

        Raises InvalidArgument or NotSupportedByStore, and HandlerTimeout if too many threads are
        stuck in handlers that have timed out.
        """
        from coordination.queues.client.consumer import prepared_consumer
        from coordination.queues.client.handlers import FunctionHandler

        given = {"concurrency": concurrency, "atomic": atomic, "timeout": timeout, "pool": pool}
        chosen = ConsumerOptions().changed(given | unknown)
        function = FunctionHandler(handler, atomic=chosen.atomic)
        with prepared_consumer(self, function, chosen) as run, stop_on_signal(stop) as stopped:
            run(stopped)

    def ack(self, deliveries: Receipts) -> None:
        """Acknowledge deliveries or their receipts. Raises StaleReceipt, which lists the receipts
        that are no longer valid.
        """
        items = _as_list(deliveries)
        self._settle(items, acknowledgements.for_ack(_receipts_of(items)))

    def nack(
        self, deliveries: Receipts, *, delay: Seconds | None = None, error: object = ""
    ) -> None:
        """Retry or dead-letter these messages, as `Delivery.nack` does. Raises as `ack` does."""
        items = _as_list(deliveries)
        error = hiding_secrets(error, items)
        failed = acknowledgements.for_nack(
            self.declared, _receipts_of(items), delay=delay, error=error
        )
        capture_failure(error, items)
        self._settle(items, failed)
        log_dead_receipts(error, self, items, failed)

    def reject(self, deliveries: Receipts, *, error: object = "") -> None:
        """Dead-letter messages without retrying them. Raises as `ack` does."""
        items = _as_list(deliveries)
        error = hiding_secrets(error, items)
        rejected = acknowledgements.for_reject(self.declared, _receipts_of(items), error=error)
        capture_failure(error, items, is_rejected=True)
        self._settle(items, rejected)
        log_dead_receipts(error, self, items, rejected)

    def extend(self, deliveries: Receipts, *, seconds: Seconds | None = None) -> None:
        """Extend these messages' leases, as `Delivery.extend` does. Raises as `ack` does."""
        self.require(Capability.EXTEND)
        lease_ms = self.declared.visibility_ms
        if seconds is not None:
            lease_ms = options.to_lease_ms(seconds, what="seconds")
        receipts = _receipts_of(deliveries)
        acknowledgements.extend(self.store, self.declared, receipts, lease_ms=lease_ms)

    def peek(self, limit: int = 10, *, state: str = MessageState.READY) -> list[PeekedMessage]:
        """Return the first `limit` messages in `state`, without reserving them.

        `state` is "ready", "delayed" or "in_flight". If a message cannot be decrypted, its body is
        a text that says why.
        """
        self.require(Capability.PEEK)
        options.check_count(limit, what="limit", maximum=BATCH_MAX)
        choice = fold_choice(state)
        if choice not in tuple(MessageState):
            raise InvalidArgument(
                f"state must be one of {', '.join(MessageState)}, not {short_repr(state, 40)}."
            )
        return self.store.peek(self.declared, state=MessageState(str(choice)), limit=limit)

    @audited_with_actor(Action.MOVE_QUEUE)
    def move(
        self,
        to: Name,
        *,
        only: str | None = None,
        limit: int | None = None,
        actor: str = "",
        reason: str = "",
        progress: ProgressCallback | None = None,
    ) -> int:
        """Move the ready and delayed messages to another queue of the same store; return the count.

        Args:
            to: name of the target queue.
            only: id of the single message to move.
            limit: the maximum number of messages to move.
            actor: the operator's name, for the history.
            reason: the operator's reason, for the history.
            progress: called after each step with the number of messages moved so far.
        """
        self.require(Capability.MOVE if only is None else Capability.PICK)
        to = options.check_queue_name(to)
        if to == self.name:
            raise InvalidArgument(
                f"Cannot move messages from queue {to!r} to itself. Name another queue.", name=to
            )
        return self._transfer(self.name, to, only, limit, audit_metadata(actor, reason), progress)

    @audited_with_actor(Action.REDRIVE_QUEUE)
    def redrive(
        self,
        *,
        only: str | None = None,
        limit: int | None = None,
        actor: str = "",
        reason: str = "",
        progress: ProgressCallback | None = None,
    ) -> int:
        """Return this queue's dead letters to it with all their attempts. Otherwise like `move`."""
        if only is not None:
            self.require(Capability.PICK)
        dead_letter = self.declared.dead_letter
        if dead_letter is None:
            raise InvalidArgument(
                f"Queue {self.name!r} has no dead-letter queue to redrive from, so there are no "
                "failed messages to send back to it.",
                name=self.name,
            )
        metadata = audit_metadata(actor, reason)
        return self._transfer(
            dead_letter, self.name, only, limit, metadata, progress, dead_letters_of=self.name
        )

    @audited_with_actor(Action.PURGE_QUEUE)
    def purge(
        self,
        *,
        only: str | None = None,
        limit: int | None = None,
        actor: str = "",
        reason: str = "",
        progress: ProgressCallback | None = None,
    ) -> int:
        """Delete the ready and delayed messages. The arguments and result are those of `move`."""
        metadata, store = audit_metadata(actor, reason), self.store
        if only is not None:
            self.require(Capability.PICK)
            return pick_message(
                store, self.declared, None, only, dead_letters_of=None, metadata=metadata
            )
        queue = self.declared
        return run_steps(
            lambda op, size, cursor, deadline_ms: store.purge(
                queue, op=op, limit=size, cursor=cursor, metadata=metadata, deadline_ms=deadline_ms
            ),
            store=store,
            limit=limit,
            progress=progress,
        )

    @audited_with_actor(Action.PAUSE_QUEUE)
    def pause(
        self,
        *,
        publishing: bool = True,
        consuming: bool = True,
        actor: str = "",
        reason: str = "",
    ) -> None:
        """Pause publishing (which then raises QueuePaused), consuming, or both.

        Messages in flight can still be settled.
        """
        self.require(Capability.PAUSE)
        metadata = audit_metadata(actor, reason)
        self.store.pause(
            self.declared, publishing=bool(publishing), consuming=bool(consuming), metadata=metadata
        )

    @audited_with_actor(Action.RESUME_QUEUE)
    def resume(self, *, actor: str = "", reason: str = "") -> None:
        """Resume publishing and consuming after `pause`."""
        self.pause(publishing=False, consuming=False, actor=actor, reason=reason)

    def stats(self) -> QueueStats:
        """Return the queue's current statistics, read from its store."""
        return self.store.stats(self.declared)

    def redeclare(
        self,
        *,
        visibility: Seconds | Omitted | None = OMITTED,
        max_attempts: int | Omitted | None = OMITTED,
        dead_letter: Name | Omitted | None = OMITTED,
        max_length: int | Omitted | None = OMITTED,
        backoff: Seconds | Omitted | None = OMITTED,
        backoff_max: Seconds | Omitted | None = OMITTED,
        **unknown: Never,
    ) -> Declaration:
        """Change the queue's options for all processes and return the new declaration.

        Omitted options keep their values, and None makes one follow its setting. A `@consumer` or
        task backend takes precedence in each process that has loaded it.
        """
        given = (
            options.without_omitted(
                visibility=visibility,
                max_attempts=max_attempts,
                dead_letter=dead_letter,
                max_length=max_length,
                backoff=backoff,
                backoff_max=backoff_max,
            )
            | unknown
        )
        unset = [
            field for field in SETTING_FIELDS if given.get(OPTION_NAMES[field], OMITTED) is None
        ]
        for field in unset:
            del given[OPTION_NAMES[field]]
        fields = options.to_declaration_fields(
            self.name, given, store=self.store.alias, capabilities=self.store.capabilities
        )
        declaration = redeclare(self.store, self.name, fields | dict.fromkeys(unset))
        kept = {field: value for field, value in self._given.items() if field not in unset}
        self._given = kept | fields
        return declaration

    # Async versions of the methods that are used while serving a request.

    async def apublish(  # noqa: PLR0913
        self,
        body: Any,
        *,
        op_id: Name | None = None,
        within: str | None = None,
        headers: Mapping[str, Any] | None = None,
        priority: int = 0,
        delay: Seconds = 0,
        eta: datetime | None = None,
        group: Name | None = None,
        dedup_id: Name | None = None,
        expires: Seconds | None = None,
        **unknown: Never,
    ) -> str:
        """Async version of `publish`."""
        return await aio.publish(
            lambda: self.publish(
                body,
                op_id=op_id,
                within=within,
                headers=headers,
                priority=priority,
                delay=delay,
                eta=eta,
                group=group,
                dedup_id=dedup_id,
                expires=expires,
                **unknown,
            ),
            store=self.store,
        )

    async def apublish_many(
        self,
        messages: Iterable[Any],
        *,
        op_id: Name | None = None,
        within: str | None = None,
        **unknown: Never,
    ) -> list[str]:
        """Async version of `publish_many`."""
        return await aio.publish(
            lambda: self.publish_many(messages, op_id=op_id, within=within, **unknown),
            store=self.store,
        )

    async def areserve(
        self, batch: int = 1, wait: Seconds | None = 0, *, op_id: Name | None = None
    ) -> list[Delivery]:
        """Async version of `reserve`.

        If the task is cancelled, any reserved messages are released and the attempt is not counted.
        """
        count, wait_s = options.check_batch_size(batch), options.to_wait_s(wait)
        op = self._op_id("reserve", op_id)
        declared = await aio.in_thread(lambda: self.declared, store=self.store)
        pending = Reservation(self.store, declared, op=op, count=count, wait_s=wait_s)
        try:
            reserved = await aio.reserve(pending)
            reserved.raise_if_unreadable()
            if op_id is None:
                return self._deliveries(reserved)
            return await aio.in_thread(
                lambda: self._deliveries(reserved, repeated=True), store=self.store
            )
        except BaseException as error:
            await aio.abandon(pending, error)
            raise

    async def aack(self, deliveries: Receipts) -> None:
        """Async version of `ack`. A cancellation does not stop it."""
        await aio.in_thread(lambda: self.ack(deliveries), store=self.store, is_cleanup=True)

    async def anack(
        self, deliveries: Receipts, *, delay: Seconds | None = None, error: object = ""
    ) -> None:
        """Async version of `nack`. A cancellation does not stop it."""
        await aio.in_thread(
            lambda: self.nack(deliveries, delay=delay, error=error),
            store=self.store,
            is_cleanup=True,
        )

    async def areject(self, deliveries: Receipts, *, error: object = "") -> None:
        """Async version of `reject`. A cancellation does not stop it."""
        await aio.in_thread(
            lambda: self.reject(deliveries, error=error), store=self.store, is_cleanup=True
        )

    async def aextend(self, deliveries: Receipts, *, seconds: Seconds | None = None) -> None:
        """Async version of `extend`."""
        await aio.in_thread(lambda: self.extend(deliveries, seconds=seconds), store=self.store)

    def _settle(self, items: Sequence[Delivery | str], batch: Sequence[Settlement]) -> None:
        """Send the acks, nacks or rejections in `batch` to the store.

        Set `settled` on each `Delivery` in `items` whose receipt the store accepted. Raises
        StaleReceipt if any receipt is no longer valid.
        """
        direct = [
            (item, outcome)
            for item, outcome in zip(items, batch, strict=True)
            if not (isinstance(item, Delivery) and progress_of(item).intercept(outcome))
        ]
        if items and not direct:
            return
        batch = [outcome for _, outcome in direct]
        activity.record(self, [item for item, _ in direct], batch)
        stale = acknowledgements.try_settle(self.store, self.declared, batch)
        for each in items:
            if isinstance(each, Delivery) and each.receipt not in stale:
                each.settled = True
        if stale:
            raise acknowledgements.stale_receipt_error(self.declared, stale, store=self.store)

    def _op_id(self, operation: str, op_id: Name | None) -> str:
        if op_id is None:
            return op_ids.new()
        return op_ids.derive(operation, op_id, queue=self.name, store=self.store.alias)

    def _transfer(
        self,
        source: str,
        to: str,
        only: str | None,
        limit: int | None,
        metadata: Mapping[str, str],
        progress: ProgressCallback | None,
        *,
        dead_letters_of: str | None = None,
    ) -> int:
        store = self.store
        origin, target = get_declaration(store, source, {}), get_declaration(store, to, {})
        if only is not None:
            moved = pick_message(
                store, origin, target, only, dead_letters_of=dead_letters_of, metadata=metadata
            )
        else:
            moved = run_steps(
                lambda op, size, cursor, deadline_ms: store.move(
                    origin,
                    target,
                    op=op,
                    limit=size,
                    cursor=cursor,
                    dead_letters_of=dead_letters_of,
                    metadata=metadata,
                    deadline_ms=deadline_ms,
                ),
                store=store,
                limit=limit,
                progress=progress,
            )
        if moved:
            messages_moved.send(None, store=store.alias, to=to, only=only)
        return moved

    def require(self, capability: Capability) -> None:
        """Raise NotSupportedByStore unless the queue's store has `capability`."""
        if capability not in self.store.capabilities:
            raise unsupported(capability, queue=self.name, store=self.store.alias)

    def __repr__(self) -> str:
        return f"<Queue {self.name} on {self.store.alias}>"


def queue(
    name: Name,
    *,
    using: str | None = None,
    visibility: Seconds | Omitted = OMITTED,
    max_attempts: int | Omitted = OMITTED,
    dead_letter: Name | Omitted | None = OMITTED,
    max_length: int | Omitted | None = OMITTED,
    backoff: Seconds | Omitted = OMITTED,
    backoff_max: Seconds | Omitted = OMITTED,
    **unknown: Never,
) -> Queue:
    r"""Return a handle on the named queue.

    Prefer to pass options to `@consumer`, which takes precedence. Those passed here are saved at
    the queue's first use, and a different value later raises InvalidArgument.

    Args:
        name: a str, int, UUID or path. Its text is 1 to 200 bytes, without ``{}*\``.
            A `.dlq` suffix does not count towards that length.
        using: the store's alias. By default, the ROUTES setting chooses it.
        visibility: seconds for which a reserved message is leased to its consumer.
            Default: QUEUES["VISIBILITY"].
        max_attempts: failed attempts after which a message is dead-lettered.
            Default: QUEUES["MAX_ATTEMPTS"].
        dead_letter: name of the dead-letter queue, or None to retry forever.
            Default: "<name>.dlq".
        max_length: number of messages beyond which publishing raises QueueFull.
            Default: None, for no limit.
        backoff: seconds before the first retry. The delay doubles with each further one.
            Default: QUEUES["BACKOFF"].
        backoff_max: the longest such delay. Default: QUEUES["BACKOFF_MAX"].

    Raises InvalidName, InvalidArgument or NotSupportedByStore.
    """
    given = (
        options.without_omitted(
            visibility=visibility,
            max_attempts=max_attempts,
            dead_letter=dead_letter,
            max_length=max_length,
            backoff=backoff,
            backoff_max=backoff_max,
        )
        | unknown
    )
    return Queue(name, using=using, given=given)


Receipts = Delivery | str | Iterable[Delivery | str]
"""One or more deliveries or receipts."""


def _as_list(given: Receipts) -> list[Delivery | str]:
    """Return one or more deliveries or receipts as a list. Raises InvalidArgument for too many."""
    if isinstance(given, Delivery | str):
        return [given]
    return list_of(given, what="deliveries", count_max=BATCH_MAX)


def _receipts_of(given: Receipts) -> list[str]:
    """Return the receipts. Raises InvalidArgument for a malformed receipt, or for too many."""
    return [
        each.receipt if isinstance(each, Delivery) else acknowledgements.check_receipt(each)
        for each in _as_list(given)
    ]
