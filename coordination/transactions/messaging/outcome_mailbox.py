"""Notify waiting callers of a decision through a Redis list, with polling as the fallback.

Each waiting process has one list and one thread that reads it. The process that decides pushes the
decision to the list named in the transaction's row. A notification can be lost, so every waiter
also polls the row: notifications make waiting fast, and polling makes it reliable.
"""

from __future__ import annotations

import json
import logging
import math
import secrets
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from coordination import conf, registry, runtime
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup
from coordination.transactions.core.types import Outcome

if TYPE_CHECKING:
    from coordination.connections.redis.store import RedisStore

logger = logging.getLogger(__name__)

POLL_MS = 1_000
FIRST_POLL_MS = 20
FALLBACK_POLL_MS = 100
"""How often a waiting caller polls its transaction's row while Redis notifications are down."""
BLOCK_MS = 5_000
"""The timeout of one BLPOP. The reader thread exits after a timeout if there are no waiters."""
REPLY_TIMEOUT_MS = 1_000
DELIVERY_MS_MAX = 250
DELIVERY_PAUSE_MS = 1_000
"""How long this process stops sending outcome notifications after one has failed.

The pause keeps an unreachable Redis from delaying every decision.
"""
MESSAGE_TTL_MS = 60_000
REOPEN_PAUSE_MS = 250


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """A transaction's outcome and its reason."""

    outcome: Outcome
    reason: str = ""


class DecisionSubscription:
    """One caller's subscription to the decision of one transaction."""

    def __init__(self, mailbox: Mailbox) -> None:
        self._mailbox = mailbox
        self._received = Wakeup()
        self._decision: Decision | None = None

    def notify(self, decision: Decision) -> None:
        """Wake the waiting caller with its transaction's decision. Safe to call from any thread."""
        self._decision = decision
        self._received.notify()

    def wait(self, *, until: float, poll: Callable[[], Decision | None]) -> Decision | None:
        """Return the decision, or None if there is none by `until`.

        Args:
            until: when to stop waiting, in monotonic seconds.
            poll: reads the decision from the transaction's row. It runs in this thread, at least
                once before the timeout.
        """
        while True:
            remaining_s = max(0.0, until - clock.monotonic())
            self._received.wait(min(remaining_s, self._mailbox.poll_s))
            decision = self._decision or poll()
            if decision is not None or clock.monotonic() >= until:
                return decision

    async def await_decision(
        self,
        *,
        until: float,
        poll: Callable[[], Awaitable[Decision | None]],
        pause_s: float = math.inf,
    ) -> Decision | None:
        """Async version of `wait`. `pause_s` is the delay before the first poll."""
        while self._decision is None:
            remaining_s = max(0.0, until - clock.monotonic())
            await self._received.wait_async(min(remaining_s, pause_s, self._mailbox.poll_s))
            decision = self._decision or await poll()
            if decision is not None or clock.monotonic() >= until:
                return decision
            pause_s *= 2
        return self._decision


