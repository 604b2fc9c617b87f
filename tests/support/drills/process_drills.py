"""Workers that freeze."""

from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from tests.support.drills.watching import alarm, ends
from tests.support.process_trees import frozen_process


def frozen(is_chosen):
    """Return a context manager that suspends the process whose status `is_chosen` accepts."""
    heartbeats = get_heartbeat_store().read_reports(deadline_ms=30_000).heartbeats
    (pid,) = [last.report.pid for last in heartbeats if is_chosen(last.report)]
    return frozen_process(pid)


def task_worker():
    with frozen(lambda process: process.task_queues):
        alarm("task_worker_missing", status="down", says=["task worker is not running"])
    ends("task_worker_missing")


def consumer():
    with frozen(lambda process: process.consumes):
        alarm("consumer_stopped", "declared", status="down", says=["declared is not running"])
    ends("consumer_stopped", "declared")


def _celery_worker(role, *, status):
    with frozen(lambda process: any(name.endswith(f".{role}") for name in process.queues)):
        says = [f"The {role} worker is not running"]
        alarm(f"{role}_worker_missing", status=status, says=says)
    ends(f"{role}_worker_missing")


def prepare_worker():
    _celery_worker("prepare", status="down")


def call_worker():
    _celery_worker("call", status="degraded")


def sweeper():
    with frozen(lambda process: process.kind == "sweep"):
        alarm("sweeper_missing", says=["The sweeper is not running"])
    ends("sweeper_missing")


def observer():
    with frozen(lambda process: process.kind == "observe"):
        alarm("observer_missing", says=["The observer is not running", "seconds old"])
    ends("observer_missing")
