"""Queues and Django's tasks. The state lists the counts of messages that are not 0."""

from dataclasses import replace

from django.db import Error

from coordination import django_tasks, queue
from coordination.connections.django_db.deadlines import (
    atomic_with_commit_deadline,
    statement_deadlines,
)
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.schedule import declarations, status
from coordination.django_tasks.schedule.scheduler import TaskScheduler
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.queues.api import Queue
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.django_tasks import task_bodies
from tests.support.interruptions.table import ACTOR, Scene, rows

NOT_RABBITMQ = ("redis", "postgresql", "sqlite")


def task_settings(world):
    """Return TASKS."""
    options = {"USING": world.using if world.store in NOT_RABBITMQ else "redis"}
    backend = "coordination.django_tasks.QueueBackend"
    return {"default": {"BACKEND": backend, "QUEUES": [], "OPTIONS": options}}


class Ready(Scene):
    label, subject_class = "queue", Queue
    stores = (*NOT_RABBITMQ, "rabbitmq")
    before = "ready=1"

    def set_up(self):
        self.subject = self.queue = queue(self.name, using=self.using, visibility=300)
        self.queue.publish("first")

    def state(self):
        stats = self._count_by_id() if self.using == "rabbitmq" else self.queue.stats()
        names = ("ready", "delayed", "in_flight", "dead", "consuming_paused")
        counts = [f"{name}={n:d}" for name in names if (n := getattr(stats, name))]
        return " ".join(counts + ["redeclared"] * (stats.declaration.max_attempts == 9))

    def _count_by_id(self):
        """Consume the messages, because RabbitMQ also counts copies that no consumer gets."""
        seen = vars(self).setdefault("seen", {"ready": set(), "dead": set()})
        for name, source in (("ready", self.name), ("dead", f"{self.name}.dlq")):
            if getattr(self.queue.stats(), name):
                for message in queue(source, using=self.using).reserve(10):
                    seen[name].add(message.id)
                    message.ack()
        return replace(self.queue.stats(), **{name: len(ids) for name, ids in seen.items()})

    def go_on(self):
        if self.queue.stats().consuming_paused:
            self.queue.resume()
        self.queue.publish("second")
        batch = self.queue.reserve(10, wait=10)
        assert batch
        self.queue.ack(batch)

    def close(self):
        self.world.delete_queues(self.name)

    def consume(self):
        return next(self.queue.consume(wait=0))

    def publish_in_atomic(self):
        # The project's own BEGIN and COMMIT would have no deadline.
        with atomic_with_commit_deadline(self.world.database):
            self.queue.publish("new")

    def recover(self):
        rows = OutboxMessage.objects.all()
        if self.world.store in ("redis", "rabbitmq") and rows.exists():
            relay.relay_all()
            return not rows.exists()
        return True


class Reserved(Ready):
    before = "in_flight=1"

    def set_up(self):
        super().set_up()
        self.batch = self.queue.reserve(wait=10)


class Dead(Reserved):
    before = "dead=1"

    def set_up(self):
        super().set_up()
        self.queue.reject(self.batch)


class Paused(Ready):
    stores, before = NOT_RABBITMQ, "ready=1 consuming_paused=1"

    def set_up(self):
        super().set_up()
        self.queue.pause()


class Tasks(Ready):
    label, stores = "QueueBackend", NOT_RABBITMQ

    def set_up(self):
        self.backend = task_backends["default"]
        self.task = task_bodies.add.using(queue_name=self.name)
        self.queue = self.backend.queue(self.name)
        self.first = self.enqueue()

    def enqueue(self):
        return self.backend.enqueue(self.task, [1], {})

    def get_result(self):
        return self.backend.get_result(self.first.id)


class WaitingTask(Tasks):
    label = "django_tasks"
    before = "READY ready=1"

    def state(self):
        return f"{self.get_result().status} {super().state()}".strip()

    def recover(self):
        if not super().recover():
            return False
        self.reconcile()
        return not self.rows().filter(has_obsolete_message=True).exists()

    def rows(self):
        return TaskRow.objects.using(self.backend.database)

    def set_up(self):
        super().set_up()
        self.rows().exclude(pk=self.first.id).delete()

    def enqueue_many(self):
        return django_tasks.enqueue_many(self.task, [(1,), (2,)], then=self.task)

    def cancel(self):
        return django_tasks.cancel(self.first.id)

    def stop(self):
        return django_tasks.stop(self.first.id)

    def get_progress(self):
        return django_tasks.get_progress(self.first.id)

    def reconcile(self):
        with statement_deadlines():
            TaskReconciler(self.backend).step()


class FailedTask(WaitingTask):
    before = "FAILED dead=1"

    def set_up(self):
        super().set_up()
        self.queue.reject(self.queue.reserve(wait=10))
        self.reconcile()

    def retry(self):
        return django_tasks.retry(self.first.id)


