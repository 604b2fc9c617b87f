"""What RabbitMQ has delivered to this process of one queue: messages nobody took yet, and those in
hand with their leases.

RabbitMQ gives out as many as it was granted, so no more is granted than was asked for, and what
nobody asks for any more goes back. It knows no leases: they are kept here, by the monotonic clock,
and end for all at once when the process does.
"""

from __future__ import annotations

import secrets
import threading
from collections import deque
from collections.abc import Iterable, Sequence

from coordination import clock
from coordination.connections.rabbitmq import (
    Answer,
    Arrived,
    Channel,
    RabbitMQStore,
    Role,
    Steps,
    Wire,
)
from coordination.exceptions import StoreUnavailable
from coordination.locks.bells import Bells
from coordination.queues.stores import rabbitmq_messages as messages
from coordination.queues.stores import rabbitmq_topology as topology
from coordination.queues.stores.rabbitmq_messages import Held
from coordination.queues.types import BATCH_BYTES_MAX, Declaration

IDLE_S = 5.0
"""Messages that nobody asked for during this go back, and later the channel they came by."""
FILL_S = 0.25
"""How long to wait for messages that the server has and did not send yet."""
FIRST = 64  # as long as nobody knows how large they are
LOOKS_MAX = 5
"""How often it is counted again while messages arrive."""
RETURN_S = 0.05
"""How long a message that goes back may be seen nowhere."""


