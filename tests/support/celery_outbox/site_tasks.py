"""The Celery app and tasks of a `CelerySite`. They also run on the last release.

A task's `key` names its effect, a row that it inserts, and its lines in the file `notes`.
"""

import os
import signal
import sys
import threading
from enum import IntEnum, StrEnum
from functools import wraps
from pathlib import Path

from celery import Celery, signals
from celery.exceptions import Reject
from celery.worker.control import control_command
from django.conf import settings
from django.db import connection, transaction
from kombu import Exchange, Queue
from kombu.common import Broadcast

import coordination
from tests.support.waiting import pass_time, until

once = getattr(coordination, "once", lambda function: function)

app = Celery("site")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.task_routes = {"routed": {"queue": f"{settings.QUEUE}.routed"}}
app.conf.task_queues = getattr(settings, "QUEUES", None) or [
    Queue(settings.QUEUE, routing_key=settings.QUEUE),
    Queue("ranked", routing_key="ranked", max_priority=9),
    Queue("direct", Exchange("named"), routing_key="key"),
    Queue("topic.a", Exchange("topics", "topic"), routing_key="news.#"),
    Queue("topic.b", Exchange("topics", "topic"), routing_key="#.sport"),
    Broadcast("everyone"),
    *(
        Queue(
            name,
            Exchange(name),
            routing_key=name,
            queue_arguments=arguments,
            auto_delete=getattr(settings, "AUTO_DELETE", False),
        )
        for name, arguments in getattr(settings, "QUEUE_ARGUMENTS", {}).items()
    ),
]
app.conf.task_default_queue = settings.QUEUE


def note(text):
    with Path("notes").open("a") as notes:
        notes.write(f"{text}\n")


def count(text):
    return Path("notes").read_text().splitlines().count(text)


def insert(key):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO effect VALUES (%s)", [key])


def work(key, *, gate=None, crashes=0, takes_s=0, fails=False):
    """Wait for the file `gate`, insert the effect, and die in the first `crashes` runs."""
    note(f"start {key}")
    if gate:
        until(Path(gate).exists, within_s=600)
    pass_time(takes_s)
    insert(key)
    if crashes and count(f"start {key}") <= crashes:
        os.kill(os.getpid(), signal.SIGKILL)
    if fails:
        raise ValueError(key)
    return key


def do_without_database(key, *, gate=None):
    note(f"start {key}")
    if gate:
        until(Path(gate).exists, within_s=600)
    note(f"end {key}")


def block(key, *, seconds):
    """Let no greenlet run, as a computation does, but leave the processor to other tests."""
    note(f"start {key}")
    sys.modules["gevent.monkey"].get_original("time", "sleep")(seconds)


def declare(name, function=work, **options):
    def run(*args, **kwargs):
        return function(*args, **kwargs)

    return app.task(name=name, **options)(once(run) if name.startswith("once") else run)


plain = declare("plain")
late = declare("late", acks_late=True)
requeued = declare("requeued", acks_late=True, reject_on_worker_lost=True)
atomic = declare("once")
idle = declare("idle", do_without_database)
blocking = declare("blocking", block, acks_late=True)
routed = declare("routed")
limited = declare("limited", rate_limit="4/m")
revived = declare("revived", retry_on_worker_lost=True, default_retry_delay=0)
add = declare("add", lambda a, b: a + b)
total = declare("total", sum)
threads = declare("threads", lambda: [each.name for each in threading.enumerate()])


@app.task(name="errback")
def errback(key):
    """Celery would call a function with more parameters in place, instead of sending a message."""
    work(key)


@app.task(name="retrying", bind=True)
def retrying(self, key):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1, exc=KeyError(key))
    return work(key)


@app.task(name="once.retrying", bind=True, max_retries=None)
@once
def atomic_retrying(self, key):
    work(key)
    if not self.request.retries:
        raise self.retry(countdown=0.2)


def look_up(key):
    if not Path(f"{key} repaired").exists():
        raise LookupError(f"{key} is not repaired")


@app.task(
    name="broken", bind=True, autoretry_for=[LookupError], max_retries=1, default_retry_delay=0
)
def broken(self, key):
    note(f"try {key}")
    look_up(key)
    if self.request.chord:
        note(f"ran {key} in a chord")
    return work(key)


def then_look_up(function):
    @wraps(function)
    def run(key):
        function(key)
        look_up(key)

    return run


@app.task(name="once.failing", ignore_result=True, store_errors_even_if_ignored=True)
@then_look_up
@once
def failing_after_commit(key):
    work(key)


