"""The Redis queue store. Each operation is one Lua script that also records its event.

Leases and delays use the server's clock, and `lua/prelude.lua` documents the keys. A receipt
contains the attempt number and the op id of the `reserve` call, so each delivery has a different
one. A batch is one script call and one event.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from coordination import conf
from coordination.connections.redis.durability import UNCHECKED, StoreDurability
from coordination.connections.redis.hash_scan import field_pairs
from coordination.connections.redis.notifier import RedisNotifier
from coordination.connections.redis.store import Command, RedisStore
from coordination.exceptions import CoordinationError, NotSupportedByStore, OutcomeUnknown
from coordination.queues.core import declarations, op_id_digests
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.retry_rules import expiry_limit
from coordination.queues.core.types import (
    ALL_CAPABILITIES,
    BATCH_MAX,
    READ_PAGE_SIZE,
    RESULT_TTL_MS,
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
    SettleAction,
    Settlement,
)
from coordination.queues.stores import move_permits, result_codes
from coordination.queues.stores.expired_leases import log_dead_letters
from coordination.queues.stores.message_encryption import MessageDecryptor
from coordination.queues.stores.option_resolution import DeclaringStore, decode_declaration
from coordination.queues.stores.redis import codec
from coordination.queues.stores.redis.keys import (
    RESULT_KEY_INDEX,
    SHARDS,
    dedup_key,
    key_of,
    keys_of,
    names_key,
)
from coordination.queues.stores.redis.scripts import LUA, SCRIPT_NAMES
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.slots import AtomicSlot
from coordination.runtime.wakeup import Wakeup

_LEASE_EXPIRED = result_codes.encode_error(result_codes.LEASE_EXPIRED_ERROR)


class RedisQueues(DeclaringStore):
    """The queues of one Redis store. `QueueStore` documents the operations."""

    capabilities = ALL_CAPABILITIES - {Capability.JOINS_TRANSACTION}
    database: str | None = None

    def __init__(
        self, store: RedisStore, *, node: str, durability: StoreDurability = UNCHECKED
    ) -> None:
        self.alias = store.alias
        self.durability = durability
        self.deadline_ms = store.deadline_ms
        self._store = store
        self._node = node
        self._notifier_slot: AtomicSlot[RedisNotifier] = AtomicSlot()
        """This process's pub/sub notifier, once it has been created."""
        self._scripts = {name: store.script(LUA.source(name)) for name in SCRIPT_NAMES}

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
        args: list[Any] = [result_ttl_ms, "" if queue.max_length is None else queue.max_length]
        args += (conf.current().queues.dedup_window_ms, op_id_digests.result_suffix(digest))
        dedup_keys: list[str] = []
        if all(map(codec.is_plain, batch)):
            args += codec.encode_blocks(batch)
        else:
            args.append("full")
            for each in batch:
                args += codec.encode_full(each)
                if each.dedup:
                    dedup_keys.append(dedup_key(queue.name, each.dedup))
        reply = self._run(
            "publish", queue, op, *args, extra_keys=dedup_keys, deadline_ms=deadline_ms
        )
        result = op_id_digests.check_result(
            reply.decode(), digest, queue=queue.name, store=self.alias
        )
        return result_codes.parse_publish_result(result, batch, queue=queue, store=self.alias)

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
        has_dead_letters = queue.dead_letter is not None

        def call() -> Any:
            return self._run(
                "reserve",
                queue,
                op,
                result_ttl_ms,
                count,
                queue.visibility_ms * 1000,
                expiry_limit(queue),
                f"{self._notifier(queue).channel} {op}",
                waiter_ttl_ms * 1000,
                deadline_ms=deadline_ms,
            )

        reply = call()
        if reply[0] and has_dead_letters:
            self._dead_letter_expired(queue, op)
            if len(reply) == 2:
                reply = call()
        messages = codec.decode_reserved(reply, op)
        return ReserveResult(messages, 0 if messages else -(-int(reply[1]) // 1000))

    def recover_reserve(
        self, queue: Declaration, *, op: str, deadline_ms: int | None = None
    ) -> bool:
        return bool(self._run("recover_reserve", queue, op, RESULT_TTL_MS, deadline_ms=deadline_ms))

    def cancel_wait(self, queue: Declaration, *, op: str) -> None:
        self._run("cancel_wait", queue, op, f"{self._notifier(queue).channel} {op}")

    def settle(
        self,
        queue: Declaration,
        batch: Sequence[Settlement],
        *,
        op: str,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        dead_letter = (
            any(each.action is SettleAction.DEAD for each in batch) and queue.dead_letter
        ) or ""
        args = (result_ttl_ms, *codec.encode_settlements(batch, dead_letter=dead_letter))
        other = keys_of(dead_letter) if dead_letter else ()
        reply = self._run("settle", queue, op, *args, extra_keys=other, deadline_ms=deadline_ms)
        return [digit == ord("1") for digit in reply]

    def extend(
        self,
        queue: Declaration,
        receipts: Sequence[str],
        *,
        lease_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        args: list[Any] = [lease_ms * 1000]
        for receipt in receipts:
            args += codec.parse_receipt(receipt)
        reply = self._run("extend", queue, "", *args, deadline_ms=deadline_ms)
        return [digit == ord("1") for digit in reply]

    def wakeup(self, queue: Declaration, op: str) -> AbstractContextManager[Wakeup]:
        return self._notifier(queue).register(op)

    def peek(self, queue: Declaration, *, state: MessageState, limit: int) -> list[PeekedMessage]:
        peeked = codec.decode_peeked(self._run("peek", queue, "", state, limit), state)
        return MessageDecryptor(self, queue.name).peeked(peeked)

    def last_seq(self, queue: Declaration) -> int:
        return int(self._store.call("HGET", keys_of(queue.name)[0], "s") or 0)

    def scan(self, queue: Declaration, *, after_seq: int = 0) -> Iterator[ScannedMessage]:
        last_seq, cursor = self.last_seq(queue), b""
        while cursor != b"0":
            cursor, page = self._run("scan", queue, "", last_seq, cursor, BATCH_MAX, after_seq)
            yield from codec.decode_scanned(page)

    def newest(self, queue: Declaration, *, limit: int) -> list[ScannedMessage]:
        """Return the newest messages, except those that are still in blocks."""
        ids = [id_.decode() for id_ in self._run("last_ids", queue, "", limit)]
        waiting = (message for message in self.locate(queue, ids) if not message.in_flight)
        return sorted(waiting, reverse=True)[:limit]

    def locate(self, queue: Declaration, ids: Collection[str]) -> Iterator[ScannedMessage]:
        """Yield messages by id. If one may be in a block, scan the queue, which splits them all."""
        listed = list(ids)
        maybe_in_blocks: set[str] = set()
        for start in range(0, len(listed), READ_PAGE_SIZE):
            wanted = listed[start : start + READ_PAGE_SIZE]
            has_blocks, page = self._run("locate", queue, "", *wanted)
            found = list(codec.decode_scanned(page))
            yield from found
            if has_blocks:
                maybe_in_blocks |= set(wanted) - {message.id for message in found}
        if maybe_in_blocks:
            yield from (message for message in self.scan(queue) if message.id in maybe_in_blocks)

    def read(self, queue: Declaration, keys: Sequence[MessageKey]) -> Iterator[PeekedMessage]:
        for start in range(0, len(keys), READ_PAGE_SIZE):
            yield from self._read(queue, [id_ for _, id_ in keys[start : start + READ_PAGE_SIZE]])

    def find(self, queue: Declaration, message: str) -> PeekedMessage | None:
        """Return a message. One that is still in a block is found only near the queue's head."""
        if found := self._read(queue, [message]):
            return found[0]
        heads = (self.peek(queue, state=state, limit=BATCH_MAX) for state in MessageState)
        return next((each for head in heads for each in head if each.id == message), None)

    def _read(self, queue: Declaration, ids: Sequence[str]) -> list[PeekedMessage]:
        found = codec.decode_read(self._run("read", queue, "", *ids))
        return MessageDecryptor(self, queue.name).peeked(found)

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
        def step(only: Sequence[MessageKey]) -> BulkStepResult:
            listed = "=" + " ".join(f"{seq} {id_}" for seq, id_ in only)
            common: dict[str, Any] = {"op": op, "limit": limit, "metadata": metadata}
            if to is None:
                return self.purge(source, cursor=listed, **common)
            return self.move(source, to, cursor=listed, dead_letters_of=dead_letters_of, **common)

        return result_codes.step_through(keys, limit, cursor, step)

    def first_cursor(self, last_seq: int) -> str:
        """Return a cursor for the function `walk` in `messages.lua`."""
        return f"{last_seq}:1:0:"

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
        if dead_letters_of is None:
            move_permits.permit_move(self, source.name, to.name)
        max_length = "" if to.max_length is None else to.max_length
        args = (
            RESULT_TTL_MS,
            limit,
            cursor or "",
            dead_letters_of or "",
            json.dumps(metadata),
            to.name,
            max_length,
        )
        reply = self._run(
            "move",
            source,
            op,
            *args,
            extra_keys=keys_of(to.name),
            deadline_ms=deadline_ms,
            target=to,
        )
        return result_codes.parse_step_result(reply.decode(), to=to, store=self.alias)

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
        args = (RESULT_TTL_MS, limit, cursor or "", json.dumps(metadata))
        reply = self._run("purge", queue, op, *args, deadline_ms=deadline_ms)
        return result_codes.parse_step_result(reply.decode(), to=queue, store=self.alias)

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
        if to is not None and dead_letters_of is None:
            move_permits.permit_move(self, queue.name, to.name)
        max_length = "" if to is None or to.max_length is None else to.max_length
        where = ("", "") if to is None else (to.name, max_length)
        reply = self._run(
            "pick_message",
            queue,
            op,
            RESULT_TTL_MS,
            message,
            dead_letters_of or "",
            json.dumps(metadata),
            *where,
            extra_keys=() if to is None else keys_of(to.name),
            deadline_ms=deadline_ms,
            target=to,
        )
        return result_codes.parse_pick_result(
            reply.decode(), message, queue=queue, to=to, store=self.alias
        )

    def make_due(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        return {id_.decode() for id_ in self._run("make_due", queue, "", *ids)}

    def pause(
        self, queue: Declaration, *, publishing: bool, consuming: bool, metadata: Mapping[str, str]
    ) -> None:
        self._run("pause", queue, "", int(publishing), int(consuming), json.dumps(metadata))

    def stats(self, queue: Declaration) -> QueueStats:
        dead_letter = keys_of(queue.dead_letter) if queue.dead_letter else ()
        reply = self._run("stats", queue, "", extra_keys=dead_letter)
        return codec.decode_stats(reply, queue, store=self.alias)

    def names(self) -> list[str]:
        replies = self._store.pipeline([("SMEMBERS", names_key(each)) for each in range(SHARDS)])
        return sorted(name.decode() for names in replies for name in names)

    def permit_targets(self) -> list[str]:
        """Return the names of all queues, because any of them may have permits."""
        return self.names()

    def permits(self, queue: str) -> dict[str, str]:
        pairs = field_pairs(self._store.call("HGETALL", key_of(queue, "permits")))
        return {source.decode(): permit.decode() for source, permit in pairs}

    def save_permit(self, queue: str, source: str, permit: str) -> None:
        self._store.call("HSET", key_of(queue, "permits"), source, permit)

    def _notifier(self, queue: Declaration) -> RedisNotifier:
        """Return the pub/sub listener that wakes this process's waiting consumers.

        The listener is created on first use, on the Redis node that holds `queue`. The node matters
        in a cluster: the Lua scripts detect dead consumers by the subscriber count that PUBLISH
        returns, and that count covers only the local node. One listener per process is enough,
        because most processes wait for only one queue.
        """
        if (notifier := self._notifier_slot.get()) is None:
            created = RedisNotifier(self._store, slot_key=keys_of(queue.name)[0])
            notifier = self._notifier_slot.offer(created)
        return notifier

    def _run(
        self,
        name: str,
        queue: Declaration,
        op: str,
        *args: Any,
        extra_keys: Sequence[str] = (),
        deadline_ms: int | None = None,
        target: Declaration | None = None,
    ) -> Any:
        """Run one Lua script. If the queue no longer exists in Redis, for example after a flush,
        recreate it and run the script again.
        """
        keys, argv = self._keys_and_args(queue.name, op, *args, extra_keys=extra_keys)
        try:
            reply = self._scripts[name](keys, argv, deadline_ms=deadline_ms)
        except NotSupportedByStore as error:
            _explain_cross_slot(error, queue.name, target.name if target else None)
            raise
        if reply == b"undeclared":
            for each in (queue, target):
                if each is not None:
                    self.save_declaration(each)
            reply = self._scripts[name](keys, argv, deadline_ms=deadline_ms)
        return reply

    def _keys_and_args(
        self, name: str, op: str, *args: Any, extra_keys: Sequence[str] = ()
    ) -> tuple[Command, Command]:
        """Return KEYS and ARGV for a queue's Lua script, in the order `prelude.lua` expects."""
        keys = keys_of(name)
        own = (*keys[:RESULT_KEY_INDEX], keys[RESULT_KEY_INDEX] + op, *keys[RESULT_KEY_INDEX + 1 :])
        return (*own, *extra_keys), (name, self._node, op, *args)

    def save_declaration(
        self, queue: Declaration, *, replace: bool = False, deadline_ms: int | None = None
    ) -> Declaration:
        text, dead_letter = json.dumps(declarations.to_fields(queue)), queue.dead_letter
        # Pass a key of the dead-letter queue, so that a cluster rejects a cross-slot pair now and
        # not at the first dead letter.
        keys, argv = self._keys_and_args(
            queue.name,
            "",
            text,
            int(replace),
            extra_keys=keys_of(dead_letter)[:1] if dead_letter else (),
        )
        try:
            # Retrying is safe: a retry finds the declaration that the first try saved.
            reply = retry_if_unknown(
                lambda left_ms: self._scripts["declare"](keys, argv, deadline_ms=left_ms),
                deadline_ms=deadline_ms or self.deadline_ms,
            )
        except NotSupportedByStore as error:
            _explain_cross_slot(error, queue.name, dead_letter)
            raise
        current = decode_declaration(self.alias, queue.name, reply)
        if current.dead_letter is not None and current.dead_letter == queue.dead_letter:
            # Declare the dead-letter queue now, before the first dead letter arrives.
            try:
                self._declare_dead_letters(current)
            except CoordinationError as error:
                if not replace:
                    raise
                # The new options are already saved.
                raise OutcomeUnknown(str(error), name=queue.name, store=self.alias) from error
        return current

    def _declare_dead_letters(self, queue: Declaration) -> None:
        dead_letters = declarations.for_dead_letters(queue)
        keys, argv = self._keys_and_args(
            dead_letters.name, "", json.dumps(declarations.to_fields(dead_letters)), 0
        )
        self._scripts["declare"](keys, argv)

    def _dead_letter_expired(self, queue: Declaration, op: str) -> None:
        """Dead-letter the messages whose lease expired on their last attempt."""
        assert queue.dead_letter is not None
        message_ids = self._run(
            "dead_letter",
            queue,
            op,
            queue.max_attempts,
            queue.dead_letter,
            _LEASE_EXPIRED,
            extra_keys=keys_of(queue.dead_letter),
        )
        log_dead_letters(queue.name, map(bytes.decode, message_ids))


def _explain_cross_slot(error: NotSupportedByStore, name: str, other: str | None) -> None:
    """Raise a clearer error if `error` is a cluster's CROSSSLOT error for two queues."""
    if other is None or not (error.reason or "").startswith("CROSSSLOT"):
        return
    own = name.removesuffix(DEAD_LETTER_SUFFIX)
    raise NotSupportedByStore(
        f"Store {error.store!r} is a cluster, where messages cannot move from queue {name!r} "
        f"to {other!r} because they are in different slots. Only {own!r} and "
        f"{own + DEAD_LETTER_SUFFIX!r} are guaranteed to share a slot.",
        name=name,
        store=error.store,
        reason=error.reason,
    ) from error
