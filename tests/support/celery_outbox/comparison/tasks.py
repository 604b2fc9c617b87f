"""The Celery app of a compared site, its tasks, and receivers that record Celery's signals.

Health counts failures by task name, so each way to fail has a task of its own. It takes three
failed calls, or five failed runs, of one name to raise an alarm.
"""

import signal
import time
from datetime import datetime
from pathlib import Path

from celery import Celery, signals
from celery.exceptions import Ignore
from django.conf import settings
from django.db import connection, transaction

from tests.support.celery_outbox.comparison.journal import record
from tests.support.celery_outbox.comparison.sites import RETURNED, as_quorum_queue, site_named
from tests.support.waiting import until

HAS_CONCORD = "coordination" in settings.INSTALLED_APPS
SITE = site_named(settings.COMPARED_SITE)

if HAS_CONCORD:
    from coordination import once
else:
    once = transaction.atomic

app = Celery("compared")
app.config_from_object("django.conf:settings", namespace="CELERY")
# The worker consumes each of these only once a step has filled it.
_FILLED = {"ranked": {"max_priority": 9}, "revoking": {}, "expiring": {}}
_QUEUES = [{"celery": {}}, _FILLED if SITE.has_workload else {}, *(a.queues for a in SITE.addons)]
app.conf.task_queues = [
    SITE.routing(name, **options) for queues in _QUEUES for name, options in queues.items()
]


def start(task):
    """Record a task's start, with what it can see of its message."""
    request = task.request
    # The parent of a chord's body is the part that happens to end last.
    is_chord_body = request.kwargs["key"].endswith(" body")
    # A message that is published late takes a shorter way through the broker's delay queues.
    is_delayed_by_broker = SITE.routing is as_quorum_queue and request.eta
    is_returned = request.kwargs["key"].startswith(RETURNED)
    record(
        "start",
        request.id,
        task=task.name,
        args=request.args,
        kwargs=request.kwargs,
        headers={k: v for k, v in (request.headers or {}).items() if "-death" not in k},
        delivery=None if is_delayed_by_broker or is_returned else request.delivery_info,
        retries=request.retries,
        parent=None if is_chord_body else request.parent_id,
        root=request.root_id,
        group=[request.group, request.group_index],
        time_limits=request.timelimit,
        has_eta=bool(request.eta),
        has_expiry=bool(request.expires),
    )


def work(task, *numbers, key, gate=None, error=None):
    """Wait for the file `gate`. Then raise `error`, or return the sum of the numbers."""
    start(task)
    if gate:
        until(Path(gate).exists, within_s=600)
    if error:
        raise ValueError(error)
    return sum(sum(each) if isinstance(each, list) else each for each in numbers)


def write(task, *numbers, key, **options):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO effect VALUES (%s)", [key])
    return work(task, *numbers, key=key, **options)


def declare(name, function=work, **options):
    return app.task(name=name, bind=True, **options)(function)


add = declare("add")
late = declare("late", acks_late=True)
unstored = declare("unstored", ignore_result=True)
atomic = declare("atomic", once(write))
failing = declare("failing")
failing_late = declare("failing_late", acks_late=True)
failing_atomic = declare("failing_atomic", once(write))
failing_link = declare("failing_link")
failing_part = declare("failing_part")
exhausted = declare("exhausted", autoretry_for=[ValueError], max_retries=1, default_retry_delay=0)
soft_limited = declare("soft_limited")
terminated = declare("terminated")


@app.task(name="hard_limited", bind=True)
def hard_limited(self, *, key):
    if SITE.pool == "prefork":
        # SIGKILL follows after 0.1 s, so chance would decide how far the child's exit gets.
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    work(self, key=key, gate="never")


@app.task(name="punctual", bind=True)
def punctual(self, *, key):
    """Return whether the countdown is over. Celery's timer may round it."""
    start(self)
    return time.time() > datetime.fromisoformat(self.request.eta).timestamp() - 0.1


@app.task(name="retrying", bind=True)
def retrying(self, *, key):
    start(self)
    if not self.request.retries:
        raise self.retry(countdown=SITE.retry_s, exc=KeyError("not yet"))
    return self.request.retries


@app.task(name="ignoring", bind=True)
def ignoring(self, *, key):
    start(self)
    self.update_state(state="SKIPPED")
    raise Ignore


@app.task(name="replacing", bind=True)
def replacing(self, *numbers, key):
    start(self)
    return self.replace(add.s(*numbers, key=key))


@app.task(name="parent", bind=True)
@once
def parent(self, *, key):
    atomic.delay(1, key=f"{key} child")
    return write(self, key=key)


@app.task(name="errback", bind=True)
def errback(self, failed_id, *, key):
    """Celery sends a bound errback as a message."""
    start(self)


@app.task(name="inline_errback")
def inline_errback(request, error, traceback):
    """Celery calls this kind in the process that has seen the failure."""
    record("errback", request.id, error=error)


@signals.before_task_publish.connect
@signals.after_task_publish.connect
def _record_publish(signal, sender, headers, body, exchange, routing_key, **_):
    # Celery's own tasks have no key.
    key = body[1].get("key", sender)
    record(signal.name, headers["id"], key=key, task=sender, route=[exchange, routing_key])


@signals.task_received.connect
@signals.task_prerun.connect
@signals.task_postrun.connect
@signals.task_success.connect
@signals.task_failure.connect
@signals.task_retry.connect
@signals.task_revoked.connect
@signals.task_internal_error.connect
@signals.task_rejected.connect
@signals.task_unknown.connect
def _record_signal(signal, sender, task_id=None, request=None, **arguments):
    request = request or getattr(sender, "request", None)
    compared = ("state", "result", "exception", "reason", "terminated", "expired", "signum")
    details = {name: arguments[name] for name in compared if name in arguments}
    record(signal.name, task_id or getattr(request, "id", None), **details)


app.conf.imports = [addon.path for addon in SITE.addons]