@app.task(name="once.parent")
@once
def atomic_parent(key):
    atomic.delay(f"{key} child")
    work(key)


def step(task, key, then):
    """Do the work `first`, and then `second` in a retry or a replacement, if `then` names one."""
    if task.request.retries or then == "last":
        return work(f"{key} second")
    work(f"{key} first")
    if then == "retry":
        raise task.retry(countdown=0, exc=KeyError(key))
    if then == "replacement":
        return task.replace(task.si(key, "last"))
    return None


steps = {
    kind: declare(f"{kind}.step", step, bind=True, acks_late=kind == "late")
    for kind in ("plain", "late", "once")
}


def order(kind, key, then):
    """Send a step in a transaction, with the key as its id."""
    with transaction.atomic():
        insert(f"{key} order")
        steps[kind].apply_async([key, then], task_id=key, link_error=errback.si(f"{key} errback"))


@app.task(name="enum_sender")
def enum_sender(key):
    queue = StrEnum("Queues", {"OWN": key}).OWN
    idle.apply_async([key], queue=queue, priority=IntEnum("Priorities", "LOW").LOW)


@app.task(name="replacing", bind=True)
def replacing(self, a, b):
    return self.replace(add.s(a, b))


@app.task(name="rejecting", acks_late=True)
def rejecting(key, *, requeue):
    note(f"try {key}")
    if count(f"try {key}") == 1:
        raise Reject(requeue=requeue)
    return work(key)


@app.task(name="locking")
def locking(key):
    return coordination.locked(key, on_busy="retry")(work)(key)


@app.task(name="headers", bind=True)
def headers(self):
    return self.request.headers or {}


@control_command()
def miss_a_start(state):
    """Wake the stopped child, and notice its death as the pool does while it replaces another."""
    pool = state.consumer.pool._pool
    jobs = [job for job in pool._cache.values() if job._write_to]
    for job in jobs:
        os.kill(job._write_to.pid, signal.SIGCONT)
        until(lambda: not job._write_to._is_alive())  # noqa: B023
        pool.on_job_process_down(job, job._write_to.pid)
    return len(jobs)


@signals.worker_ready.connect
def _note_ready(**_):
    note(f"ready {os.environ['SITE_PROCESS']}")


@signals.worker_process_init.connect
def _wait_for_start_gate(**_):
    if (gate := getattr(settings, "START_GATE", None)) and not Path(gate).exists():
        note(f"process waits for {gate}")
        until(Path(gate).exists, within_s=600)


@signals.task_received.connect
def _note_received(request, **_):
    note(f"received {request.id}")


def _note_signal(signal, task_id=None, headers=None, **details):
    id_ = task_id or (headers or {}).get("id") or details["sender"].request.id
    note(f"{signal.name} {id_}")


SIGNALS = [
    "before_task_publish",
    "after_task_publish",
    "task_prerun",
    "task_success",
    "task_postrun",
]
for each in SIGNALS:
    getattr(signals, each).connect(_note_signal)


@signals.task_postrun.connect
def _die_after_successors(args, **_):
    """Kill the first run of a key that ends in "!", once Celery has sent its successors."""
    if args and str(args[0]).endswith("!") and not count(f"died {args[0]}"):
        note(f"died {args[0]}")
        os.kill(os.getpid(), signal.SIGKILL)


def place_order(key, *, commits=True):
    """Send the random workload's tasks in one transaction."""
    with transaction.atomic():
        insert(f"order {key}")
        atomic_parent.apply_async([f"{key} parent"], link=atomic.si(f"{key} link"))
        (atomic.si(f"{key} first", takes_s=0.05) | atomic.si(f"{key} second")).delay()
        atomic_retrying.delay(f"{key} retry")
        plain.apply_async([f"{key} plain"], {"takes_s": 0.05}, task_id=key)
        transaction.set_rollback(not commits)


@signals.celeryd_after_setup.connect
def extend_statement_limit(**_):
    """On a busy machine, a slow statement would make the main process send without a row."""
    if seconds := getattr(settings, "MAIN_STATEMENT_S", None):
        from coordination.celery_outbox.worker import recorder

        recorder.STATEMENT_S = seconds
        note("extended the statement limit")


@signals.celeryd_after_setup.connect
def shorten_keeping(**_):
    if seconds := getattr(settings, "KEEP_S", None):
        from coordination.celery_outbox.worker import kept_requests

        kept_requests.KEEP_S = seconds
