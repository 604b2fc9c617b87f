"""A program that enqueues plain and unique tasks in any context, and a worker that races it."""

from dataclasses import dataclass

from django.apps import apps
from django.conf import settings
from django.db import connections
from django.test import override_settings

from coordination.django_tasks.framework import task, task_backends
from coordination.django_tasks.tables import TaskRow
from coordination.testing.queue_sandbox import sandbox
from tests.support.contexts.fixtures import TASKS
from tests.support.contexts.programs import Program
from tests.support.contexts.rollbacks import SAVEPOINTS, PlannedRollback
from tests.support.django_tasks import unique_tasks
from tests.support.django_tasks.task_queues import attempt_next
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

BACKENDS = {
    store: {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": [],
        "OPTIONS": {"USING": store},
    }
    for store in ("database", "redis")
}
EARLIER_KEYS = ("joined", "released")
"""The unique tasks that wait before the transaction begins."""


@task
def plain(key):
    return unique_tasks.index.call(key)


@dataclass(frozen=True, kw_only=True)
class Enqueuer(Program):
    """Enqueues tasks in a savepoint that it undoes, and again, and then makes their changes.

    Each task returns the groups that begin with its key.
    """

    store: str
    queue: str
    savepoint: str
    ending: str
    other_databases: list[str]
    """Those that the transaction also writes to."""

    def outside(self, proceed):
        if not connections["default"].in_atomic_block:
            return proceed()
        # Only this connection sees the rows of a TestCase, and a real worker would close it.
        with sandbox() as concord:
            self.enqueue_earlier()
            self.note("raced")
            try:
                return proceed()
            finally:
                concord.run_tasks()
                self.note("after the end", self._rows())

    def inside(self):
        self.note("level", execute("default", "SHOW transaction_isolation")[0][0])
        with SAVEPOINTS[self.savepoint]():
            self._enqueue(plain, "undone")
            for key in ("undone", "new", *EARLIER_KEYS):
                self._enqueue(unique_tasks.index, key)
        ids = {"plain": self._enqueue(plain, "plain")}
        ids |= {key: self._enqueue(unique_tasks.index, key) for key in ("new", "joined")}
        repeated = self._enqueue(unique_tasks.index, "new")
        for key in ids:
            apps.get_model("auth.Group").objects.create(name=key)
        for using in self.other_databases:
            execute(using, "SELECT pg_current_xact_id()")
        self.note("enqueued", ids | {"new again": repeated})
        self.wait_for("raced")
        if self.ending == "rollback":
            raise PlannedRollback

    def enqueue_earlier(self):
        self.note("earlier", {key: self._enqueue(unique_tasks.index, key) for key in EARLIER_KEYS})

    def race(self, has_ended):
        """Try to run every task that a worker can see while the transaction is open."""
        until(lambda: self.notes("enqueued") or has_ended.is_set())
        try:
            visible = self._attempt_each_task()
            self.note("before the end", {"messages": visible, "rows": self._rows()})
        finally:
            self.note("raced")

    def run_remaining(self):
        self._attempt_each_task()
        self.note("after the end", self._rows())

    def _attempt_each_task(self):
        """Give each visible task one attempt, and return their number."""
        backend = task_backends[self.store]
        visible = backend.queue(self.queue).stats().held
        attempt_next(backend, self.queue, count=visible)
        return visible

    def _rows(self):
        """Return the status and value of each task by its id."""
        rows = TaskRow.objects.filter(call__queue=self.queue)
        return {row.pk: [row.status, row.value] for row in rows}

    def _enqueue(self, job, key):
        if self.store not in getattr(settings, "TASKS", {}):  # as in the Celery worker
            override_settings(TASKS=TASKS | BACKENDS).enable()
        return job.using(backend=self.store, queue_name=self.queue).enqueue(key).id
