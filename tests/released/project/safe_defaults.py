"""Scenarios for what 0.10.0 added: format stamps, saved bounds, changed fields and new records."""

import json

import crashes
import pytest
from celery_outbox import CeleryTask
from django.core.cache import caches
from django.db import connection
from scenarios import LONG, WAIT, Scenario, expect, manage
from security import CARD, redis_client
from shop.models import Offer

from coordination import counter, lock
from coordination.base.celery_api import rejections
from coordination.base.celery_api.replays import DatabaseReplayRecord
from coordination.exceptions import BoundExceeded, InvalidArgument
from coordination.kernel.storage_format import FORMAT
from coordination.models import CeleryMessage, RejectedCall


class FormatStamp(Scenario):
    """Each release must keep its stamp in the same place, so that the others refuse its data."""

    def in_database(self):
        prefix = "concord_format_"
        (table,) = [it for it in connection.introspection.table_names() if it.startswith(prefix)]
        return table.removeprefix(prefix)

    def in_redis(self):
        with redis_client(0) as client:
            return client.get("concord:{format}:number")

    def write(self):
        self.read(None)

    def read(self, saved):
        expect(int(getattr(self, f"in_{self.variant}")()), FORMAT)


class SavedBounds(Scenario):
    """The variant is a store. A call without bounds obeys those that the release has saved."""

    def write(self):
        counter("seats", minimum=0, maximum=3, using=self.variant).add(2)

    def read(self, saved):
        seats = counter("seats", using=self.variant)
        for amount in (2, -3):
            with pytest.raises(BoundExceeded):
                seats.add(amount)
        expect(seats.add(1), 3)


class DeadHolder(Scenario):
    """The variant is a store. The grant names its process, so it ends long before its lease."""

    def write(self):
        self.held = lock("abandoned", using=self.variant, ttl=LONG)
        return self.held.acquire().token

    def recover(self, saved):
        with lock("abandoned", using=self.variant, wait=WAIT) as grant:
            assert grant.token > saved


class ChangedFields(Scenario):
    """The journal names the changed field, so a flush keeps another writer's change of the row."""

    def write(self):
        Offer.objects.create(pk=1, name="lamp", cents=900)
        caches["offers"].set("offer:1", caches["offers"].get("offer:1") | {"cents": 800})
        Offer.objects.update(name="desk lamp")
        expect(Offer.objects.get().cents, 900)

    def consume(self, saved):
        """`UnflushedWrite` has flushed the journal."""
        expect(list(Offer.objects.values_list("name", "cents")), [("desk lamp", 800)])


class HandledCall(Scenario):
    """A project without Redis has recorded a call of the Celery API in its database."""

    def record(self, digit):
        return DatabaseReplayRecord("default", digit * 32, ttl_ms=LONG * 1000)

    def write(self):
        self.record("a").finish()

    def read(self, saved):
        expect((self.record("a").start(), self.record("b").start()), (False, True))


class RejectedApiCall(Scenario):
    def write(self):
        rejections.report("coordination.counter.get", InvalidArgument("unsigned"), sender="billing")

    def read(self, saved):
        row = RejectedCall.objects.get(task="coordination.counter.get")
        expect((row.sender, row.reason), ("billing", "unsigned"))


class ResentCeleryTask(CeleryTask):
    """The variant is the final state of a run that started twice, and so kept its arguments."""

    def write(self):
        crashes.kill_at("celery.committed", self)
        # A real worker would run the tasks of the other scenarios.
        ending = {"state": self.variant, "ended_us": self.row().created_us + 1}
        CeleryMessage.objects.filter(pk=self.row().pk).update(
            starts=2, retained="message", **ending
        )

    def read(self, saved):
        options = ("--resent", f"--id={self.name()}", "--json")
        (task,) = json.loads(manage("concord", "--skip-checks", "celery-tasks", *options))["tasks"]
        expect(task["state"], self.variant)
        assert CARD in json.dumps(task)

    def recover(self, saved):
        expect(self.row().state, self.variant)
