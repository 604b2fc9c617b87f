"""What the rows show of the tasks that wait in a queue. A task that is not due does not wait."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple


class QueueBacklog(NamedTuple):
    """The unstarted tasks of one queue."""

    waiting: int = 0
    oldest_ms: int = 0
    """The longest wait so far, from the later of creation and ETA."""
    scheduled: int = 0
    """Those that were seen not to be due. There may be more."""
    is_capped: bool = False
    """Whether more may be waiting than were counted."""

    def depth(self, in_broker: int | None) -> int:
        """Return the number of waiting tasks, given the queue's length in the broker.

        The broker also counts tasks that have no row, and countdowns that no worker has fetched.
        """
        if in_broker is None or (self.scheduled and not self.is_capped):
            return self.waiting
        return max(self.waiting, in_broker - self.scheduled)


def add_up(parts: Iterable[Mapping[str, QueueBacklog]]) -> dict[str, QueueBacklog]:
    """Return each queue's backlog over several states or databases."""
    total: dict[str, QueueBacklog] = {}
    for part in parts:
        for queue, backlog in part.items():
            known = total.get(queue, QueueBacklog())
            total[queue] = QueueBacklog(
                waiting=known.waiting + backlog.waiting,
                oldest_ms=max(known.oldest_ms, backlog.oldest_ms),
                scheduled=known.scheduled + backlog.scheduled,
                is_capped=known.is_capped or backlog.is_capped,
            )
    return total
