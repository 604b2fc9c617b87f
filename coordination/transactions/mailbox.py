"""How a waiter learns the decision: a Redis list of its process, with the row behind it.

Each process that waits has one list and one thread that reads it. Whoever decides pushes the
decision to the list named in the transaction's row. A message can be lost, so every waiter also
reads the row now and then: the message makes waiting quick, the row makes it certain.
"""

import asyncio
import json
import logging
import math
import secrets
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from coordination import clock, conf, registry, runtime, timeouts
from coordination.connections.redis import RedisStore
from coordination.exceptions import CoordinationError
from coordination.transactions.types import Outcome

logger = logging.getLogger(__name__)

POLL_MS = 1_000
FIRST_POLL_MS = 20
DEAF_POLL_MS = 100
"""How often a waiter reads the row while no message can arrive."""
BLOCK_MS = 5_000
"""One read of the list; the thread ends after a silent one with nobody waiting."""
ANSWER_MS = 1_000
DELIVERY_MS_MAX = 250
DELIVERY_PAUSE_MS = 1_000
"""After a failed delivery none is tried for so long: no decider queues behind a dead Redis."""
MESSAGE_TTL_MS = 60_000
REOPEN_PAUSE_MS = 250


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """What the register of a transaction holds."""

    outcome: Outcome
    reason: str = ""


class Expectation:
    """One caller's readiness to hear of one transaction, from the moment it was made."""

    def __init__(self, mailbox: "Mailbox") -> None:
        self._mailbox = mailbox
        self._heard = threading.Event()
        self._decision: Decision | None = None
        self._listener: tuple[asyncio.AbstractEventLoop, asyncio.Event] | None = None

    def notify(self, decision: Decision) -> None:
        """Hand over the decision, from any thread."""
        self._decision = decision
        self._heard.set()
        if self._listener is not None:
            loop, heard = self._listener
            with suppress(RuntimeError):  # the loop has ended
                loop.call_soon_threadsafe(heard.set)

    def wait(self, *, until: float, poll: Callable[[], Decision | None]) -> Decision | None:
        """Return the decision, or None when there is none at ``until``.

        Args:
            until: when to give up, on the monotonic clock, in seconds.
            poll: reads the row; runs in this thread, at least once before giving up.
        """
        while True:
            left_s = max(0.0, until - clock.monotonic())
            self._heard.wait(min(left_s, self._mailbox.poll_s))
            found = self._decision or poll()
            if found is not None or clock.monotonic() >= until:
                return found

    async def listen(
        self,
        *,
        until: float,
        poll: Callable[[], Awaitable[Decision | None]],
        pause_s: float = math.inf,
    ) -> Decision | None:
        """Async twin of `wait`, which holds no thread; `pause_s`: when `poll` is called first."""
        heard = asyncio.Event()
        self._listener = asyncio.get_running_loop(), heard
        while self._decision is None:  # it may have come before there was a listener
            left_s = max(0.0, until - clock.monotonic())
            with suppress(TimeoutError):
                async with timeouts.timeout(min(left_s, pause_s, self._mailbox.poll_s)):
                    await heard.wait()
            found = self._decision or await poll()
            if found is not None or clock.monotonic() >= until:
                return found
            pause_s *= 2
        return self._decision


