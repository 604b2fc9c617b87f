"""Places orders on a `CelerySite` while it kills callers, workers, the broker and the database."""

import random
import signal
import threading
from collections import Counter
from contextlib import suppress
from itertools import count

import psutil

from tests.support.celery_outbox.site import PATIENCE_S, kill_server
from tests.support.waiting import pass_time

ONCE_EFFECTS = ("parent", "parent child", "link", "first", "second", "retry")
QUEUE = "celery"
OPEN = ("saved", "sent", "running")
DONE = ("succeeded", "retried", "postponed")


class CeleryWorkload:
    def __init__(self, site, servers, seed):
        self._site, self._servers, self._random = site, servers, random.Random(seed)
        self._is_over = threading.Event()
        self._sweeper = site.sweeper()
        self._workers = [self._start_worker(number) for number in range(2)]
        self._acknowledged = set()
        self.faults = Counter()

    def run(self, rounds, *, pause_s, orders_per_fault):
        """Inject each fault once a round, in random order."""
        for worker in self._workers:
            worker.ready()
        marker = "SELECT 1 FROM concord_celery_broker"
        self._site.wait(lambda: self._site.sql(marker))
        allowed = threading.Semaphore(0)
        orders = threading.Thread(target=self._place_orders, args=[allowed], daemon=True)
        orders.start()
        faults = [getattr(self, name) for name in dir(self) if name.startswith("_fault_")]
        try:
            for _ in range(rounds):
                for fault in self._random.sample(faults, len(faults)):
                    self._wait_for_traffic(allowed, orders_per_fault)
                    pass_time(self._random.uniform(0, pause_s))
                    fault()
                    self.faults[fault.__name__.removeprefix("_fault_")] += 1
        finally:
            self._is_over.set()
            allowed.release()
            orders.join()

    def _wait_for_traffic(self, allowed, orders):
        before = len(self._acknowledged)
        allowed.release(orders)
        self._site.wait(lambda: len(self._acknowledged) > before)

    def _place_orders(self, allowed):
        site = self._site
        for number in count():
            allowed.acquire()
            if self._is_over.is_set():
                return
            commits = number % 7 != 3
            try:
                site.call(f"place_order('{number}', commits={commits})")
            except (ChildProcessError, BrokenPipeError) as error:
                if isinstance(error, BrokenPipeError) or "has died" in str(error):
                    site.call = site.caller()
                pass_time(0.1)
                allowed.release()
            else:
                self._acknowledged |= {str(number)} if commits else set()

    def _start_worker(self, number):
        pool = ("prefork", "threads")[number]
        return self._site.worker(QUEUE, pool=pool, slots=2)

    def _running_worker(self, number):
        """Return a worker, restarted if need be: Celery exits if a child dies during its start."""
        if self._workers[number].popen.poll() is not None:
            self._workers[number].kill()
            self._workers[number] = self._start_worker(number)
        return self._workers[number].ready()

    def _fault_kill_caller(self):
        self._site.call.signal_all(signal.SIGKILL)

    def _fault_kill_child(self):
        with suppress(psutil.NoSuchProcess):
            self._random.choice(self._running_worker(0).children()).kill()

    def _fault_kill_worker(self):
        number = self._random.randrange(2)
        self._running_worker(number).kill()
        self._workers[number] = self._start_worker(number)

    def _fault_kill_sweeper(self):
        self._sweeper.kill()
        self._sweeper = self._site.sweeper()

    def _fault_kill_broker(self):
        self._site.broker.crash()

    def _fault_flush_broker(self):
        self._site.broker.flush([QUEUE])

    def _fault_kill_database(self):
        kill_server(self._servers, "postgresql")

    def finish(self, *, hurries):
        """Wait until every message has ended. With `hurries`, skip the idle times."""
        site, last = self._site, None
        idle_s = 0
        while (rows := site.wait(self._rows)) and any(row[1] in OPEN for row in rows):
            idle_s = idle_s + 1 if rows == last else 0
            assert idle_s < PATIENCE_S, [row for row in rows if row[1] in OPEN]
            if hurries and idle_s:
                site.hurry(QUEUE)
            last = rows
            pass_time(1)

    def _rows(self):
        return self._site.sql(
            "SELECT id, state, task, task_id, error FROM concord_celery_message ORDER BY id"
        )

    def problems(self):
        """Return what contradicts the guarantees."""
        effects = Counter(key for (key,) in self._site.sql("SELECT key FROM effect"))
        orders = {key.removeprefix("order ") for key in effects if key.startswith("order ")}
        notes = Counter((self._site.folder / "notes").read_text().splitlines())
        shown = {row[3] for row in self._rows() if row[1] in ("lost", "failed")}
        found = {
            "acknowledged, but not committed": self._acknowledged - orders,
            "doubled": {key for key, times in effects.items() if times > 1},
            "started twice": {key for key in orders if notes[f"start {key} plain"] > 1},
            "missing": {f"{key} {kind}" for key in orders for kind in ONCE_EFFECTS} - set(effects),
            "missing, and not shown": {
                key for key in orders if not effects[f"{key} plain"] and key not in shown
            },
            "started without an order": {
                line for line in notes if line.startswith("start ") if line.split()[1] not in orders
            },
            "given up": {row for row in self._rows() if row[1] not in DONE and row[2] != "plain"},
        }
        return {name: sorted(keys) for name, keys in found.items() if keys}
