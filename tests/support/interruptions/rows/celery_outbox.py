"""Celery's tasks under CELERY_OUTBOX. The state is what has run, once the sweeper has caught up."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from django.db import Error, transaction
from kombu.exceptions import OperationalError
from psycopg.errors import QueryCanceled

from coordination import conf, once
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import queue_workers, row_changes
from coordination.celery_outbox.core.states import UNFINISHED
from coordination.celery_outbox.once import running
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.sending import consumers, interception, publishing
from coordination.celery_outbox.sweeper import due_rows, job, surroundings, sweep_states
from coordination.celery_outbox.tables import CeleryBroker, CeleryMessage, CeleryWorker
from coordination.connections import database_waits
from coordination.connections.django_db.deadlines import statement_deadline
from tests.support.celery_outbox.in_process import LocalApp
from tests.support.guarded.models import Owner
from tests.support.interruptions import limits
from tests.support.interruptions.table import Scene, rows
from tests.support.waiting import pass_time, until

HOUR_US = 3_600_000_000
END_LEASES = "UPDATE concord_celery_message SET due_us = 0 WHERE state = 'saved'"
#: The rows are always in PostgreSQL. The broker is Redis, except in the world of RabbitMQ.
BOTH_BROKERS = ("postgresql", "rabbitmq")


class OutboxScene(Scene):
    """An app with a queue of its own. The state is the arguments of the tasks that have run."""

    stores, before = ("postgresql",), ()

    def set_up(self):
        self.stack = ExitStack()
        self.patch = self.stack.enter_context(pytest.MonkeyPatch.context())
        # `override_settings` would replace the stores, whose deadlines the world has collected.
        options = conf.current()
        self.stack.callback(object.__setattr__, options, "celery_outbox", options.celery_outbox)
        object.__setattr__(options, "celery_outbox", ("shop.*",))
        self.patch.setattr(interception, "testmode", SimpleNamespace(active=lambda: False))
        self.patch.setattr(publishing, "_paused_until", 0.0)
        consumers.cache.clear()
        self.patch.setattr(due_rows, "CHECK_S", 0.0)
        self.patch.setattr(due_rows, "CHECK_SHARE", 1.0)
        self.patch.setattr(sweep_states, "_by_alias", {})
        self.shop = LocalApp(task_default_queue=self.name, result_backend=None)
        self.stack.callback(self.shop.app.close)
        interception.install(self.shop.app)
        self.world.broker.default_channel.queue_declare(self.name, durable=True, auto_delete=False)
        self.runs = []
        self.rows = CeleryMessage.objects.filter(queue=self.name)

        @self.shop.task(name="shop.note")
        def note(value):
            self.runs.append(value)

        self.note = note
        self.announce_worker()

    def announce_worker(self):
        # It is seen in the future, because its lease must outlast the cell.
        worker = WorkerSighting(worker="w", up_us=2 * HOUR_US, ago_us=-HOUR_US, is_receiving=True)
        queue_workers.record(worker, [self.name])

    def take(self):
        channel = self.world.broker.default_channel
        message = channel.basic_get(self.name, no_ack=True)
        is_raw = message is not None and self.world.store == "rabbitmq"
        return channel.message_to_python(message) if is_raw else message

    def recover(self):
        # Not with the ORM, which would wait for a lost session's lock, and never end that session.
        PortableSql("default").change(END_LEASES)
        job.step("default")
        while message := self.take():
            self.shop.run(message)
        return not self.rows.filter(state__in=UNFINISHED).exists()

    def state(self):
        return tuple(sorted(self.runs))

    def go_on(self):
        self.note.delay("second caller")

    def close(self):
        with self.stack:
            self.world.broker.default_channel.queue_delete(self.name)
            for table in (CeleryMessage, CeleryWorker, CeleryBroker):
                table.objects.all().delete()


class Delay(OutboxScene):
    label = "celery_delay"

    def autocommit(self):
        self.note.delay("task")

    def atomic(self):
        # Concord does not limit the caller's own transaction.
        with statement_deadline("default"), transaction.atomic():
            Owner.objects.create(name=self.name)
            self.note.delay("first")
            self.note.delay("second")

    def state(self):
        # A commit that was still on its way may have arrived after the recovery.
        is_written = Owner.objects.filter(name=self.name).exists()
        return (*super().state(), *["write"] * is_written) if self.recover() else None


class SavedRow(OutboxScene):
    """The sweeper sends the tasks of a caller that died after its commit."""

    label, is_role = "celery_sweeper.saved", True

    def set_up(self):
        super().set_up()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(publishing, "publish_as_caller", lambda *_, **__: None)
            self.note.delay("first")
            self.note.delay("second")
        self.rows.update(due_us=0)

    def step(self):
        job.step("default")


class UnknownWorker(SavedRow):
    """No worker is known to claim, so an unconfirmed publish is held. An operator sends it."""

    label = "celery_sweeper.unknown_worker"

    def announce_worker(self):
        pass

    def recover(self):
        row_changes.send_again(self.rows.filter(state="held"))
        return super().recover() and not self.rows.filter(state="held").exists()


class VanishedTask(OutboxScene):
    """The sweeper does its second check of a message, and of a dead worker's run."""

    label, is_role = "celery_sweeper.lost", True

    def set_up(self):
        super().set_up()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(publishing, "publish_as_caller", lambda *_, **__: None)
            self.note.delay("vanished")
            crashed = self.note.delay("crashed")
        now_us = self.rows.first().created_us
        self.rows.update(state="sent", sends=1, sent_us=now_us, is_suspect=True, due_us=0)
        surroundings.watch()
        CeleryBroker.objects.update(loss_us=now_us + HOUR_US)
        self.rows.filter(task_id=crashed.id).update(state="running", starts=1, may_rerun=True)

    step = SavedRow.step

    def state(self):
        return *super().state(), *sorted(self.rows.values_list("crashes", "losses"))