class Mailbox:
    """Decisions on their way to this process's waiters. Without a store, waiters only poll."""

    def __init__(self, store: RedisStore | None, *, node: str, poll_ms: int = POLL_MS) -> None:
        self._store = store
        self._node = node
        self._poll_ms = poll_ms
        self._start_afresh()
        runtime.register(reset=self._start_afresh, pause=self._pause)

    def _start_afresh(self) -> None:
        """Become the mailbox of this process; after a fork the parent's waiters are not ours."""
        named = f"concord:{{{self._node}}}:mailbox:{secrets.token_hex(8)}"
        self._address = named if self._store is not None else ""
        self._lock = threading.Lock()
        self._waiters: dict[str, list[Expectation]] = {}
        self._reader: threading.Thread | None = None
        self._deaf = self._store is None
        self._delivers_from = 0.0

    def _pause(self) -> None:
        if self._reader is not None and self._store is not None:
            self._push(self._store, {self._address: []})  # ends the reader's BLPOP

    @property
    def address(self) -> str:
        """The Redis key that this process reads; empty without a store."""
        runtime.check_fork()
        return self._address

    @property
    def poll_s(self) -> float:
        """How long a waiter may rely on messages before it reads the row."""
        return (min(DEAF_POLL_MS, self._poll_ms) if self._deaf else self._poll_ms) / 1000

    @contextmanager
    def expect(self, gid: str) -> Iterator[Expectation]:
        """Be ready for the decision of ``gid`` during the block: enter before it can be sent."""
        runtime.check_fork()
        expectation = Expectation(self)
        try:
            with self._lock:
                self._waiters.setdefault(gid, []).append(expectation)
                if self._reader is None and self._store is not None:
                    self._reader = runtime.start_thread(
                        partial(self._read, self._store), "concord-mailbox"
                    )
            yield expectation
        finally:
            with self._lock:
                # A process forked inside the block knows nothing of this waiter.
                waiters = self._waiters.pop(gid, [])
                if rest := [waiter for waiter in waiters if waiter is not expectation]:
                    self._waiters[gid] = rest

    def wait(
        self, gid: str, *, until: float, poll: Callable[[], Decision | None]
    ) -> Decision | None:
        """Wait for a transaction begun earlier: reads the row at once, then ever less often.

        Whoever decides may not know of this waiter, as when a repeated key meets the first call.
        """
        with self.expect(gid) as expectation:
            found, pause_s = poll(), FIRST_POLL_MS / 1000
            while found is None and pause_s < self.poll_s and clock.monotonic() < until:
                look = min(until, clock.monotonic() + pause_s)
                found, pause_s = expectation.wait(until=look, poll=poll), 2 * pause_s
            return found or expectation.wait(until=until, poll=poll)

    async def listen(
        self, gid: str, *, until: float, poll: Callable[[], Awaitable[Decision | None]]
    ) -> Decision | None:
        """Async twin of `wait`, which holds no thread."""
        with self.expect(gid) as expectation:
            found = await poll()
            if found is not None or clock.monotonic() >= until:
                return found
            return await expectation.listen(until=until, poll=poll, pause_s=FIRST_POLL_MS / 1000)

    def deliver(self, decisions: Iterable[tuple[str, str, Decision]]) -> None:
        """Tell processes by their addresses what was decided of gids, one message for each process.

        Never raises for a dead Redis and takes at most about 250 ms: the waiter reads the row.
        """
        posts: dict[str, list[dict[str, str]]] = {}
        for address, gid, decision in decisions:
            if address == self.address:
                self._wake(gid, decision)
            elif address:
                told = {"gid": gid, "outcome": decision.outcome.value, "reason": decision.reason}
                posts.setdefault(address, []).append(told)
        if posts and self._store is not None and clock.monotonic() >= self._delivers_from:
            self._push(self._store, posts)

    def _push(self, store: RedisStore, posts: Mapping[str, Sequence[Mapping[str, str]]]) -> None:
        calls: list[tuple[str | int, ...]] = []
        for address, told in posts.items():
            calls.append(("RPUSH", address, json.dumps(told)))
            calls.append(("PEXPIRE", address, MESSAGE_TTL_MS))
        try:
            store.pipeline(calls, deadline_ms=DELIVERY_MS_MAX)
        except CoordinationError as error:
            self._delivers_from = clock.monotonic() + DELIVERY_PAUSE_MS / 1000
            logger.warning("Decisions are not delivered, waiters read the rows: %s", error)

    def _wake(self, gid: str, decision: Decision) -> None:
        with self._lock:
            waiters = list(self._waiters.get(gid, ()))
        for waiter in waiters:
            waiter.notify(decision)

    def _read(self, store: RedisStore) -> None:
        while True:
            try:
                reply = store.blocking(
                    *("BLPOP", self.address, BLOCK_MS / 1000),
                    block_ms=BLOCK_MS,
                    deadline_ms=ANSWER_MS,
                )
            except Exception as error:  # noqa: BLE001 - no other reader would be started
                self._turn_deaf(error)
                reply = None
            else:
                self._deaf = False
            if reply is not None:
                self._open(reply[1])
            if (reply is None or runtime.pausing()) and self._leave_when_idle():
                return

    def _turn_deaf(self, error: Exception) -> None:
        if not self._deaf:
            logger.warning("The mailbox is deaf, waiters read the rows: %s", error)
        self._deaf = True
        time.sleep(REOPEN_PAUSE_MS / 1000)

    def _leave_when_idle(self) -> bool:
        with self._lock:
            if self._waiters:
                return False
            self._reader = None
            return True

    def _open(self, message: bytes) -> None:
        try:
            decisions = {
                told["gid"]: Decision(outcome=Outcome(told["outcome"]), reason=told["reason"])
                for told in json.loads(message)
            }
        except (ValueError, KeyError, TypeError):
            logger.exception("A mailbox message makes no sense: %.200r", message)
            return
        for gid, decision in decisions.items():
            self._wake(gid, decision)


@conf.cached
def process_mailbox() -> Mailbox:
    """Return the mailbox of this process, on the store that TRANSACTIONS["MAILBOX"] names."""
    settings = conf.current()
    alias = settings.transactions.mailbox
    store = registry.redis_store(alias) if alias is not None else None
    return Mailbox(store, node=settings.node, poll_ms=settings.transactions.poll_ms)
