"""The cases that send tasks, which run in an agent."""

import time
import timeit
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from django.db import transaction

from bench.celery_outbox.project.tasks import HAS_OUTBOX, TASKS, insert_row
from bench.celery_outbox.workloads import BACKLOGS, BULK_TASKS, CALLS
from bench.harness.chunks import Chunk


@dataclass(slots=True)
class Sender:
    """Makes a fixed number of calls in each turn, so that both sites do the same work."""

    name: str
    call: Callable[[], object]
    calls: int = 1
    chunk_s: float = 0.0

    def run(self, seconds: float) -> Chunk:
        cpu_before_s = time.process_time()
        latencies = timeit.repeat(self.call, number=1, repeat=self.calls)
        cpu_s = time.process_time() - cpu_before_s
        return Chunk(latencies=tuple(latencies), elapsed=sum(latencies), cpu=cpu_s)


def place_order(task_name: str, count: int) -> None:
    """Commit one row and send `count` tasks."""
    task = TASKS[task_name]
    send = task.delay if HAS_OUTBOX else task.delay_on_commit
    with transaction.atomic():
        insert_row("orders")
        for _ in range(count):
            send()


def cases() -> list[Sender]:
    """Return the measured callers, and for each task a case that fills its queue."""
    return [
        Sender("transaction", partial(place_order, "insert", 1), CALLS["transaction"]),
        Sender("bulk", partial(place_order, "insert", BULK_TASKS), CALLS["bulk"]),
        Sender("call", TASKS["insert"].delay, CALLS["call"]),
        *(Sender(name, partial(place_order, name, count)) for name, count in BACKLOGS.items()),
    ]
