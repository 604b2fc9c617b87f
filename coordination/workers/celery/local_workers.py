"""Runs Concord's transaction tasks in threads of the sweeper when there is no Celery broker.

The sweeper (`concord sweep`) normally recovers an unfinished transaction by sending tasks to Celery
workers. Without a broker, these threads receive the tasks and run the same code.
"""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.base.celery_api import application, routing
from coordination.connections.shared_connections import shared_connections
from coordination.runtime.attempt_context import run_worker_job
from coordination.transactions.core.types import Phase
from coordination.transactions.execution import worker
from coordination.transactions.messaging import dispatch
from coordination.transactions.participants.effect_providers import load_clients
from coordination.transactions.recovery.lanes import Lanes

THREADS: Final = 4
"""The number of threads for each queue. Commits and rollbacks have their own threads, because a
participant that is being prepared may wait for the locks of a branch that must be finished.
So do the retries of each queue, because a failing service may keep many of them busy.
"""
_PHASES: Final = {task: phase for phase, task in dispatch.TASKS.items()}


@contextmanager
def unless_broker(*, finish_queued: bool) -> Iterator[None]:
    """Run this node's transaction tasks in local threads for the duration of the `with` block.

    Does nothing if a Celery broker is configured. With `finish_queued`, leaving the block also
    waits for the tasks that have not started yet.
    """
    if application.has_broker():
        yield
        return
    load_clients()
    lanes = Lanes(threads=THREADS)
    for phase in _PHASES.values():
        queue = dispatch.queue_of(phase, conf.current().node)
        routing.local_consumers[queue] = partial(_receive, lanes, queue)
    try:
        yield
        if finish_queued:
            lanes.wait_until_idle()
    finally:
        lanes.close()
        routing.local_consumers.clear()


def _receive(lanes: Lanes, queue: str, task: str, arguments: dict[str, Any]) -> None:
    arguments = dict(arguments)
    lane = f"{queue} retries" if arguments.pop(dispatch.RETRY_ARGUMENT, False) else queue
    # The key merges the duplicates that occur because the sweeper resends its requests.
    lanes.submit(lane, f"{task} {arguments}", partial(_run, lanes, lane, task, arguments))


def _run(lanes: Lanes, lane: str, task: str, arguments: dict[str, Any]) -> None:
    phase = _PHASES[task]
    # The requests that wait for a prepared branch may have taken all other connections.
    sessions = nullcontext() if phase is Phase.PREPARE else shared_connections(urgent=True)
    try:
        with sessions:
            run_worker_job(partial(worker.handle_message, phase, **arguments))
    except BaseException:
        connections.close_all()
        raise
    finally:
        if not lanes.has_work(lane):  # connecting would take longer than most jobs
            connections.close_all()
