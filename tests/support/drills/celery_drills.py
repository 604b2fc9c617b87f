"""The project's Celery tasks under CELERY_OUTBOX that fail, wait, are lost or are held."""

import os
import signal
from contextlib import ExitStack
from pathlib import Path

from celery import current_app
from redis import Redis

from coordination import conf
from coordination.celery_outbox.tables import CeleryMessage
from tests.support.drills.celery_work import tasks
from tests.support.drills.commands import follow, running
from tests.support.drills.switches import switched_on
from tests.support.drills.watching import alarm, ends, in_thread, repeated
from tests.support.waiting import pass_time, until

REASON = ("--reason", "An operator has checked it.", "--no-input")


def _some_inputs_failing(task, bad_in_ten):
    with repeated(lambda order: task.delay(order * bad_in_ten % 10 < bad_in_ten, task.name)):
        with switched_on(task.name):
            says = [f"The Celery task {task.name}", "failing", "KeyError"]
            alarm("celery_task_failing", task.name, says=says, within_s=90)
        ends("celery_task_failing", task.name)


def some_inputs_failing():
    """A tenth of the letters fail and three tenths of the parcels, under each retry policy."""
    cases = [(task, 1) for task in tasks.ship_letter.values()]
    cases += [(task, 3) for task in tasks.ship_parcel.values()]
    with ExitStack() as stack:
        for case in cases:
            stack.enter_context(in_thread(lambda case=case: _some_inputs_failing(*case)))


def brief_outage_beside_a_bad_input():
    """Expect no alarm, nor for a task that polls with `retry()`."""

    def send(order):
        tasks.await_payment.delay(order % 5 == 0)
        for task in tasks.charge.values():
            task.delay(order == 0, "charge")

    with switched_on("charge"), repeated(send):
        pass_time(35)
        with switched_on("charge-outage"):
            pass_time(15)
        pass_time(110)


def all_failing():
    with repeated(lambda _: tasks.send_mail.delay()):
        with switched_on("mail"):
            says = ["send_mail is failing", "ConnectionError"]
            alarm("celery_task_failing", "send_mail", status="down", says=says)
        ends("celery_task_failing", "send_mail")


def _queue(name):
    return f"{conf.current().node}-{name}"


def _worker(queue):
    options = f"--queues={queue} --hostname={queue} --concurrency=1"
    return running(f"python manage.py concord worker {options}")


def _wait_until_done(queue):
    until(lambda: not CeleryMessage.objects.filter(queue=queue, ended_us=0), within_s=90)


def without_worker():
    queue = _queue("unserved")
    tasks.export.apply_async(queue=queue)
    alarm("celery_worker_missing", queue, status="down", says=["No worker runs", "Start a Celery"])
    with _worker(queue):
        ends("celery_worker_missing", queue)


def lost_with_its_worker():
    queue = _queue("killed")
    with switched_on("killed"), _worker(queue) as worker:
        tasks.export.apply_async(["killed"], queue=queue)
        until(Path("killed.started").exists, within_s=90)
        os.killpg(worker.process.pid, signal.SIGKILL)
    problem = alarm("celery_tasks_lost", queue, says=["were lost", "export", "WorkerLostError"])
    with _worker(queue):
        follow(problem.command, "--send-again", *REASON)
        ends("celery_tasks_lost", queue)
        _wait_until_done(queue)


def held_after_a_purge():
    queue = _queue("purged")
    with _worker(queue):
        with switched_on("purged"):
            tasks.export.apply_async(["purged"], queue=queue)
            until(Path("purged.started").exists, within_s=90)
            for _ in range(150):
                tasks.export.apply_async(queue=queue)
            with current_app.connection_for_write() as connection:
                connection.default_channel.queue_purge(queue)
        problem = alarm("celery_tasks_held", queue, says=["are held", "no failure accounts", '"!'])
        until(lambda: not CeleryMessage.objects.filter(queue=queue, state="sent"), within_s=90)
        follow(problem.command, "--discard", *REASON)
        ends("celery_tasks_held", queue)


def refused_by_the_broker():
    """Another program uses the queue's key in Redis for a string."""
    queue = _queue("refused")
    with Redis.from_url(os.environ["REDIS_URL"]) as broker:
        broker.set(queue, "taken")
        tasks.export.apply_async(queue=queue)
        says = ["Celery tasks wait in the outbox", "1 committed task", "Fix the cause"]
        alarm("outbox_stalled", "default celery", says=says)
        broker.delete(queue)
    with _worker(queue):
        ends("outbox_stalled", "default celery")
        _wait_until_done(queue)
