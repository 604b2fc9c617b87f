"""The worker process that runs tasks from several queues until it is signalled to stop."""

from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from threading import TIMEOUT_MAX

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.backend_options import retried_errors
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.client.consumer import prepared_consumer
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.runtime.shutdown import stop_on_signal
from coordination.workers.heartbeats.neighbours import announce_until
from coordination.workers.heartbeats.sender import send_heartbeats_until
from coordination.workers.heartbeats.types import ProcessKind


def run_worker(
    backend: QueueBackend,
    queues: Mapping[str, ConsumerOptions],
    *,
    interrupt_after_s: float | None = None,
) -> None:
    """Run tasks from these queues, each with its options, until SIGTERM or SIGINT.

    Running tasks finish first, or are interrupted `interrupt_after_s` after the signal. An error
    that stops one queue stops all of them and is re-raised.
    """
    maintainer = ResultMaintainer(backend.database)
    with ExitStack() as stack:
        consumers = []
        for name, options in queues.items():
            handler = TaskHandler(
                maintainer,
                backend.accepted_nodes(),
                atomic=options.atomic,
                retry_on=retried_errors(backend, name),
            )
            consumer = prepared_consumer(backend.queue(name), handler, options)
            consumers.append(stack.enter_context(consumer))
        stop = stack.enter_context(stop_on_signal())
        maintainer.shutdown = stop
        stack.enter_context(maintainer.running())
        pool = stack.enter_context(ThreadPoolExecutor(len(queues) + 1))
        running = [pool.submit(run, stop) for run in consumers]
        for future in running:
            # Stop every queue: a worker that served only some of them would still look healthy.
            future.add_done_callback(lambda _: stop.set())
        if interrupt_after_s is not None:
            pool.submit(_interrupt_late_tasks, maintainer, running, interrupt_after_s)
        announce_until(stop, [backend.store])
        task_queues = [f"{backend.alias} {name}" for name in queues]
        slots = sum(options.workers for options in queues.values())
        send_heartbeats_until(stop, ProcessKind.PERFORM, task_queues=task_queues, slots=slots)
    for future in running:
        future.result()


def _interrupt_late_tasks(
    maintainer: ResultMaintainer, consumers: Sequence[Future[None]], after_s: float
) -> None:
    maintainer.shutdown.wait()
    if wait(consumers, timeout=min(after_s, TIMEOUT_MAX)).not_done:
        maintainer.watcher.interrupt_all()