class RetryingTask(WaitingTask):
    before = "READY delayed=1"

    def set_up(self):
        super().set_up()
        self.queue.nack(self.queue.reserve(wait=10), delay=3600)
        self.rows().update(receipt="1.op")

    def state(self):
        for delivery in self.queue.reserve():  # only a consumer makes a due message ready
            delivery.nack(delay=0)
        return super().state()

    def run_now(self):
        return django_tasks.run_now(self.first.id)


class PurgedTask(WaitingTask):
    before = "READY"
    is_role = True

    def set_up(self):
        super().set_up()
        self.queue.purge()


class Schedule(Tasks):
    label = "schedule"

    def set_up(self):
        self.declared = declarations._declared
        declarations._declared = {}
        super().set_up()
        django_tasks.periodic(cron="0 0 29 2 *")(self.task)

    def close(self):
        declarations._declared = self.declared
        super().close()

    def run_now(self):
        return status.run_now(self.task.module_path)


class ActiveSchedule(Schedule):
    before = "active"
    stores = ("postgresql",)

    def set_up(self):
        super().set_up()
        self.resume()

    def state(self):
        return "paused" if status.statuses()[0].is_paused else "active"

    def pause(self):
        return django_tasks.pause_schedule(self.task.module_path)

    def resume(self):
        return django_tasks.resume_schedule(self.task.module_path)


class PausedSchedule(ActiveSchedule):
    before = "paused"

    def set_up(self):
        super().set_up()
        self.pause()


class DueSchedule(Schedule):
    is_role = True

    def set_up(self):
        super().set_up()
        self.enqueue_due()
        ScheduleRow.objects.using(self.backend.database).update(next_run_us=1)

    def enqueue_due(self):
        with statement_deadlines():
            TaskScheduler(self.backend).step()

    def recover(self):
        self.enqueue_due()
        due = ScheduleRow.objects.using(self.backend.database).filter(next_run_us=1)
        return not due.exists() and super().recover()


def batch(scene):
    return scene.batch


def is_one(messages):
    return len(messages) == 1


NOW, TAKEN, BOTH = {"delay": 0}, "in_flight=1", "ready=1 dead=1"
ROWS = [
    *rows(Ready, "publish apublish", "new", after="ready=2"),
    *rows(Ready, "publish", "new", after="ready=2", is_cold=True, only=("rabbitmq",)),
    *rows(Ready, "publish_many apublish_many", ["a", "b"], after="ready=3"),
    *rows(Ready, "publish_in_atomic", after="ready=2", raises=(Error,)),
    *rows(Ready, "reserve areserve", after=TAKEN, returns=is_one, if_interrupted="ready=1"),
    *rows(Ready, "consume", after=TAKEN, if_interrupted="ready=1"),
    *rows(Ready, "stats", returns=lambda stats: stats.ready == 1),
    *rows(Ready, "peek", returns=is_one, only=NOT_RABBITMQ),
    *rows(Ready, "purge", kwargs=ACTOR, after="", returns=1),
    *rows(Ready, "move", lambda s: f"{s.name}-2", after="", returns=1, only=NOT_RABBITMQ),
    *rows(Ready, "pause", kwargs=ACTOR, after=Paused.before, only=NOT_RABBITMQ),
    *rows(Ready, "redeclare", kwargs={"max_attempts": 9}, after="ready=1 redeclared"),
    *rows(Paused, "resume", kwargs=ACTOR, after="ready=1"),
    *rows(Dead, "redrive", after="ready=1", returns=1, only=NOT_RABBITMQ),
    # RabbitMQ cannot move a message atomically, so the copy is published first.
    *rows(Dead, "redrive", after="ready=1", returns=1, midway=(BOTH,), only=("rabbitmq",)),
    *rows(Reserved, "ack aack", batch, after=""),
    *rows(Reserved, "nack anack", batch, kwargs=NOW, after="ready=1"),
    *rows(Reserved, "reject areject", batch, after="dead=1"),
    *rows(Reserved, "extend aextend", batch),
    *rows(Tasks, "enqueue", after="ready=2"),
    *rows(Tasks, "get_result"),
    *rows(WaitingTask, "enqueue_many", after="READY ready=3", covers="enqueue_many"),
    *rows(WaitingTask, "cancel", after="FAILED", returns=True, covers="cancel"),
    *rows(WaitingTask, "stop", after="FAILED", returns=True, covers="stop"),
    *rows(WaitingTask, "get_progress", covers="get_progress"),
    *rows(
        FailedTask,
        "retry",
        after="READY ready=1",
        returns=True,
        covers="retry QueueBackend.publish_again",
    ),
    *rows(
        RetryingTask,
        "run_now",
        after="READY ready=1",
        returns=True,
        covers="run_now",
    ),
    *rows(PurgedTask, "reconcile", after="FAILED"),
    *rows(Schedule, "run_now", after="ready=2"),
    *rows(ActiveSchedule, "pause", after="paused", returns=True, covers="pause_schedule"),
    *rows(PausedSchedule, "resume", after="active", returns=True, covers="resume_schedule"),
    *rows(DueSchedule, "enqueue_due", after="ready=2"),
]