class Mailbox:
    """Passes each transaction's decision to the callers in this process that wait for it.

    Decisions from other processes arrive on a Redis list. Without Redis, the callers poll for them.
    """

    def __init__(self, store: RedisStore | None, *, node: str, poll_ms: int = POLL_MS) -> None:
        self._store = store
        self._node = node
        self._poll_ms = poll_ms
        self._reset_after_fork()
        self._reader = runtime.BackgroundThread(
            "concord-mailbox", self._read, has_work=self._has_work
        )
        runtime.register(reset=self._reset_after_fork, pause=self._pause)

    def _reset_after_fork(self) -> None:
        """Give this mailbox a new Redis key, and forget the parent's waiting callers."""
        address = f"concord:{{{self._node}}}:mailbox:{secrets.token_hex(8)}"
        self._address = address if self._store is not None else ""
        self._lock = runtime.mutex()
        self._waiters: dict[str, list[DecisionSubscription]] = {}
        self._polling_only = self._store is None
        self._resume_delivery_at = 0.0

    def _has_work(self) -> bool:
        return bool(self._waiters)

    def _pause(self) -> None:
        if self._reader.is_running and self._store is not None:
            self._push(self._store, {self._address: []})  # ends the reader's BLPOP

    @property
    def address(self) -> str:
        """The key of the Redis list on which this process receives decisions, or "" without
        Redis.
        """
        runtime.check_fork()
        return self._address

    @property
    def poll_s(self) -> float:
        """The seconds that a caller waits for a notification before polling its transaction's row.

        The interval is capped at `FALLBACK_POLL_MS` while notifications are unavailable.
        """
        return (
            min(FALLBACK_POLL_MS, self._poll_ms) if self._polling_only else self._poll_ms
        ) / 1000

    @contextmanager
    def subscribe(self, gid: str) -> Iterator[DecisionSubscription]:
        """Subscribe to the decision of transaction `gid` for the duration of a `with` block.

        Enter the block before submitting the transaction, so that the notification is not missed.
        """
        runtime.check_fork()
        subscription = DecisionSubscription(self)
        try:
            with self._lock:
                self._waiters.setdefault(gid, []).append(subscription)
            if self._store is not None:
                self._reader.start()
            yield subscription
        finally:
            with self._lock:
                # After a fork inside the block, the child does not have this waiter.
                waiters = self._waiters.get(gid, [])
                if rest := [waiter for waiter in waiters if waiter is not subscription]:
                    self._waiters[gid] = rest
                else:
                    self._waiters.pop(gid, None)

    def wait(
        self, gid: str, *, until: float, poll: Callable[[], Decision | None]
    ) -> Decision | None:
        """Wait for the decision of an already submitted transaction; return None after `until`.

        Call `poll` at once, and then at growing intervals. Polling starts early because the
        notification may go to another process, for example when this caller reuses the idempotency
        key of an existing transaction.
        """
        with self.subscribe(gid) as subscription:
            decision, pause_s = poll(), FIRST_POLL_MS / 1000
            while decision is None and pause_s < self.poll_s and clock.monotonic() < until:
                next_poll_at = min(until, clock.monotonic() + pause_s)
                decision, pause_s = subscription.wait(until=next_poll_at, poll=poll), 2 * pause_s
            return decision or subscription.wait(until=until, poll=poll)

    async def await_decision(
        self, gid: str, *, until: float, poll: Callable[[], Awaitable[Decision | None]]
    ) -> Decision | None:
        """Async version of `wait`. It does not occupy a thread."""
        with self.subscribe(gid) as subscription:
            decision = await poll()
            if decision is not None or clock.monotonic() >= until:
                return decision
            return await subscription.await_decision(
                until=until, poll=poll, pause_s=FIRST_POLL_MS / 1000
            )

    def deliver(self, decisions: Iterable[tuple[str, str, Decision]]) -> None:
        """Notify the processes that wait for these transactions' decisions.

        Each entry is (the Redis key of the waiting process, gid, decision). Callers in this process
        are woken directly, and every other process gets one Redis message. If Redis is down, this
        takes at most about 250 ms and does not raise; the callers then learn the outcome by
        polling.
        """
        by_address: dict[str, list[dict[str, str]]] = {}
        for address, gid, decision in decisions:
            if address == self.address:
                self._wake(gid, decision)
            elif address:
                payload = {"gid": gid, "outcome": decision.outcome.value, "reason": decision.reason}
                by_address.setdefault(address, []).append(payload)
        if by_address and self._store is not None and clock.monotonic() >= self._resume_delivery_at:
            self._push(self._store, by_address)

    def _push(
        self, store: RedisStore, by_address: Mapping[str, Sequence[Mapping[str, str]]]
    ) -> None:
        calls: list[tuple[str | int, ...]] = []
        for address, payload in by_address.items():
            calls.append(("RPUSH", address, json.dumps(payload)))
            calls.append(("PEXPIRE", address, MESSAGE_TTL_MS))
        try:
            store.pipeline(calls, deadline_ms=DELIVERY_MS_MAX)
        except CoordinationError as error:
            self._resume_delivery_at = clock.monotonic() + DELIVERY_PAUSE_MS / 1000
            logger.warning(
                "Could not deliver decisions (commit or abort) through Redis to the callers that "
                "wait for those transactions; waiters will poll the database: %s",
                error,
            )

    def _wake(self, gid: str, decision: Decision) -> None:
        with self._lock:
            waiters = list(self._waiters.get(gid, ()))
        for waiter in waiters:
            waiter.notify(decision)

    def _read(self) -> None:
        assert self._store is not None
        while True:
            try:
                reply = self._store.blocking(
                    "BLPOP",
                    self.address,
                    BLOCK_MS / 1000,
                    block_ms=BLOCK_MS,
                    deadline_ms=REPLY_TIMEOUT_MS,
                )
            except Exception as error:  # noqa: BLE001 - waiters can poll instead
                self._fall_back_to_polling(error)
                reply = None
            else:
                self._polling_only = False
            if reply is not None:
                self._handle_message(reply[1])
            if (reply is None or runtime.pausing()) and not self._waiters:
                return

    def _fall_back_to_polling(self, error: Exception) -> None:
        if not self._polling_only:
            logger.warning(
                "Cannot read transaction decisions from Redis; waiters will poll the database: %s",
                error,
            )
        self._polling_only = True
        time.sleep(REOPEN_PAUSE_MS / 1000)

    def _handle_message(self, message: bytes) -> None:
        try:
            decisions = {
                payload["gid"]: Decision(
                    outcome=Outcome(payload["outcome"]), reason=payload["reason"]
                )
                for payload in json.loads(message)
            }
        except ValueError, KeyError, TypeError:
            logger.exception(
                "Ignoring a malformed decision notification from Redis: %.200r", message
            )
            return
        for gid, decision in decisions.items():
            self._wake(gid, decision)


@conf.cached
def process_mailbox() -> Mailbox:
    """Return this process's `Mailbox`, which notifies waiting callers of transaction decisions.

    The mailbox uses the Redis store that TRANSACTIONS["MAILBOX"] names.
    """
    settings = conf.current()
    alias = settings.transactions.mailbox
    store = registry.redis_store(alias) if alias is not None else None
    return Mailbox(store, node=settings.node, poll_ms=settings.transactions.poll_ms)
