"""Keeps the logging handlers that have a thread, a buffer or a socket working in a forked child."""

import queue
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from logging.handlers import QueueListener
from typing import Any, Final

from coordination.runtime.children.inheritance import listener_of
from coordination.runtime.patches import logging_patches

FULL_QUEUE_POLL_S: Final = 0.01


def running_listeners() -> list[QueueListener]:
    """Return the listeners that have a thread in this process."""
    return [listener for listener in map(listener_of, threading.enumerate()) if listener]


@contextmanager
def paused_listeners() -> Iterator[list[QueueListener]]:
    """Stop the listeners during a fork, so that it copies no lock that they hold. Yield them."""
    listeners = running_listeners()
    local: list[Any] = [listener for listener in listeners if _has_local_queue(listener)]
    for listener in local:  # all of them first, because several may read one queue
        _request_stop(listener)
    for listener in local:
        listener._thread.join()
        logging_patches.mark_stopped(listener)
    try:
        yield listeners
    finally:
        for listener in local:
            QueueListener.start(listener)


def drain_listeners() -> None:
    """Wait until the queued records are handled. An exit handler can still stop each listener."""
    with paused_listeners():
        pass


def restart(listeners: Sequence[Any]) -> None:
    """In a child, drop the parent's unwritten records and start the parent's `listeners` again."""
    logging_patches.reset_inherited_handlers()
    served = [listener.queue for listener in running_listeners()]  # by a hook of the project
    stopped = []
    for listener in listeners:
        if not _has_local_queue(listener):
            # The parent's listener receives this child's records, and must outlive the child.
            logging_patches.disable_stop(listener)
        elif listener.queue not in served:
            _empty(listener.queue)
            stopped.append(listener)
    for listener in stopped:
        logging_patches.mark_stopped(listener)
        QueueListener.start(listener)


def _has_local_queue(listener: QueueListener) -> bool:
    return isinstance(listener.queue, (queue.Queue, queue.SimpleQueue))


def _request_stop(listener: QueueListener) -> None:
    while True:
        with suppress(queue.Full):
            listener.enqueue_sentinel()
            return
        threading.Event().wait(FULL_QUEUE_POLL_S)


def _empty(records: Any) -> None:
    if isinstance(records, queue.Queue):
        queue.Queue.__init__(records, records.maxsize)  # also replaces its lock and its waiters
    while not records.empty():
        records.get_nowait()
