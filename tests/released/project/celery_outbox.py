"""Scenarios for CELERY_OUTBOX and `@once`, which 0.8.0 added."""

import crashes
from django.db import transaction
from scenarios import Scenario, eventually, expect, manage, steps
from security import CARD, KEY_MARK
from shop import tasks

from coordination.models import CeleryMessage, InboxRecord


class CeleryTask(Scenario):
    """The variant is the row's state. The caller of a saved one died right after its commit."""

    def run(self):
        with transaction.atomic():
            tasks.saved_step.apply_async((self.name(), CARD), task_id=self.name())

    def name(self):
        return f"CeleryTask.{self.variant}"

    def row(self):
        return CeleryMessage.objects.get(task_id=self.name())

    def write(self):
        if self.variant == "saved":
            crashes.kill_at("celery.committed", self)
        else:
            self.run()
        eventually(lambda: self.row().state, self.variant)
        assert KEY_MARK.encode() in bytes(self.row().payload)

    def recover(self, saved):
        eventually(lambda: self.row().state, "succeeded")
        expect(steps(self.name()), [CARD])


class UnsentCeleryTask(CeleryTask):
    """The variant is the state in which the sweeper has left the row to the operator."""

    def write(self):
        crashes.kill_at("celery.committed", self)
        # A real sweep would recover the data of the other scenarios.
        CeleryMessage.objects.filter(task_id=self.name()).update(state=self.variant)

    def consume(self, saved):
        expect(self.row().state, self.variant)
        options = (f"--id={self.name()}", "--reason=after the upgrade", "--no-input")
        manage("concord", "--skip-checks", "celery-tasks", "--send-again", *options)


class OnceResult(Scenario):
    """The current version finds the release's record, so both must compute the same key."""

    def run(self, task_id, step):
        return tasks.step_once.apply(("OnceResult", step), task_id=task_id).get()

    def write(self):
        expect(self.run("released", CARD), CARD)
        assert KEY_MARK.encode() in bytes(InboxRecord.objects.get(result__isnull=False).result)

    def read(self, saved):
        expect(self.run("released", "duplicate"), CARD)
        expect(steps("OnceResult"), [CARD])
