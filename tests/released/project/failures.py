"""Scenarios for inbox records, tracebacks and losses, which 0.3.0 added."""

import re
import threading

from django.db import transaction
from scenarios import Scenario, eventually, expect, manage, named_queue, reserve, steps
from security import CARD, KEY_MARK, redis_client
from shop.models import Step

from coordination.models import Failure, LossReport
from coordination.security.failures import recent


class InboxRecord(Scenario):
    """The release committed a handler's work, but could not ack. The work must not repeat."""

    DATABASES = {"postgresql": "default", "redis": "shop", "sqlite": "file", "rabbitmq": "shop"}

    def __init__(self, variant):
        super().__init__(variant)
        self.name = f"inbox.{variant}"
        self.database = self.DATABASES[variant]

    def source(self):
        return named_queue(self.name, self.variant)

    def consume_until(self, body):
        source = self.source()
        stop = threading.Event()

        def handle(message):
            Step.objects.using(self.database).create(scenario=self.name, name=message.body)
            if message.body == "unacked":
                # This leaves the same record as a crash, without a lease to wait for.
                transaction.on_commit(lambda: source.reject(message.receipt), using=self.database)
            if message.body == body:
                stop.set()

        source.publish(body)
        timeout = threading.Timer(90, stop.set)
        timeout.start()
        source.run(handle, concurrency=1, stop=stop, atomic=self.database)
        timeout.cancel()

    def write(self):
        self.consume_until("unacked")
        expect(steps(self.name, self.database), ["unacked"])

    def read(self, saved):
        expect(self.source().redrive(), 1)
        self.consume_until("new")
        expect(steps(self.name, self.database), ["new", "unacked"])
        expect(self.source().reserve(), [])


class Traceback(Scenario):
    """The variant is the store of a message whose handler raised."""

    def failures(self, message_id):
        """Return the failures that the message's page shows."""
        return [
            [failure.step, failure.attempt, failure.worker, failure.texts]
            for failure in recent("message", f"{self.variant} {message_id}")
        ]

    def write(self):
        source = named_queue("failing", self.variant)

        def fail():
            source.publish("declined")
            (message,) = reserve(source, 1)
            try:
                int(CARD)
            except ValueError as error:
                message.reject(error=error)
            return rows.exists()

        rows = Failure.objects.filter(step=f"{source.name} handler")
        # On a busy machine, Concord drops a traceback that it cannot save within a second.
        eventually(fail, True)
        row = rows.earliest("id")
        assert KEY_MARK in str(row.detail)
        assert CARD not in str(row.detail)
        message_id = row.name.split()[1]
        return {"message": message_id, "failures": self.failures(message_id)}

    def read(self, saved):
        expect(self.failures(saved["message"]), saved["failures"])
        texts = saved["failures"][0][-1]
        assert CARD in texts["error"]
        assert "int(CARD)" in texts["traceback"]


def open_losses(store):
    listing = manage("concord", "losses", statuses=(0, 1))
    return re.findall(rf"--acknowledge {store} (\S+)", listing)


def acknowledge(store, loss, reason):
    manage("concord", "losses", "--acknowledge", store, loss, "--reason", reason, statuses=(0, 1))


class Loss(Scenario):
    """The release's observer found a store emptied twice. Only the first loss is acknowledged."""

    def lose_data(self):
        with redis_client(4) as client:
            assert client.dbsize(), "the observer has written no mark"
            client.flushdb()
        manage("concord", "observe", "--once")
        (loss,) = open_losses("emptied")
        return loss

    def write(self):
        manage("concord", "observe", "--once")
        acknowledge("emptied", self.lose_data(), "before the upgrade")
        return self.lose_data()

    def read(self, saved):
        expect(open_losses("emptied"), [saved])
        acknowledge("emptied", saved, "after the upgrade")
        reports = LossReport.objects.filter(store="emptied").order_by("id")
        reasons = [report.acknowledged_reason for report in reports]
        expect(reasons, ["before the upgrade", "after the upgrade"])


class StoreMarks(Scenario):
    """The release's marks reveal the store that the test flushes between the versions, only."""

    def recover(self, saved):
        reports = LossReport.objects.filter(
            kind__in=("emptied", "went_back", "replaced"), acknowledged_at=None
        )
        expect({report.store for report in reports}, {"flushed"})