class BrokerWatch(OutboxScene):
    """The sweeper finds its marker gone. The state is whether it has recorded that loss."""

    label, is_role = "celery_sweeper.marker", True

    def set_up(self):
        super().set_up()
        surroundings.watch()
        self.world.broker.default_channel.queue_purge(f"concord.{conf.current().node}.marker")

    def watch(self):
        surroundings.watch()

    def recover(self):
        return surroundings.watch() == 0

    def state(self):
        return CeleryBroker.objects.filter(loss_us__gt=0).exists()


class PlainRun(OutboxScene):
    """A worker runs a task that sends another. It waits for the database without a limit.

    The fault therefore ends at the worker's first pause.
    """

    label, is_role = "celery_worker.plain", True

    def set_up(self):
        super().set_up()
        self.task = self.shop.task(self.function(), name="shop.work")
        self.task_id = self.task.delay().id
        until(self.rows.filter(state="sent").exists)
        self.message = self.take()

    def function(self):
        def work():
            self.runs.append("task")
            self.note.delay("successor")

        return work

    def run(self):
        def end_fault(_):
            self.world.heal()
            self.world.network.hang_up(only_lost=True)
            # A new connection may need longer than the short limits, and the worker never gives up.
            for path in limits.REQUEST_LIMITS:
                limits.set_limit(patch, path, limits.GENEROUS_S)
            pass_time(0.002)

        with pytest.MonkeyPatch.context() as patch:
            pause = SimpleNamespace(is_set=bool, wait=end_fault)
            patch.setattr(database_waits, "threading", SimpleNamespace(Event=lambda: pause))
            patch.setattr(running, "time", SimpleNamespace(sleep=end_fault))
            return self.shop.run(self.message)

    def state(self):
        return *super().state(), self.rows.get(task_id=self.task_id).state


class OnceRun(PlainRun):
    """A statement that the database cancels fails the task, which then leaves no effect."""

    label, is_orm, before = "celery_worker.once", True, ("failed",)

    def set_up(self):
        super().set_up()
        attempt = running._OnceRun._try

        def attempt_in_time(*args):
            # Concord does not limit a task's transaction. A limit that has passed stays passed.
            with statement_deadline("default"):
                return attempt(*args)

        self.patch.setattr(running._OnceRun, "_try", attempt_in_time)

    def function(self):
        @once
        def work():
            Owner.objects.create(name=self.name)
            self.note.delay("successor")
            return "result"

        return work

    def run(self):
        result = super().run()
        if isinstance(getattr(result, "__cause__", None), QueryCanceled):
            raise result
        return result

    def state(self):
        return *["task"] * Owner.objects.filter(name=self.name).count(), *super().state()


ROWS = [
    *rows(
        Delay,
        "autocommit",
        after=("task",),
        raises=(OperationalError,),
        only=(*BOTH_BROKERS, "redis"),
    ),
    *rows(Delay, "atomic", after=("first", "second", "write"), raises=(Error,)),
    *rows(SavedRow, "step", after=("first", "second"), only=BOTH_BROKERS),
    *rows(UnknownWorker, "step", after=("first", "second"), only=BOTH_BROKERS),
    *rows(VanishedTask, "step", after=("crashed", "vanished", (0, 1), (1, 0))),
    *rows(BrokerWatch, "watch", after=True, only=BOTH_BROKERS),
    *rows(PlainRun, "run", after=("successor", "task", "succeeded")),
    *rows(OnceRun, "run", after=("task", "successor", "succeeded")),
]
