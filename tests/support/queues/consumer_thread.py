"""Runs `Queue.run` in a background thread during a block."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from coordination.queues.api import Delivery, Queue
from tests.support.queues.consumption import DEADLINE_S


@contextmanager
def running(
    q: Queue, handler: Callable[[Delivery], object], *, concurrency: int = 4, **options: object
) -> Iterator[threading.Event]:
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(q.run, handler, concurrency=concurrency, stop=stop, **options)
        try:
            yield stop
        finally:
            stop.set()
            ended.result(timeout=2 * DEADLINE_S)
