"""Scenarios for blocks, step results and holds on PostgreSQL, which 0.4.0 added."""

from decimal import Decimal

import pytest
from django.db.models.functions import Now
from scenarios import LONG, Scenario, eventually, expect, leave_in_doubt, prepared_gids, steps
from shop.models import Step

from coordination import counter, distributed_atomic, distributed_transaction, models, queue
from coordination.exceptions import BoundExceeded, QueueFull
from coordination.tasks import status


def progress(gid):
    found = status.apply((gid,)).get()
    return found["outcome"], found["applied"]


class KilledCaller(Scenario):
    """The variant is the outcome: the caller died after it decided to commit, or before."""

    BEFORE_DECISION = "branch.vote.before"

    def __init__(self, variant):
        super().__init__(variant)
        self.name = f"{type(self).__name__}.{variant}"
        self.commits = variant == "committed"

    def write(self):
        gid = leave_in_doubt(self, "branch.finish.before" if self.commits else self.BEFORE_DECISION)
        # On a busy machine, a short deadline could pass before the caller has prepared.
        models.Transaction.objects.filter(gid=gid).update(deadline_at=Now(), next_at=Now())
        return gid

    def read(self, saved):
        expect(progress(saved), ("committed" if self.commits else None, False))
        assert saved in prepared_gids("shop")

    def recover(self, saved):
        eventually(lambda: progress(saved), (self.variant, True))
        assert saved not in prepared_gids("shop")


class BlockInDoubt(KilledCaller):
    """No process can run the block again, so recovery has only its prepared transaction."""

    BEFORE_DECISION = "branch.commit.before"

    def run(self):
        with distributed_atomic("default", "shop"):
            for using in ("default", "shop"):
                Step.objects.using(using).create(scenario=self.name, name="write")

    def recover(self, saved):
        super().recover(saved)
        for using in ("default", "shop"):
            expect(steps(self.name, using), ["write"] if self.commits else [])


class Holds(KilledCaller):
    """The transaction has reserved all the capacity of a counter and a queue."""

    def counter(self):
        return counter(self.name, maximum=2, using="postgresql")

    def queue(self):
        return queue(self.name, max_length=1, using="postgresql")

    def run(self):
        from coordination.transactions.participants import capacity_holds

        # Holds work on every server, and the other scenarios need one that can prepare.
        capacity_holds.needs_holds = lambda using: True
        with distributed_transaction("sale", deadline=LONG) as tx:
            tx.enlist("caller.quote", scenario=self.name)
            tx.add(self.counter(), 2)
            tx.publish(self.queue(), "held")

    def write(self):
        gid = super().write()
        for model in (models.CounterHold, models.QueueHold):
            expect(model.objects.filter(branch__contains=gid).count(), 1)
        return gid

    def read(self, saved):
        super().read(saved)
        expect((self.counter().get(), self.queue().reserve()), (0, []))
        with pytest.raises(BoundExceeded):
            self.counter().add(1)
        with pytest.raises(QueueFull):
            self.queue().publish("too many")

    def recover(self, saved):
        super().recover(saved)
        if not self.commits:
            self.counter().add(2)
            self.queue().publish("free again")
        expect(self.counter().get(), 2)
        bodies = [message.body for message in self.queue().reserve(5, wait=20)]
        expect(bodies, ["held" if self.commits else "free again"])


class StepResult(Scenario):
    """The release ran the first step. The variant is what needs its result after the upgrade."""

    def run(self):
        name = self.variant
        protocol = "2pc" if name == "reference" else "saga"
        with distributed_transaction("trip", protocol=protocol, key=name, wait=False) as tx:
            if name == "reference":
                first = tx.enlist("caller.quote", scenario=name)
                tx.enlist("worker.charge", scenario=name, price=first["price"])
            else:
                first = tx.enlist("caller.book", scenario=name)
                tx.enlist("worker.decline", scenario=name)
        return tx.gid, first

    def write(self):
        gid, _ = self.run()
        branches = models.Branch.objects.filter(transaction=gid).order_by("seq")
        eventually(lambda: list(branches.values_list("vote", flat=True)), ["yes", None])
        return gid

    def recover(self, saved):
        name = self.variant
        if name == "compensation":
            eventually(lambda: progress(saved), ("aborted", True))
            expect(steps(name, "shop"), ["book", "refund Decimal('1.10')"])
            return
        eventually(lambda: progress(saved), ("committed", True))
        gid, first = self.run()
        expect((gid, first.result()), (saved, {"price": Decimal("1.10")}))
        expect((steps(name, "shop"), steps(name)), (["quote"], ["charge Decimal('1.10')"]))
