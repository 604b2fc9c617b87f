"""Scenarios for due messages, postponed tasks and updates of cached rows, which 0.6.0 added."""

import threading

from django.core.cache import caches
from scenarios import LONG, Scenario, eventually, expect, flush, named_queue, reserve, task_worker
from shop import tasks
from shop.models import Product

from coordination.models import TaskRow


class DueMessage(Scenario):
    """The variant is a store. A message went behind the ready ones when its delay ended."""

    def queue(self):
        return named_queue("due", self.variant)

    def write(self):
        message_id, *_ = self.queue().publish_many(["delayed", "first", "second"])
        reserve(self.queue(), 1)[0].nack(delay=0.1)
        threading.Event().wait(0.2)  # The next reserve() then moves the message.
        (first,) = reserve(self.queue(), 1)
        expect(first.body, "first")
        first.ack()
        return message_id

    def read(self, saved):
        self.queue().publish("later")
        messages = reserve(self.queue(), 3)
        expect([message.body for message in messages], ["second", "delayed", "later"])
        expect(messages[1].id, saved)
        self.queue().ack(messages)


class PostponedTask(Scenario):
    """The variant is a backend. The task's row lists a run that used no attempt."""

    def task(self):
        return tasks.postpone.using(backend=self.variant)

    def free_runs(self, result_id):
        return TaskRow.objects.get(pk=result_id).free_runs

    def write(self):
        result_id = self.task().enqueue(LONG).id
        with task_worker(self.variant):
            eventually(lambda: len(self.free_runs(result_id)), 1)
        return {"id": result_id, "runs": self.free_runs(result_id)}

    def read(self, saved):
        expect(self.free_runs(saved["id"]), saved["runs"])
        result = self.task().get_result(saved["id"])
        expect((result.status, result.args, result.errors), ("READY", [LONG], []))


class UnflushedUpdate(Scenario):
    """The journal marks a change as an update, so a flush must not bring its deleted row back."""

    def write(self):
        caches["back"].set("product:9", {"name": "stool"})
        flush()
        caches["back"].set("product:9", {"name": "bar stool"})
        expect(Product.objects.filter(pk=9).delete()[0], 1)

    def read(self, saved):
        expect(caches["back"].get("product:9"), {"name": "bar stool"})

    def consume(self, saved):
        """`UnflushedWrite` has flushed the journal."""
        assert not Product.objects.filter(pk=9).exists()
        eventually(lambda: caches["back"].get("product:9"), None)
