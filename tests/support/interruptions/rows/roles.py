"""One pass of each background role. The state is whether its work is done, exactly once."""

import threading
from datetime import timedelta

from celery import current_app, signature
from django.core.cache import caches
from django.db import connections, transaction
from django.utils import timezone

from coordination import counter, lock, queue, tasks
from coordination.alerts import delivery
from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.work_share import WorkShare
from coordination.caches.client import pending_deletions
from coordination.caches.stores.tables import CacheRemoval
from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.counters.observe.records import CounterRecord
from coordination.health.tracker import make_tracker_loop
from coordination.locks.continuations import repository
from coordination.locks.continuations.scheduler import ContinuationScheduler
from coordination.management.subcommands import flush, observe
from coordination.models import AlertDelivery, Incident
from coordination.queues import operations
from coordination.queues.bulk import runner
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from coordination.transactions.execution import worker
from coordination.transactions.recovery import orphans, retention_loop, sweeper
from coordination.workers import beat
from tests.support.guarded.models import Owner
from tests.support.interruptions.rows.transactions import Transfer, make_due
from tests.support.interruptions.table import ACTOR, Scene, rows
from tests.support.management.sweep_loops import run_orphan_scans
from tests.support.transactions import ledger, recovery


class OnePass(threading.Event):
    """Stops a loop at its first pause. A role that works in other threads gets `pause_s`."""

    def __init__(self, pause_s=0):
        super().__init__()
        self._pause_s = pause_s

    def wait(self, timeout=None):
        super().wait(self._pause_s)
        self.set()
        return True


class Role(Scene):
    """A role whose `run` does one pass. A second process runs passes until the work is done."""

    stores, before, is_role = ("postgresql",), False, True

    def recover(self):
        if not self.state():
            self.run()
        return self.state()

    def go_on(self):
        self.run()


class Sweeper(Transfer):
    """Aborts a transaction whose caller died, and sends its branches their outcome."""

    label, is_role, has_own_deadline = "sweeper", True, False
    stores = ("postgresql", "rabbitmq")

    def set_up(self):
        super().set_up()
        recovery.begun(deadline_ms=1)
        ledger.execute("default", recovery.PAST)

    def run(self):
        sweeper.run(OnePass(0.05))
        for using in orphans.aliases():
            run_orphan_scans(OnePass(), using)

    def once(self):
        sweeper.sweep_once()
        orphans.sweep()


class Worker(Transfer):
    label, is_role, has_own_deadline = "worker", True, False

    def set_up(self):
        super().set_up()
        parts = [("test.a.add", {"cents": 1}), ("test.b.add", {"cents": 1})]
        recovery.begun(parts, deadline_ms=round(self.deadline_s * 1000) + 200)
        make_due()
        sweeper.sweep_once()
        self.messages = [kwargs for _, kwargs in self.world.take_tasks("bank.prepare")]

    def prepare(self):
        for kwargs in self.messages[:1]:
            worker.prepare(**kwargs)

    def state(self):
        return super().state().replace("a b", "")


class Outbox(Role):
    label, stores = "outbox", ("redis", "rabbitmq")

    def set_up(self):
        self.queue = queue(self.name, using=self.using)
        with transaction.atomic():
            self.queue.publish("new")
            connections["default"].run_on_commit.clear()  # as if the process had died

    def run(self):
        relay.relay_all()

    def state(self):
        # RabbitMQ cannot recognize a message that it has not confirmed.
        most = 2 if self.using == "rabbitmq" else 1
        return not OutboxMessage.objects.exists() and 1 <= self.queue.stats().ready <= most

    def close(self):
        self.world.delete_queues(self.name)


