"""The rules for how many messages `Queue.run()` reserves at once.

The *prefetch* is the number of messages that a consumer reserves beyond one for each idle thread.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import BATCH_BYTES_MAX, BATCH_MAX, Declaration

PREFETCH_MAX = 64
"""The largest prefetch. It equals the size of a block in Redis, which is cheapest to take whole."""
PREFETCH_WORK_S = 0.025
"""The seconds that a consumer should need for all prefetched messages, and a handler for one."""
HOLD_S = 0.1
"""The seconds for which a message may wait in the consumer for its handler, or for its ack."""
SHARED_ACK_S = 0.005
"""The seconds for which a thread may wait for the rest of its batch, to ack all in one call."""
BRIEF_CREDIT = 20
"""The credit from which a consumer keeps its turn until its batch has started."""
ACK_BYTES_MAX = 2 * 1024 * 1024
"""How much data, such as tasks' results, may travel with the acks of one call."""


class HandlerTimings(NamedTuple):
    """The handler calls that have finished since the last batch."""

    calls: int = 0
    total_s: float = 0.0
    elapsed_s: float = 0.0
    """Like `total_s`, but the time during which calls overlapped counts once."""

    def with_call(self, duration_s: float, *, since_previous_s: float) -> HandlerTimings:
        """Add a call that has finished `since_previous_s` after the previous one."""
        calls, total_s, elapsed_s = self
        return HandlerTimings(
            calls + 1, total_s + duration_s, elapsed_s + min(duration_s, since_previous_s)
        )


def prefetch_limit(declared: Declaration, *, body_bytes_max: int) -> int:
    """Return the most messages that a consumer of this queue can safely prefetch.

    Return 0 if messages are dead-lettered after a single attempt, because a crash would then
    dead-letter all prefetched messages.
    """
    if is_last_attempt(declared, 1):
        return 0
    return min(PREFETCH_MAX, BATCH_BYTES_MAX // body_bytes_max)


def next_prefetch(previous: int, timings: HandlerTimings, *, limit: int) -> int:
    """Return how many messages to prefetch in the next batch, based on the handlers' speed.

    The number at most doubles from `previous`, but can drop by any amount. `limit` is the result of
    `prefetch_limit`.
    """
    if timings.calls == 0:
        return min(previous, limit)
    allowed_s = PREFETCH_WORK_S * timings.calls
    if timings.total_s > allowed_s:
        return 0  # however many threads there are, none may be free soon
    grown = min(max(1, 2 * previous), limit)
    # Not the total, which includes the threads' waits for each other's GIL.
    if grown * timings.elapsed_s <= allowed_s:
        return grown
    return int(allowed_s / timings.elapsed_s)


def next_credit(credit: int, timings: HandlerTimings) -> int:
    """Return the evidence that a queue's handlers keep the interpreter busy, and seldom wait.

    Each brief call adds one, and each slow batch costs `BRIEF_CREDIT`. One slow batch must not
    settle it, because an overloaded process makes all handlers look slow.
    """
    if _are_brief(timings) or not timings.calls:
        return min(credit + timings.calls, 8 * BRIEF_CREDIT)
    return max(0, credit - BRIEF_CREDIT)


def _are_brief(timings: HandlerTimings) -> bool:
    return timings.total_s < SHARED_ACK_S * timings.calls


def shared_ack_wait_s(timings: HandlerTimings) -> float:
    """Return how long a thread without a next message waits for its batch before it sends the acks.

    Slower handlers would not finish in that time, so their threads do not wait.
    """
    return SHARED_ACK_S if _are_brief(timings) else 0.0


def ack_batches[M](messages: Iterable[M], size_of: Callable[[M], int]) -> Iterator[list[M]]:
    """Split finished messages into calls. A message above the limit gets a call of its own."""
    batch: list[M] = []
    total = 0
    for message in messages:
        size = size_of(message)
        if batch and (len(batch) == BATCH_MAX or total + size > ACK_BYTES_MAX):
            yield batch
            batch, total = [], 0
        batch.append(message)
        total += size
    if batch:
        yield batch


def batch_size(*, idle_threads: int, prefetch: int) -> int:
    """Return how many messages to reserve: one for each idle thread, plus `prefetch`.

    The total is capped at `PREFETCH_MAX`, but is never less than `idle_threads`.
    """
    return max(idle_threads, min(idle_threads + prefetch, PREFETCH_MAX))


def has_collapsed(prefetch: int, *, peak: int) -> bool:
    """Return whether the prefetch count has dropped far below its earlier `peak`.

    A broker such as RabbitMQ may still be pushing `peak` messages to this process in advance. After
    such a drop they would wait here unhandled, so the caller returns them to the queue.
    """
    return peak > 4 * (prefetch + 1)
