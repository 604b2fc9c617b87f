"""Scenarios for ended groups, expiry, named schedules and foreign messages, which 0.8.0 added."""

import threading

import amqp
from controlled_tasks import TaskScenario
from django.conf import settings
from kombu import Connection
from queued_work import Schedule
from scenarios import WAIT, Scenario, eventually, expect, named_queue, steps, task_worker
from shop import tasks
from shop.models import Step

from coordination.django_tasks import enqueue_many
from coordination.django_tasks.follow_ups import failures, groups
from coordination.models import TaskRow


class FinishedGroup(TaskScenario):
    """The release has enqueued the final step and the failure handler. Neither may repeat."""

    TASK = tasks.resize

    def write(self):
        arguments = {"scenario": self.name}
        (part,) = enqueue_many(
            self.task(), [(self.name,)], then=tasks.finish, then_kwargs=arguments
        )
        with task_worker(self.variant):
            eventually(lambda: steps(self.name), ["0 succeeded, 1 failed", "reported"])
        return part.id

    def read(self, saved):
        enqueued = TaskRow.objects.count()
        failures.report_missed(since=None, using="default")
        groups.advance(groups.parts_by_group([(saved, TaskRow.objects.get(pk=saved).call)]))
        expect(TaskRow.objects.count(), enqueued)


class ExpiredTask(TaskScenario):
    """The task expires during the upgrade."""

    TASK = tasks.send_code

    def write(self):
        return self.enqueue()

    def consume(self, saved):
        expect(self.wait_for(saved, "FAILED"), ["TaskExpired"])
        expect(steps(self.name), [])


class NamedSchedule(Schedule):
    """The variant is the task and the schedule's name, which is also its argument."""

    def recover(self, saved):
        eventually(self.rows().exclude(last_result_id="").exists, True)
        expect(self.rows().values(*saved).get(), saved)
        run = tasks.by_region.get_result(self.rows().get().last_result_id)
        expect(run.kwargs, {"region": self.variant.partition(":")[2]})


class ForeignMessage(Scenario):
    """Another program repeats a `message_id`. Only the copy with an equal body is a duplicate."""

    def consume_after_publishing(self, *bodies):
        source = named_queue("foreign", self.variant)
        source.stats()  # declares the queue
        with Connection(settings.SERVERS["rabbitmq"]) as connection:
            channel = connection.channel()
            for body in bodies:
                message = amqp.Message(body, message_id="order-7")
                channel.basic_publish(message, routing_key=f"concord.queue.{source.name}")
        stop = threading.Event()

        def handle(message):
            Step.objects.create(scenario="ForeignMessage", name=message.body)
            if message.body == bodies[-1]:
                stop.set()

        timeout = threading.Timer(WAIT, stop.set)
        timeout.start()
        source.run(handle, concurrency=1, stop=stop, atomic="default")
        timeout.cancel()

    def write(self):
        self.consume_after_publishing("paid")
        expect(steps("ForeignMessage"), ["paid"])

    def read(self, saved):
        self.consume_after_publishing("paid", "shipped")
        expect(steps("ForeignMessage"), ["paid", "shipped"])
