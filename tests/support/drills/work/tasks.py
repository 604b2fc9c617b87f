import os
from itertools import count

from coordination import Postpone, locked
from coordination.django_tasks import periodic, report_progress, task_options
from coordination.django_tasks.framework import task
from tests.support.drills.switches import hang_while, is_on
from tests.support.waiting import pass_time


@task
def export(queue):
    for page in count():
        if not is_on(f"{queue}-runs"):
            return
        report_progress(0 if is_on(f"{queue}-hangs") else page, note=f"request {page}")
        pass_time(0.5)


@task_options(max_attempts=10, backoff=3600)
@task(queue_name="patient")
def ship(order):
    if order % 10 == 0 and is_on("patient"):
        raise KeyError("postcode")


@task_options(max_attempts=10, backoff=10)
@task(queue_name="mail")
def send_mail():
    if is_on("mail"):
        raise ConnectionError("refused")


@task_options(max_attempts=10, backoff=2)
@task(queue_name="calm")
def charge(order):
    if is_on("outage") or (order == 0 and is_on("bad-order")):
        raise ConnectionError("refused")


@task_options(max_attempts=1, timeout=1)
@task(queue_name="overrun")
def ignore_timeout():
    hang_while("overrun")


@task(queue_name="skipped")
@locked("sync", on_busy="skip")
def sync():
    pass


@periodic(every=10)
@task_options(max_attempts=1)
@task(queue_name="failing-schedule")
def report():
    if is_on("report"):
        raise KeyError("column")


@periodic(every=10)
@task(queue_name="overdue-schedule")
def clean_up():
    pass


@task(queue_name="postponed")
def await_stock():
    if is_on("stock"):
        raise Postpone(5)


@task(queue_name="handlers")
def apologize(result_id):
    pass


@task_options(max_attempts=1, on_failure=apologize)
@task
def print_label():
    raise KeyError("printer")


@task
def resize(photo):
    pass


@task(queue_name="steps")
def publish_album(succeeded, failed):
    pass


@task_options(max_attempts=20, backoff=2)
@task(queue_name="crashing")
def convert():
    if is_on("crash"):
        os._exit(1)


@task_options(max_attempts=1)
@task(queue_name="final")
def invoice(order):
    if order % 5 == 0 and is_on("invoice"):
        raise KeyError("tax")
