"""Scenarios for the work that 0.5.0 can leave interrupted, deleted, paused or abandoned."""

from pathlib import Path

import crashes
import pytest
from django.db.models.functions import Now
from failures import acknowledge, open_losses
from open_transactions import progress
from scenarios import LONG, Scenario, eventually, expect, manage, steps
from security import configured
from shop import tasks

from coordination import counter, distributed_transaction
from coordination.django_tasks import pause_schedule, resume_schedule
from coordination.models import Branch, ScheduleRow, Transaction


class ExternalStep(Scenario):
    """The caller died during a payment. Only its `started` row shows that it may have paid."""

    def __init__(self, variant):
        super().__init__(variant)
        self.name = f"external.{variant}"
        self.is_pivot = variant == "pivot"

    def run(self):
        with distributed_transaction(self.name, protocol="saga", deadline=LONG) as tx:
            tx.enlist("caller.ship", scenario=self.name)
            tx.enlist("caller.pay", scenario=self.name, pivot=self.is_pivot)

    def write(self):
        crashes.kill_at("provider.paid", self)
        expect(steps(self.name, "shop"), ["ship"])
        rows = Transaction.objects.filter(name=self.name)
        rows.update(deadline_at=Now(), next_at=Now())
        return rows.get().gid

    def recover(self, saved):
        if self.is_pivot:
            eventually(lambda: progress(saved), ("committed", True))
            expect(steps(self.name, "shop"), ["pay", "ship"])
        else:
            eventually(lambda: progress(saved), ("aborted", True))
            expect(steps(self.name, "shop"), ["recall", "refund", "ship"])


class WaitingRetry(Scenario):
    """A step has failed, and only its row says when the sweeper must request the next attempt."""

    def write(self):
        with pytest.MonkeyPatch.context() as patch:
            # A real worker would also take the messages that other scenarios leave in the broker.
            patch.setattr("coordination.transactions.branches.retries.is_worker_job", lambda: True)
            with distributed_transaction("retry", protocol="saga", wait=False) as tx:
                tx.enlist("caller.ship", scenario="retry")
                tx.enlist("caller.notify", scenario="retry")
        return tx.gid

    def read(self, saved):
        branch = Branch.objects.get(transaction=saved, participant="caller.notify")
        assert branch.next_at is not None
        assert "FileNotFoundError" in branch.last_error
        expect((progress(saved), steps("retry", "shop")), ((None, False), ["ship"]))
        Path("provider-is-back").touch()

    def recover(self, saved):
        eventually(lambda: progress(saved), ("committed", True))
        expect(steps("retry", "shop"), ["notify", "ship"])


class AbandonedCounter(Scenario):
    """Another node has removed a route. Only its stored layout shows where the counter was."""

    def open_moves(self):
        return [loss for loss in open_losses("postgresql") if loss.startswith("move-")]

    def write(self):
        with configured(NODE="moved", ROUTES=[("counter", "abandoned", "postgresql")]):
            counter("abandoned").add(1)
            expect(self.open_moves(), [])
        with configured(NODE="moved"):
            manage("migrate")  # otherwise this process counts as older than the route
            (move,) = self.open_moves()
        return move

    def read(self, saved):
        with configured(NODE="moved"):
            expect(self.open_moves(), [saved])
            acknowledge("postgresql", saved, "after the upgrade")
            expect(self.open_moves(), [])


class DeletedCounter(Scenario):
    """The variant is a store. Unlike a reset counter, a deleted one starts at the new `initial`."""

    def counter(self, initial):
        return counter("deleted", initial=initial, using=self.variant)

    def write(self):
        self.counter(10).add(5)
        version = self.counter(10).read().version
        assert self.counter(10).delete(op_id="closed")
        return version

    def read(self, saved):
        assert not self.counter(20).delete()
        expect(self.counter(20).add(1), 21)
        assert self.counter(20).read().version > saved
        assert self.counter(10).delete(op_id="closed")
        expect(self.counter(20).get(), 21)


class PausedSchedule(Scenario):
    """This follows `Schedule`, which registers the tasks and waits for the sweeper."""

    def rows(self):
        return ScheduleRow.objects.filter(name=tasks.paused.module_path)

    def write(self):
        next_run_us = self.rows().get().next_run_us
        assert pause_schedule(tasks.paused.module_path, reason="stocktaking")
        return next_run_us

    def recover(self, saved):
        expect(self.rows().values_list("is_paused", "last_result_id").get(), (True, ""))
        assert resume_schedule(tasks.paused.module_path, reason="done")
        eventually(lambda: self.rows().get().next_run_us, saved)
