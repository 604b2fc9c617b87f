"""Scenarios for queue spans, cancelled tasks and schedules, which 0.4.0 added."""

import crashes
from django.conf import settings
from django.db import connection
from scenarios import LONG, Scenario, eventually, expect, named_queue, reserve, steps
from shop import tasks

from coordination import queue
from coordination.django_tasks import TaskCancelled, cancel, retry
from coordination.models import QueueRow, ScheduleRow, TaskRow


class QueueSpans(Scenario):
    """A scan finds only the messages in the queue's spans, of which some are merged."""

    SPANS = "SELECT spans FROM concord_queue_depth_rows(%s) WHERE has_checkpoint AND merged"

    def publish(self, prefix, *, priority):
        """Publish a message to each kind of lane, and return the bodies."""
        options = {"priority": priority, "delay": 0.1, "group": prefix, "expires": LONG}
        for name, value in options.items():
            named_queue("spans", self.variant).publish(f"{prefix} {name}", **{name: value})
        return [f"{prefix} {name}" for name in options]

    def write(self):
        source = named_queue("spans", self.variant)
        source.publish("abandoned")
        reserve(source, 1)[0].extend(1)
        bodies = ["abandoned", *self.publish("merged", priority=9)]
        queue_id = QueueRow.objects.get(name=source.name).pk
        with connection.cursor() as cursor:
            cursor.execute("SELECT concord_queue_merge(%s)", [queue_id])
            bodies += self.publish("unmerged", priority=5)
            # Without a checkpoint, a scan ignores the spans.
            assert any(spans for (spans,) in cursor.execute(self.SPANS, [queue_id]))
        return sorted(bodies)

    def read(self, saved):
        source = named_queue("spans", self.variant)
        expect(source.stats().held, len(saved))
        messages = reserve(source, len(saved))
        expect(sorted(message.body for message in messages), saved)
        source.ack(messages)
        expect(source.stats().held, 0)


class CancelledTasks(Scenario):
    """The variant is a backend. Each task was cancelled, and is named after what followed."""

    def __init__(self, variant):
        super().__init__(variant)
        self.name = f"cancelled {variant}"

    def task(self):
        return tasks.remind.using(backend=self.variant)

    def messages(self):
        store = settings.TASKS[self.variant]["OPTIONS"]["USING"]
        return queue("tasks.cancelled", using=store).stats().held

    def expect_cancelled(self, result_id):
        result = self.task().get_result(result_id)
        expect((result.status, result.errors[-1].exception_class), ("FAILED", TaskCancelled))

    def run(self, result_id):
        cancel(result_id)

    def write(self):
        names = ("message left", "retried before", "retried after")
        ids = {name: self.task().enqueue(self.name, name).id for name in names}
        crashes.kill_at("task.change.after", self, ids["message left"])
        expect(self.messages(), len(names))
        assert cancel(ids["retried after"])
        assert cancel(ids["retried before"])
        assert retry(ids["retried before"])
        return ids

    def read(self, saved):
        self.expect_cancelled(saved["message left"])
        self.expect_cancelled(saved["retried after"])
        assert retry(saved["retried after"])

    def consume(self, saved):
        eventually(self.messages, 0)
        expect(set(steps(self.name)), {"retried after", "retried before"})
        self.expect_cancelled(saved["message left"])


class Schedule(Scenario):
    """The variant is a periodic task. Its runs were missed, and exactly one must be made up."""

    def rows(self):
        return ScheduleRow.objects.filter(name=f"shop.tasks.{self.variant}")

    def write(self):
        from coordination.django_tasks.schedule.scheduler import TaskScheduler

        if not self.rows().exists():
            # A whole sweep would recover the data of the other scenarios.
            TaskScheduler(tasks.by_cron.get_backend()).step()
        registered = self.rows().values("timetable", "next_run_us").get()
        self.rows().update(next_run_us=1)
        return registered

    def recover(self, saved):
        eventually(self.rows().exclude(last_result_id="").exists, True)
        expect(self.rows().values(*saved).get(), saved)
        row = self.rows().get()
        runs = [run.pk for run in TaskRow.objects.all() if row.name in run.call.values()]
        expect(runs, [row.last_result_id])
