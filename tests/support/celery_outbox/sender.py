"""A program that sends Celery tasks in any context, in every way, to a queue without a worker."""

from dataclasses import dataclass

from asgiref.sync import sync_to_async
from celery import chain, current_app, group, signature

from coordination.celery_outbox import celery_hooks
from coordination.celery_outbox.signals import task_cancelled
from tests.support.celery_outbox.in_process import write
from tests.support.contexts.programs import Program
from tests.support.contexts.rollbacks import SAVEPOINTS, PlannedRollback
from tests.support.transactions import broker
from tests.support.transactions.ledger import execute

TASK = "shop.never_runs"
WAYS = ("delay", "send_task", "chain", "group", "group")


@dataclass(frozen=True, kw_only=True)
class Sender(Program):
    """Sends tasks in a savepoint that it undoes, and again. A task's argument says how and when."""

    queue: str
    savepoint: str
    ending: str
    other_databases: list[str]
    """Those that the transaction also writes to."""

    def inside(self):
        self._begin()
        self._send("kept")
        self._end()

    async def ainside(self):
        await sync_to_async(self._begin)()
        self._send("kept")  # as Celery's users do, without `sync_to_async`
        await sync_to_async(self._end)()

    def waiting(self):
        return [message.args[0] for message in broker.messages(self.queue)]

    def _begin(self):
        celery_hooks.adopt(current_app._get_current_object())  # which began without the setting
        task_cancelled.disconnect(dispatch_uid=TASK)
        task_cancelled.connect(self._note_cancelled, weak=False, dispatch_uid=TASK)
        self.note("level", execute("default", "SHOW transaction_isolation")[0][0])
        with SAVEPOINTS[self.savepoint]():
            self._send("undone")

    def _note_cancelled(self, args, **_):
        self.note("cancelled", args[0])

    def _end(self):
        write("sender")
        for using in self.other_databases:
            execute(using, "SELECT pg_current_xact_id()")
        self.note("before the end", self.waiting())
        if self.ending == "rollback":
            raise PlannedRollback

    def _send(self, when):
        def task(way):
            return signature(TASK, [f"{when} {way}"], queue=self.queue)

        task("delay").delay()
        current_app.send_task(TASK, [f"{when} send_task"], queue=self.queue)
        chain(task("chain"), task("successor")).delay()
        group(task("group"), task("group")).delay()
