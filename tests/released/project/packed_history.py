"""Scenarios for the packed history, which 0.4.0 added.

`RoutineWork` precedes every unfinished transaction, at which the packing of events stops. The
others follow `History`, which runs the observer.
"""

from datetime import timedelta
from functools import cache

from django.db import connection
from monitoring import as_json
from scenarios import Scenario, expect, observer_module, reserve, steps

from coordination import distributed_transaction, lock, models, queue

NAMES = [f"routine:{number}" for number in range(16)]
"""Enough for a batch of each kind."""


@cache
def pack():
    """Run the observer's packers, which `observe --once` leaves out."""
    from coordination.management.subcommands.observe import PIPELINES

    with connection.cursor() as cursor:
        # Only the records of idle locks are packed.
        cursor.execute(
            "UPDATE concord_lock_record SET changed_at = changed_at - %s WHERE key ~ 'routine'",
            [timedelta(hours=1)],
        )
    for pipeline in PIPELINES:
        for loop in pipeline.make_loops("default"):
            while loop.name.endswith("packer") and loop.step():
                pass


class RoutineWork(Scenario):
    """Work that went well. A transaction's key must outlast the packing of its history."""

    def commit(self, key):
        with distributed_transaction("routine", key=key) as tx:
            tx.enlist("caller.quote", scenario=key)
        expect(tx.result("applied", 60), "committed")
        return tx.gid

    def write(self):
        for name in NAMES:
            with lock(name):
                queue("routine").publish(name)
        queue("routine").ack(reserve(queue("routine"), len(NAMES)))
        return [self.commit(name) for name in NAMES]

    def read(self, saved):
        expect(self.commit(NAMES[0]), saved[0])
        expect(steps(NAMES[0], "shop"), ["quote"])


class PackedRecords(Scenario):
    """The models find packed records by a scan, and through the index of names."""

    #: The model, its column that contains "routine", and its column in the index of names.
    MODELS = {
        "grants": (models.LockGrant, "key", "key"),
        "locks": (models.LockRecord, "key", "key"),
        "messages": (models.MessageRecord, "key", "message"),
        "transactions": (models.TransactionRecord, "name", "gid"),
    }

    def __init__(self, variant):
        super().__init__(variant)
        self.model, self.label, self.indexed = self.MODELS[variant]

    def records(self, *fields):
        routine = self.model.objects.filter(**{f"{self.label}__contains": "routine"})
        return as_json(routine.order_by("pk").values(*fields))

    def write(self):
        pack()
        with connection.cursor() as cursor:
            query = f"SELECT 1 FROM {self.model._meta.db_table} WHERE {self.label} ~ 'routine'"
            assert not cursor.execute(query).fetchall(), "some records are still rows"
        records = self.records()
        expect(len(records), len(NAMES))
        return records

    def read(self, saved):
        first = saved[0]
        expect(self.records(*first), saved)
        named = self.model.objects.filter(**{self.indexed: first[self.indexed]})
        expect(as_json(named.values(*first)), [first])

    recover = read


class PackedEvents(Scenario):
    """A batch has the events of an audited transaction. SQL and Python each decode it."""

    FIELDS = ("seq", "id", "kind", "version", "node", "actor", "data")

    def through_sql(self, gid):
        events = models.Event.objects.filter(object=self.variant, name=gid)
        return as_json(events.order_by("version").values_list(*self.FIELDS))

    def write(self):
        pack()
        gid = models.Transaction.objects.filter(name="routine").latest("created_at").gid
        with connection.cursor() as cursor:
            query = "SELECT 1 FROM concord_event_row WHERE name = %s"
            assert not cursor.execute(query, [gid]).fetchall(), "some events are still rows"
        events = self.through_sql(gid)
        assert events
        return {"gid": gid, "events": events}

    def read(self, saved):
        gid = saved["gid"]
        expect(self.through_sql(gid), saved["events"])
        events = observer_module("storage.named_events")
        history = events.read_histories("default", self.variant, [gid])[gid]
        decoded = [[getattr(event, name) for name in self.FIELDS] for event in history]
        expect(decoded, saved["events"])