class Bulk(Role):
    label, stores = "bulk", ("postgresql", "redis")

    def set_up(self):
        self.queue = queue(self.name, using=self.using)
        self.queue.publish_many(["a", "b", "c"])
        self.world.patch.setattr(runner, "STEP_SIZE", 1)
        place = operations.QueueRef(store=self.using, name=self.name)
        request = operations.BulkRequest(
            op=self.name, verb=operations.BulkAction.PURGE, place=place, at_most=2
        )
        operations.start_bulk(request, within_s=0, **ACTOR)

    def run(self):
        runner.run(OnePass())

    def state(self):
        return operations.get_bulk(self.name).ended_at is not None and self.queue.stats().ready == 1


class Invalidations(Role):
    label, stores = "invalidations", ("redis",)

    def set_up(self):
        self.cache = caches["WriteNotifyCache"]
        self.cache.set(self.name, 5)
        name = self.cache.name_of(self.name).decode()
        CacheRemoval.objects.create(cache="WriteNotifyCache", names=[name], token=self.name)
        CacheRemoval.objects.update(created_at=timezone.now() - timedelta(minutes=1))

    def run(self):
        pending_deletions.job().run(OnePass(), "default")

    def state(self):
        with self.cache.reading("linearizable"):
            return not CacheRemoval.objects.exists() and self.cache.get(self.name) is None


class Flusher(Role):
    label, stores = "flusher", ("redis",)

    def set_up(self):
        self.cache, self.pk = caches["rows"], Owner.objects.create().pk
        self.cache.set(str(self.pk), "new")

    def run(self):
        flush._flush("rows", self.cache, OnePass())

    def state(self):
        return Owner.objects.get(pk=self.pk).name == "new"


class Continuations(Role):
    """Sends the task of a continuation whose lock has become free."""

    label, stores = "continuations", ("postgresql",)

    def set_up(self):
        self.is_sent = False
        with lock(self.name, using=self.using):
            task = signature("interrupted.task", (self.name,))
            options = {"using": self.using, "wait": 60, "ttl": 1}
            assert tasks.run_locked(self.name, task, op_id=self.name, **options)["ok"]
        self.name = repository.all_rows().get(name=self.name).id

    def run(self):
        ContinuationScheduler().run(OnePass(0.05))

    def state(self):
        for name in ("celery", "bank.call"):
            self.is_sent |= any(self.name in repr(each) for each in [*self.world.take_tasks(name)])
        return self.is_sent

    def close(self):
        repository.all_rows().delete()


class Observer(Role):
    label, needs_empty_store = "observer", True

    def set_up(self):
        if "loops" not in vars(self.world):  # a new observer would share the work with old ones
            loops = observe._make_loops(WorkShare("default"))
            first = [each for each in loops if each.role in (LoopRole.IMPORTER, LoopRole.OBSERVER)]
            self.world.loops = [
                *first,
                *observe._make_jobs("default"),
                make_tracker_loop("default"),
            ]
        for role in (LoopRole.IMPORTER, LoopRole.OBSERVER):
            for loop in self.select(role):
                drain(loop.step)
        counter(self.name, using=self.using).add(5)

    def select(self, role):
        return [loop for loop in self.world.loops if loop.role is role]

    def one_pass(self, role):
        for loop in self.select(role):
            loop.make_thread(OnePass()).run()

    def run(self):
        self.one_pass(LoopRole.OBSERVER)

    def state(self):
        records = CounterRecord.objects.filter(name=self.name)
        return [*records.values_list("value", "changes")] == [(5, 1)]


class Importer(Observer):
    label, stores = "importer", ("redis", "zookeeper")

    def select(self, role):
        return [each for each in super().select(role) if "counter" in each.name]

    def run(self):
        self.one_pass(LoopRole.IMPORTER)


class Auditors(Observer):
    """The observer's other loops, whose work is to read. The second process must not fail."""

    label, before = "auditors", True
    roles = (LoopRole.AUDITOR,)

    def set_up(self):
        super().set_up()
        super().run()

    def run(self):
        # In one loop, because each would connect again.
        ObserverLoop(self.label, self.roles[0], self.go_on).make_thread(OnePass()).run()

    def state(self):
        return True

    def go_on(self):
        for role in self.roles:
            for loop in self.select(role):
                loop.step()