class Inbox:
    """Of one queue, for all threads of the process."""

    def __init__(self, store: RabbitMQStore, queue: Declaration, bells: Bells) -> None:
        self.queue = queue
        self._store = store
        self._bells = bells
        self._mutex = threading.Lock()
        self._filling = threading.Lock()
        self._ready: deque[Held] = deque()
        self._claimed: dict[str, tuple[float, list[Held]]] = {}
        """By op: those of a call whose answer was lost, until it is made again."""
        self._taken: dict[str, tuple[float, Held]] = {}
        """By receipt: until when its lease lasts."""
        self._waiters: dict[str, float] = {}
        self._channel: Channel | None = None
        self._consumers: list[str] = []
        self._credit = 0
        self._arrivals = 0
        self._asked_at = 0.0
        self._gave_back_at = 0.0

    # Taking.

    def take(self, op: str, count: int, *, stay_s: float, deadline_ms: int) -> list[Held]:
        """Up to `count`; `stay_s`: with none, a message within that time rings the bell of `op`.

        Raises StoreUnavailable.
        """
        with self._mutex:
            self._asked_at = clock.monotonic()
            if (claimed := self._claimed.pop(op, None)) is not None:
                return claimed[1]
            ready = len(self._ready)
        if ready < (1 if stay_s else count):
            self._fill(count, deadline_ms)
        with self._mutex:
            found, twins = self._popped(count)
            self._waiters.pop(op, None)
            if stay_s and not found:
                self._waiters[op] = clock.monotonic() + stay_s
        self.ack(twins)
        return found

    def leave(self, op: str) -> None:
        """This one waits no longer; if it was rung for, another one is instead."""
        with self._mutex:
            waited = self._waiters.pop(op, None) is not None
            rung = None if waited else self._rung()
        self._ring(rung)

    def _popped(self, count: int) -> tuple[list[Held], list[Held]]:
        """The next messages, no more than one call may carry, and those published twice.

        Another copy of these is in hand. Should that not be done, it comes again itself.
        """
        found: list[Held] = []
        twins: list[Held] = []
        ids = {held.id for _, held in self._taken.values()}
        size = 0
        while self._ready and len(found) < count:
            size += len(self._ready[0].message.body)
            if found and size > BATCH_BYTES_MAX:
                break
            held = self._ready.popleft()
            (twins if held.id in ids else found).append(held)
            ids.add(held.id)
        return found, twins

    def claim(self, op: str, held: Sequence[Held]) -> None:
        """Keep them for another call with this op: it may have begun them."""
        with self._mutex:
            self._claimed[op] = (clock.monotonic() + IDLE_S, self._present(held))

    def put_back(self, held: Sequence[Held]) -> None:
        """They are the next again."""
        with self._mutex:
            self._ready.extendleft(reversed(self._present(held)))
            rung = self._rung()
        self._ring(rung)

    def _present(self, held: Sequence[Held]) -> list[Held]:
        """Those that the server will not deliver again by itself, with the mutex held.

        What came by a channel that was lost must not pass for another copy of what comes again.
        """
        return [each for each in held if each.channel is self._channel]

    # What is in hand.

    def hold(self, receipt: str, held: Held, until: float) -> None:
        """It was taken: its lease ends then."""
        with self._mutex:
            if self._present([held]):
                self._taken[receipt] = (until, held)

    def watch(self) -> None:
        """Let leases end in time."""
        with self._mutex:
            ends = min((until for until, _ in self._taken.values()), default=None)
        if ends is not None:
            self._store.later((self, "lapse"), ends, self._lapse)

    def hold_back(self, held: Held, until: float) -> None:
        """It came again while its taker has it: nobody gets it before then."""
        self.hold(_came_again(held.id), held, until)

    def extend(self, receipt: str, until: float) -> None:
        """Let a lease end later, if it is in hand."""
        with self._mutex:
            if receipt in self._taken:
                self._taken[receipt] = (until, self._taken[receipt][1])

    def let_go(self, receipt: str, id_: str) -> Held | None:
        """It is not in hand any more, also as one that came again; None when it was not."""
        with self._mutex:
            taken = self._taken.pop(receipt, None) or self._taken.pop(_came_again(id_), None)
        return None if taken is None else taken[1]

    def ack(self, held: Iterable[Held]) -> None:
        """Tell the server that it may forget them."""
        done = [each for each in held if each.channel.open]

        def send() -> None:
            for each in done:
                each.channel.ack(each.message.tag)

        if done:
            self._store.tell(send)

    def give_back(self, held: Iterable[Held]) -> None:
        """Tell the server to deliver them again, to anybody."""
        back = [each for each in held if each.channel.open]

        def send() -> None:
            for each in back:
                each.channel.give_back(each.message.tag)
            self._gave_back_at = clock.monotonic()

        if back:
            self._gave_back_at = clock.monotonic()
            self._store.tell(send)

    # Looking.

    def look(self, channel: Channel) -> Steps[tuple[int, int]]:
        """How many are ready, and how many are in hand here; `channel` is that of `consuming`."""
        _, count, _ = yield channel.look(topology.queue_name(self.queue.name))
        # Those that were on their way meanwhile are here once this is answered.
        yield channel.limit(1)
        with self._mutex:
            claimed = sum(len(held) for _, held in self._claimed.values())
            return count + len(self._ready), len(self._taken) + claimed

    def counted(self) -> tuple[int, int]:
        """How many are ready, and how many are in hand here. Raises StoreUnavailable."""

        def steps(wire: Wire) -> Steps[tuple[int, int]]:
            ready, in_hand = 0, 0
            if self._channel is not None:
                ready, in_hand = yield from self._settled(self._channel)
            if ready == 0:
                yield from topology.declare(wire, self.queue, store=self._store.alias)
                ready = yield from wire.count_surely(topology.queue_name(self.queue.name))
            return ready, in_hand

        return topology.ask(self._store, self.queue, steps, taking=True)

    def _settled(self, channel: Channel) -> Steps[tuple[int, int]]:
        """As `look`; again while messages arrive, which the server may have counted before."""
        for _ in range(LOOKS_MAX):
            arrived = self._arrivals
            found = yield from self.look(channel)
            if arrived == self._arrivals:
                break
        return found

    def consuming(self, wire: Wire) -> Steps[Channel]:
        """The channel by which messages come."""
        if self._channel is not None and self._channel.open:
            return self._channel
        yield from topology.declare(wire, self.queue, store=self._store.alias)
        channel = yield from wire.channel()
        if self._channel is not None and self._channel.open:
            # Another exchange was quicker, and what it asked for comes by its own channel.
            channel.close_it()
            return self._channel
        with self._mutex:
            self._channel, self._credit, self._consumers = channel, 0, []
        self._store.later((self, "idle"), clock.monotonic() + IDLE_S, self._idle)
        channel.delivered = self._arrived
        channel.closed = lambda: self._lost(channel)
        return channel

    def settle_down(self) -> None:
        """Wait until what was given back is seen by the server's statistics."""
        left_s = self._gave_back_at + RETURN_S - clock.monotonic()
        if left_s > 0:
            threading.Event().wait(left_s)

    def empty(self, *, deadline_ms: int) -> None:
        """Give back what nobody took, so that it is the server's to count and to move."""
        if self._channel is None:
            return

        def steps(_wire: Wire) -> Steps[None]:
            yield from self._cancel()

        self._store.run(steps, role=Role.CONSUME, changes=False, deadline_ms=deadline_ms)
        self.settle_down()

    # In the thread of the connections.

    def _fill(self, count: int, deadline_ms: int) -> None:
        due = clock.monotonic() + deadline_ms / 1000
        if not self._filling.acquire(timeout=deadline_ms / 1000):
            raise StoreUnavailable(
                f"Queue {self.queue.name!r}: others wait for messages of it, and got no answer.",
                name=self.queue.name,
                store=self._store.alias,
            )
        try:
            left_ms = max(1, int((due - clock.monotonic()) * 1000))
            topology.ask(
                self._store,
                self.queue,
                lambda wire: self._filled(wire, count),
                taking=True,
                deadline_ms=left_ms,
            )
        finally:
            self._filling.release()

    def _filled(self, wire: Wire, count: int) -> Steps[None]:
        until, room = clock.monotonic() + FILL_S, FIRST
        while True:
            channel = yield from self.consuming(wire)
            yield from self._grant(channel, min(count, room))
            ready, _ = yield from self.look(channel)
            with self._mutex:
                here = len(self._ready)
                size = sum(len(each.message.body) for each in self._ready)
            if here >= FIRST:
                room = here * BATCH_BYTES_MAX // max(1, size)
            if here >= min(count, room) or ready == here or clock.monotonic() > until:
                return

    def _grant(self, channel: Channel, count: int) -> Steps[None]:
        """Allow so many deliveries that `count` can be taken, and those who wait get theirs."""
        with self._mutex:
            now = clock.monotonic()
            self._waiters = {op: until for op, until in self._waiters.items() if until > now}
            claimed = sum(len(held) for _, held in self._claimed.values())
            lacking = count + len(self._taken) + len(self._waiters) + claimed - self._credit
            if lacking <= 0:
                return
            # A consumer's own limit cannot grow; doubling keeps them few.
            more = max(lacking, self._credit)
            tag = f"concord-{secrets.token_hex(6)}"
            self._credit += more
            self._consumers.append(tag)
        yield channel.limit(more)
        yield channel.consume(topology.queue_name(self.queue.name), tag)

    def _arrived(self, message: Arrived) -> None:
        channel = self._channel
        assert channel is not None
        if not message.id:
            messages.tell_of_unnamed(self.queue.name)
        with self._mutex:
            self._arrivals += 1
            unwanted = not self._consumers
            if not unwanted:
                self._ready.append(Held(channel, message, messages.id_of(message)))
            rung = self._rung()
        if unwanted:
            channel.give_back(message.tag)
        self._ring(rung)

    def _rung(self) -> str | None:
        """Who is to be woken, with the mutex held."""
        if not self._ready or not self._waiters:
            return None
        op = next(iter(self._waiters))
        del self._waiters[op]
        return op

    def _ring(self, op: str | None) -> None:
        if op is not None:
            self._bells.ring(op)

    def _lost(self, channel: Channel) -> None:
        """The server gives all of it to somebody else, or to us again."""
        with self._mutex:
            if self._channel is not channel:
                return
            self._channel, self._credit, self._consumers = None, 0, []
            self._ready.clear()
            self._claimed.clear()
            self._taken.clear()
            waiters, self._waiters = list(self._waiters), {}
        for op in waiters:
            self._bells.ring(op)

    def _lapse(self) -> None:
        now = clock.monotonic()
        with self._mutex:
            ended = [receipt for receipt, (until, _) in self._taken.items() if until <= now]
            back = [self._taken.pop(receipt)[1] for receipt in ended]
        for each in back:
            each.channel.give_back(each.message.tag)
        if back:
            self._gave_back_at = now
        self.watch()

    def _idle(self) -> None:
        """Look now and then, while there is a channel, whether anybody needs it."""
        now = clock.monotonic()
        with self._mutex:
            over = [op for op, (until, _) in self._claimed.items() if until <= now]
            for op in over:
                self._ready.extend(self._claimed.pop(op)[1])
            channel, idle_at = self._channel, self._asked_at + IDLE_S
            wanted = bool(self._ready or self._claimed or self._consumers)
            if channel is None:
                return
            if now >= idle_at and not (wanted or self._taken or channel.awaited):
                self._channel = None
        if self._channel is None:
            channel.close_it()
            return
        self._store.later((self, "idle"), idle_at if now < idle_at else now + IDLE_S, self._idle)
        if wanted and now >= idle_at:
            # What is asked last is not waited for.
            next(self._cancel(), None)

    def _cancel(self) -> Steps[None]:
        """Want no more, and give back what nobody took."""
        channel = self._channel
        with self._mutex:
            back, self._ready = list(self._ready), deque()
            tags, self._consumers, self._credit = self._consumers, [], 0
        if channel is None or not channel.open:
            return
        answers: list[Answer] = [channel.cancel(tag) for tag in tags]
        for each in back:
            each.channel.give_back(each.message.tag)
        if back:
            self._gave_back_at = clock.monotonic()
        # Not `yield from`: a list takes no answers.
        for answer in answers:  # noqa: UP028
            yield answer


def _came_again(id_: str) -> str:
    return f"held.{id_}"
