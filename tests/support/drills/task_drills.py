"""Tasks that hang, fail, are skipped or are not enqueued."""

from django.db import connection, transaction

from coordination import lock, queue
from coordination.django_tasks import enqueue_many, retry, run_now
from tests.support.drills.switches import switched_on
from tests.support.drills.watching import alarm, allow, ends, repeated
from tests.support.drills.work import added_tasks, tasks
from tests.support.waiting import pass_time

THREADS = 4
_AGE_MESSAGES = """
UPDATE concord_queue_message SET published_us = published_us - 3600e6
WHERE queue_id = (SELECT id FROM concord_queue WHERE name = %s)"""


def _fill(name):
    for _ in range(THREADS + 1):
        tasks.export.using(queue_name=name).enqueue(name)


def hanging():
    with switched_on("hanging-runs"), switched_on("hanging-hangs"):
        _fill("hanging")
        alarm("queue_stalled", "hanging", status="down", says=["hangs", "export", "Restart"])
    ends("queue_stalled", "hanging")


def _advance_and_hang(name):
    with switched_on(f"{name}-runs"):
        _fill(name)
        advice = ["4 running tasks are advancing", "Add task workers"]
        alarm("backlog", name, status="ok", says=advice)
        with switched_on(f"{name}-hangs"):
            alarm("queue_stalled", name, status="down", says=["hangs", "export"])
        ends("queue_stalled", name)
    ends("backlog", name)


def advancing_in_threads():
    _advance_and_hang("threads")


def advancing_in_processes():
    _advance_and_hang("processes")


def some_inputs_failing():
    results = []
    with switched_on("patient"), repeated(lambda n: results.append(tasks.ship.enqueue(n)), 0.5):
        alarm("queue_failing", "patient", says=["keep failing", "ship, KeyError"], within_s=90)
    for result in results:
        run_now(result.id)
    ends("queue_failing", "patient")


def all_failing():
    with repeated(lambda _: tasks.send_mail.enqueue()):
        with switched_on("mail"):
            alarm("queue_failing", "mail", status="down", says=["send_mail, ConnectionError"])
        ends("queue_failing", "mail")


def brief_outage_beside_a_bad_input():
    """Expect no alarm."""
    with switched_on("bad-order"), repeated(tasks.charge.enqueue):
        pass_time(35)
        with switched_on("outage"):
            pass_time(15)
        pass_time(45)


def outliving_the_timeout():
    with switched_on("overrun"):
        tasks.ignore_timeout.enqueue()
        alarm("queue_stalled", "overrun", says=["outlived its timeout", "ignore_timeout"])
    ends("queue_stalled", "overrun")


def skipped():
    with repeated(lambda _: tasks.sync.enqueue(), 5):
        with lock("sync"):
            alarm("queue_stalled", "skipped", says=["being skipped", "sync"], within_s=420)
        ends("queue_stalled", "skipped")


def schedule_failing():
    allow("queue_failing", "failing-schedule")
    allow("dead_letters", "failing-schedule")
    with switched_on("report"):
        alarm("schedule_failed", "report", says=["report has failed", "KeyError"])
    ends("schedule_failed", "report")


def schedule_overdue():
    runs = queue("tasks.overdue-schedule")
    runs.pause(publishing=True, consuming=False)
    alarm("schedule_overdue", "clean_up", says=["clean_up is overdue", "paused"])
    runs.resume()
    ends("schedule_overdue", "clean_up")


def unknown_to_the_worker():
    with switched_on("old-release"):
        added_tasks.reindex.enqueue()
        alarm("queue_stalled", "unknown", says=["cannot start tasks", "reindex", "no attempt"])
    ends("queue_stalled", "unknown")


def postponed_for_long():
    """The task is made an hour old. Its worker must still see it postponed for five minutes."""
    with switched_on("stock"):
        with transaction.atomic(), connection.cursor() as cursor:
            tasks.await_stock.enqueue()
            cursor.execute(_AGE_MESSAGES, ["tasks.postponed"])
        says = ["postponed for very long", "await_stock"]
        alarm("long_postponed", "postponed", says=says, within_s=420)
    ends("long_postponed", "postponed")


def failure_handler_overdue():
    handlers = queue("tasks.handlers")
    handlers.pause(publishing=True, consuming=False)
    tasks.print_label.enqueue()
    alarm("outbox_stalled", "apologize", says=["failure handler", "is overdue", "paused"])
    handlers.resume()
    ends("outbox_stalled", "apologize")


def final_step_overdue():
    steps = queue("tasks.steps")
    steps.pause(publishing=True, consuming=False)
    enqueue_many(tasks.resize, [{"photo": 1}, {"photo": 2}], then=tasks.publish_album)
    alarm("outbox_stalled", "publish_album", says=["final step", "is overdue", "paused"])
    steps.resume()
    ends("outbox_stalled", "publish_album")


def crashing_its_process():
    with switched_on("crash"):
        tasks.convert.enqueue()
        alarm("queue_failing", "crashing", says=["are failing", "convert"])
    ends("queue_failing", "crashing")


def failed_for_good():
    results = []
    with switched_on("invoice"), repeated(lambda n: results.append(tasks.invoice.enqueue(n))):
        alarm("dead_letters", "final", says=["pile up", "invoice, KeyError"], within_s=90)
    for result in results:
        retry(result.id)
    ends("dead_letters", "final")
