"""The worker process that runs tasks from several queues until it is signalled to stop."""

from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.runtime.shutdown import stop_on_signal
from coordination.workers.heartbeat import send_heartbeats_until
from coordination.workers.neighbours import announce_until
from coordination.workers.types import ProcessKind


def run_worker(backend: QueueBackend, names: Sequence[str], *, concurrency: int) -> None:
    """Run tasks from these queues, up to `concurrency` per queue, until SIGTERM or SIGINT.

    Running tasks finish first. An error that stops one queue stops all of them and is re-raised.
    """
    maintainer = ResultMaintainer(backend.database)
    handler, running = TaskHandler(maintainer, backend.accepted_nodes()), list[Future[None]]()
    with stop_on_signal() as stop, maintainer.running(), ThreadPoolExecutor(len(names)) as pool:
        for name in names:
            run = backend.queue(name).run
            future = pool.submit(run, handler, concurrency=concurrency, stop=stop)
            # Stop every queue: a worker that served only some of them would still look healthy.
            future.add_done_callback(lambda _: stop.set())
            running.append(future)
        announce_until(stop, [backend.store])
        send_heartbeats_until(stop, ProcessKind.PERFORM)
    for future in running:
        future.result()
