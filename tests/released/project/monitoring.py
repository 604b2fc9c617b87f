"""Scenarios for the observer's data that 0.2.0 added. They follow `History`, which runs it."""

import json
from pathlib import Path

from django.core.serializers.json import DjangoJSONEncoder
from django.db import connection
from django.db.models import Sum
from django.db.models.functions import Now
from scenarios import Scenario, concord, eventually, expect, observer_module

from coordination.models import AlertDelivery, Event, HistoryBucket, Incident


def as_json(rows):
    return json.loads(json.dumps(list(rows), cls=DjangoJSONEncoder))


class OpenIncident(Scenario):
    """The release's observer could reach neither a store, nor its e-mail backend to report that."""

    def incidents(self):
        return Incident.objects.filter(cause="store_unreachable", subject="absent")

    def alerts(self):
        return AlertDelivery.objects.filter(incident__in=self.incidents())

    def write(self):
        Path("mail").touch()  # The backend needs a folder of this name.
        with concord("observe", ABSENT_STORE="1"):
            eventually(self.alerts().exclude(error="").exists, True)
        Path("mail").unlink()
        # The observer may have died with the long lease of a further attempt.
        self.alerts().update(due_at=Now())
        expect(self.alerts().get().state, "pending")
        return {"rows": as_json(self.incidents().values()), "alert": str(self.alerts().get().id)}

    def read(self, saved):
        expect(as_json(self.incidents().values(*saved["rows"][0])), saved["rows"])
        assert "absent" in str(self.incidents().get().problem.title)

    def recover(self, saved):
        eventually(lambda: self.alerts().get(id=saved["alert"]).state, "sent")
        (mail,) = [
            it for path in Path("mail").iterdir() if saved["alert"] in (it := path.read_text())
        ]
        assert "absent" in mail


class HistoryRollUps(Scenario):
    def grants(self):
        """Return the number of lock grants according to the buckets of each length."""
        buckets = HistoryBucket.objects.filter(primitive="locks", key="")
        return dict(buckets.values_list("length_s").annotate(Sum("grants")))

    def expect_each_grant_once(self):
        granted = Event.objects.filter(kind="lock.granted", seq__isnull=False).count()
        expect(self.grants(), dict.fromkeys((10, 60, 600, 3600), granted))
        return granted

    def write(self):
        granted = self.expect_each_grant_once()
        assert granted
        return {"granted": granted, "rows": as_json(HistoryBucket.objects.order_by("id").values())}

    def read(self, saved):
        rows = HistoryBucket.objects.order_by("id").values(*saved["rows"][0])
        expect(as_json(rows), saved["rows"])

    def recover(self, saved):
        assert self.expect_each_grant_once() > saved["granted"]


class EventBatches(Scenario):
    """The variant is an object type. Batches have two decoders: one in SQL and one in Python."""

    FIELDS = ("seq", "id", "kind", "name", "version", "node", "data")

    def through_sql(self, until):
        events = Event.objects.filter(object=self.variant, actor="", seq__lte=until).order_by("seq")
        return [
            [round(at.timestamp() * 1e6), *rest]
            for at, *rest in events.values_list("at", *self.FIELDS)
        ]

    def write(self):
        with connection.cursor() as cursor:
            query = "SELECT sum(size), max(last_seq) FROM concord_event_batch WHERE object = %s"
            size, until = cursor.execute(query, [self.variant]).fetchone()
        assert size, "no batch is stored"
        events = self.through_sql(until)
        expect(len(events), size)
        return {"until": until, "events": events}

    def read(self, saved):
        expect(self.through_sql(saved["until"]), saved["events"])
        decoded = [
            [event.at_us, *(getattr(event, name) for name in self.FIELDS)]
            for event in observer_module("storage.reading").read_events(
                "default", 0, saved["until"], self.variant
            )
            if not event.actor
        ]
        expect(decoded, saved["events"])
