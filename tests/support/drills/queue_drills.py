"""Messages that wait, become dead letters, or cannot leave the outbox."""

import threading
from contextlib import contextmanager

from django.db import transaction

from coordination import queue
from tests.support.drills.switches import is_on, switched_on
from tests.support.drills.watching import alarm, ends, in_thread, repeated
from tests.support.waiting import pass_time


@contextmanager
def _consumed(messages, handler):
    stop = threading.Event()
    with in_thread(lambda: messages.run(handler, concurrency=1, stop=stop)):
        try:
            yield
        finally:
            stop.set()


def without_consumer():
    messages = queue("unread")
    messages.publish("x")
    alarm("consumer_missing", "unread", status="down", says=["no consumer", "1 message"])
    with _consumed(messages, lambda _: None):
        ends("consumer_missing", "unread")


def backlog():
    messages = queue("slow")
    with _consumed(messages, lambda _: pass_time(3 * is_on("slow"))), repeated(messages.publish):
        with switched_on("slow"):
            alarm("backlog", "slow", says=["has a backlog", "Add consumers"])
        ends("backlog", "slow")


def dead_letters():
    def handle(_message):
        if is_on("rows"):
            raise ValueError("no such row")

    messages = queue("rows", max_attempts=1)
    with _consumed(messages, handle):
        with switched_on("rows"):
            messages.publish_many(list(range(8)))
            alarm("dead_letters", "rows", says=["Dead letters", "ValueError", "redrive"])
        messages.redrive()
        ends("dead_letters", "rows")


def full_queue_behind_the_outbox():
    messages = queue("bounded", max_length=1)
    messages.publish("first")
    messages.pause(publishing=False, consuming=True)
    with transaction.atomic(using="bank"):
        messages.publish("second")
    alarm("outbox_stalled", "bank", says=["outbox of the database bank", "max_length"])
    messages.resume()
    with _consumed(messages, lambda _: None):
        ends("outbox_stalled", "bank")
