"""The rules for how many messages `Queue.run()` reserves at once.

The *prefetch* is the number of messages that a consumer reserves beyond one for each idle thread.
"""

from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import BATCH_BYTES_MAX, Declaration

PREFETCH_MAX = 64
"""The largest prefetch. It equals the size of a block in Redis, which is cheapest to take whole."""
PREFETCH_WORK_S = 0.025
"""The seconds that one thread should need for all prefetched messages."""
HOLD_S = 0.1
"""The seconds for which a message may wait in the consumer for its handler, or for its ack."""


def prefetch_limit(declared: Declaration, *, body_bytes_max: int) -> int:
    """Return the most messages that a consumer of this queue can safely prefetch.

    Return 0 if messages are dead-lettered after a single attempt, because a crash would then
    dead-letter all prefetched messages.
    """
    if is_last_attempt(declared, 1):
        return 0
    return min(PREFETCH_MAX, BATCH_BYTES_MAX // body_bytes_max)


def next_prefetch(previous: int, *, handled: int, handler_s: float, limit: int) -> int:
    """Return how many messages to prefetch in the next batch, based on the handlers' speed.

    The number at most doubles from one batch to the next, but can drop by any amount.

    Args:
        previous: the prefetch of the last batch.
        handled: the number of handler calls that have finished since then.
        handler_s: the total duration of those calls.
        limit: the result of `prefetch_limit`.
    """
    if handled == 0:
        return min(previous, limit)
    grown = min(max(1, 2 * previous), limit)
    if grown * handler_s <= PREFETCH_WORK_S * handled:
        return grown
    return int(PREFETCH_WORK_S * handled / handler_s)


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
