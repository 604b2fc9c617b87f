"""The application whose state is damaged: `python -m tests.support.damage.client APPLICATION`.

It reads commands from its input, and prints "done" after each. `work` changes the object "target",
and `load` starts traffic on that object and on others, which goes on despite errors.
"""

import os
import sys
import threading
import traceback
from itertools import count

import django
from django.apps import apps
from django.conf import settings
from django.core.cache import cache
from django.db import close_old_connections

import coordination
from tests.support.waiting import pass_time

TARGET = "target"
STORE = "damaged"
NUMBERS = count(1)


class Counters:
    def work(self):
        for _ in range(5):
            self.use(TARGET)

    def use(self, name):
        coordination.counter(name, using=STORE).add(1)


class Locks:
    held = None

    def work(self):
        """Leave the target held, with a new token."""
        if self.held:
            self.held.release()
        self.held = coordination.lock(TARGET, using=STORE, wait=60).acquire()

    def use(self, name):
        # Like any rival, the load gets the target only if the damage has freed it.
        if grant := coordination.lock(name, using=STORE).acquire(wait=0):
            grant.release()


class Queues:
    def work(self):
        """Leave a backlog, which the load neither grows nor shrinks."""
        for _ in range(10):
            self._publish(TARGET, 100)
        self.use(TARGET)

    def use(self, name):
        queue = self._publish(name, 1)
        for message in queue.reserve():
            queue.ack(message)

    def _publish(self, name, count):
        # Redis packs messages without options into blocks, where one cannot be damaged alone.
        options = {"expires": 3600} if _store()["BACKEND"] == "redis" else {}
        queue = coordination.queue(name, using=STORE)
        queue.publish_many([coordination.Message(next(NUMBERS), **options) for _ in range(count)])
        return queue


class Caches:
    def work(self):
        """Leave both flushed and unflushed changes."""
        for number in range(60):
            self.use(TARGET)
            if number == 30:
                cache.flush()

    def use(self, name):
        number = next(NUMBERS)
        key = f"price:{number % 30}"
        cache.set(key, number)
        cache.get(key)
        cache.get(key)


class Transactions:
    def work(self):
        for _ in range(3):
            self.use(TARGET)

    def use(self, name):
        with coordination.distributed_transaction(name) as transaction:
            transaction.enlist("default", cents=-1)
            transaction.enlist("bank", cents=1)
        transaction.result(until="applied")


class Blocks(Transactions):
    def use(self, name):
        close_old_connections()  # as a request does; a backup ends the sessions
        with coordination.distributed_atomic("bank", "shop"):  # so "shop" decides
            for alias in ("shop", "bank"):
                apps.get_model("orders.Entry").objects.using(alias).create(cents=1)


APPLICATIONS = {
    "counter_history": Counters,
    "mutual_exclusion": Locks,
    "queue_balance": Queues,
    "cache_staleness": Caches,
    "atomicity": Transactions,
    "blocks": Blocks,
}


def _store():
    return settings.COORDINATION["STORES"][STORE]


def load(application):
    for number in count():
        try:
            application.use(TARGET if number % 2 else f"other-{number % 10}")
        except Exception:  # noqa: BLE001 - a damaged store may fail in any way
            traceback.print_exc(limit=0)
        pass_time(0.02)


def main(name):
    _store()["OPTIONS"] = {"DEADLINE": 20}
    django.setup()
    application = APPLICATIONS[name]()
    for command in sys.stdin:
        if command.strip() == "load":
            threading.Thread(target=load, args=[application], daemon=True).start()
        else:
            application.work()
        print("done", flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