class Upkeep(Auditors):
    label, roles = "upkeep", (LoopRole.SAMPLER, LoopRole.PACKER, LoopRole.PRUNER)


class Retention(Role):
    label, before = "retention", True

    def set_up(self):
        pass

    def run(self):
        retention_loop.run(OnePass())

    def state(self):
        return True


class Incidents(Auditors):
    label, roles = "incidents", (LoopRole.TRACKER,)


class Alerts(Role):
    label = "alerts"

    def set_up(self):
        self.world.webhook.received.clear()
        Incident.objects.all().delete()
        Incident.objects.create(
            cause="store_unreachable", subject=self.name, status="down", started_at=timezone.now()
        )

    def run(self):
        delivery._run_channel("webhook", OnePass())

    def recover(self):
        sql = f"UPDATE {AlertDelivery._meta.db_table} SET due_at = now() - interval '1 s'"
        database.run("default", database.Statement(sql))
        return super().recover()

    def state(self):
        return self.name in repr(self.world.webhook.payloads())


class Beat(Role):
    """Sends a periodic task that is due. It may arrive twice, but not never."""

    label, stores = "beat", ("redis", "rabbitmq")

    def set_up(self):
        self.entry = {"task": "interrupted.task", "schedule": 3600, "args": (self.name,)}
        self.world.patch.setattr(beat, "SEND_LOCK_TTL_S", 1)
        counter(beat.shared_name(self.name)).set(1)
        self.is_sent = False

    def run(self):
        scheduler = beat.SharedScheduler(current_app._get_current_object(), lazy=True)
        scheduler.update_from_dict({self.name: self.entry})
        scheduler.tick()

    state = Continuations.state


class Consumer(Role):
    label, stores = "consumer", ("postgresql", "redis", "rabbitmq")

    def set_up(self):
        self.queue = queue(self.name, using=self.using, visibility=1, max_attempts=99)
        self.queue.publish("first")
        self.is_handled = False

    def run(self):
        stop = threading.Event()
        timer = threading.Timer(0.1, stop.set)
        timer.start()

        def handle(message):
            self.is_handled = True
            stop.set()

        self.queue.run(handle, concurrency=1, stop=stop)
        timer.cancel()

    def state(self):
        return self.is_handled and not self.queue.stats().held

    def go_on(self):
        self.queue.publish("second")

    def close(self):
        self.world.delete_queues(self.name)


class AtomicConsumer(Consumer):
    """The state is whether the message is acked and has left exactly one row."""

    label, stores = "atomic_consumer", ("postgresql", "redis")

    def run(self):
        stop = threading.Event()
        timer = threading.Timer(0.1, stop.set)
        timer.start()

        def handle(message):
            stop.set()
            with statement_deadline("default"):  # Concord does not limit a handler's queries
                Owner.objects.create(name=self.name)

        self.queue.run(handle, concurrency=1, stop=stop, atomic=True)
        timer.cancel()

    def state(self):
        rows = Owner.objects.filter(name=self.name).count()
        assert rows <= 1
        return rows == 1 and not self.queue.stats().held


ROWS = [
    *rows(Sweeper, "run once"),
    *rows(Worker, "prepare"),
    *rows(Outbox, "run", after=True),
    *rows(Bulk, "run", after=True),
    *rows(Invalidations, "run", after=True),
    *rows(Flusher, "run", after=True),
    *rows(Continuations, "run", after=True),
    *rows(Observer, "run", after=True),
    *rows(Importer, "run", after=True),
    *rows(Beat, "run", after=True),
    *rows(Alerts, "run", after=True),
    *rows(Consumer, "run", after=True, covers="queue.run"),
    *rows(AtomicConsumer, "run", after=True),
    *rows(Auditors, "run"),
    *rows(Upkeep, "run"),
    *rows(Retention, "run"),
    *rows(Incidents, "run"),
]
