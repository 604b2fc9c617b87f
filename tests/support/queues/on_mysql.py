"""Runs atomic handlers in a process whose default database is MySQL, and prints their effects."""

import json
import secrets
import threading

import django

from tests.support.waiting import DEADLINE_S, until


def main():
    django.setup()
    from django.db import connection

    from coordination import queue
    from coordination.models import InboxRecord
    from tests.support.queues.consumer_thread import running
    from tests.support.queues.effects import Effects

    with connection.schema_editor() as editor:
        editor.create_model(InboxRecord)
    effects = Effects("default")
    effects.execute("CREATE TABLE handler_effects (name text)")
    q = queue(f"test:{secrets.token_hex(6)}", using="redis", max_attempts=1)
    q.publish("x")
    timed_out = threading.Event()
    returning_threads = []

    def return_late(message):
        effects.add("timed out")
        timed_out.wait(DEADLINE_S)
        returning_threads.append(threading.current_thread())

    with running(q, return_late, concurrency=1, timeout=0.1, atomic=True):
        until(lambda: q.stats().dead)
        timed_out.set()
        (thread,) = until(lambda: returning_threads)
        thread.join(DEADLINE_S)
    assert q.redrive() == 1
    with running(q, lambda message: effects.add("redriven"), concurrency=1, atomic=True):
        until(lambda: q.stats().totals.acked)
    print(json.dumps(effects.counts()))


if __name__ == "__main__":
    main()
