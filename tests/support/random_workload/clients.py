"""Publishers and consumers that make random calls, and record what they saw."""

import itertools
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from django.db import transaction
from django.utils import timezone

from coordination import Message, counter, distributed_atomic, queue
from coordination.django_tasks import cancel, retry, stop
from coordination.exceptions import OutcomeUnknown, QueueFull
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.random_workload.models import Fact
from tests.support.random_workload.tasks import choosy, hasty, index, patient, stoppable, work
from tests.support.waiting import pass_time

MAX_LENGTH = 7
UNBOUNDED = queue("unbounded", visibility=2, max_attempts=99)
BOUNDED = queue("bounded", visibility=2, max_attempts=99, max_length=MAX_LENGTH)
SOLD = counter("sold", shards=3)
ROUNDING_S = 0.01


class Rollback(Exception):
    """Rolls back a transaction or a savepoint."""


class Observations:
    """What the clients saw. The sets hold the numbers of messages."""

    def __init__(self):
        self.numbers = itertools.count()
        # These two are for calls outside a transaction, which no `Fact` can commit with.
        self.published = set()
        self.maybe_published = set()
        self.delivered = set()
        self.acked = set()
        self.newest_in_group = {}
        self.task_ids = []
        self.cancelled_ids = []
        self.unique_ids = set()
        self.stopped_at = {}
        self.violations = []


def record(kind, name="", using="default"):
    Fact.objects.using(using).create(kind=kind, name=name)


class Publisher:
    def __init__(self, seen, chance):
        self.seen = seen
        self.chance = chance
        self.start_new_groups()

    def start_new_groups(self):
        """Leave the groups whose last message may commit late, and so be overtaken by right."""
        self.groups = [f"group-{next(self.seen.numbers)}" for _ in range(2)]

    def step(self):
        styles = (self.in_autocommit, self.in_atomic, self.in_atomic, self.in_block, self.as_branch)
        try:
            with suppress(Rollback, QueueFull):
                self.chance.choice(styles)()
        except Exception:
            self.start_new_groups()
            raise

    def in_autocommit(self):
        body, options = self.draw_message()
        try:
            self.draw_queue().publish(body, **options)
        except OutcomeUnknown:
            self.seen.maybe_published.add(body["number"])
            raise
        self.seen.published.add(body["number"])

    def in_atomic(self):
        with transaction.atomic():
            self.make_calls()

    def in_block(self):
        number = next(self.seen.numbers)
        with distributed_atomic("default", "bank") as tx:
            record("paired", number)
            record("paired", number, using="bank")
            self.make_calls()
        if tx.pending or self.has_unrelayed_messages():
            self.start_new_groups()

    def has_unrelayed_messages(self):
        """A direct publish overtakes those that a full queue or a crash has left in an outbox."""
        rows = OutboxMessage.objects.filter(group__in=self.groups)
        return any(rows.using(using).exists() for using in ("default", "bank"))

    def as_branch(self):
        """Publish and add in prepared branches, or with holds if the server cannot prepare."""
        number = next(self.seen.numbers)
        with distributed_atomic("bank") as tx:
            tx.publish(self.draw_queue(), {"number": number, "due": 0, "group": None})
            tx.add(SOLD, 1)
            record("published", number, using="bank")
            record("added", using="bank")

    def make_calls(self):
        calls = (self.publish, self.enqueue, self.cancel, self.retry, self.add, self.change)
        for call in self.chance.choices(calls, (5, 2, 2, 1, 1, 3), k=self.chance.randint(1, 4)):
            if self.chance.random() < 0.7:
                call()
                continue
            with suppress(Rollback), transaction.atomic():
                call()
                self.maybe_roll_back(0.5)
        # A slow transaction commits after messages that were published later.
        pass_time(*self.chance.choices((0, 0.1, 2), (30, 9, 1)))
        self.maybe_roll_back(0.2)

    def maybe_roll_back(self, probability):
        if self.chance.random() < probability:
            raise Rollback

    def draw_queue(self):
        return self.chance.choice((UNBOUNDED, UNBOUNDED, BOUNDED))

    def draw_message(self):
        priority = {"priority": self.chance.randrange(10)}
        delayed = {"delay": self.chance.uniform(0.05, 1.5)}
        grouped = {"group": self.chance.choice(self.groups), **priority}
        options = self.chance.choice(({}, {}, priority, delayed, grouped, {"expires": 3600}))
        body = {
            "number": next(self.seen.numbers),
            "due": time.time() + options.get("delay", 0),
            "group": options.get("group"),
        }
        return body, options

    def publish(self):
        batch = [self.draw_message() for _ in range(self.chance.choice((1, 1, 4)))]
        with suppress(QueueFull):
            self.draw_queue().publish_many([Message(body, **options) for body, options in batch])
            for body, _ in batch:
                record("published", body["number"])

    def enqueue(self):
        later = timezone.now() + timedelta(seconds=self.chance.uniform(0, 2))
        run_after = self.chance.choice((None, later))
        task = work.using(priority=self.chance.randint(-100, 100), run_after=run_after)
        result = task.enqueue(fails_once=self.chance.random() < 0.2)
        self.seen.task_ids.append(result.id)
        record("enqueued", result.id)

    def cancel(self):
        result_id = self.chance.choice(self.seen.task_ids[-4:] or ["unknown"])
        if cancel(result_id):
            self.seen.cancelled_ids.append(result_id)
            record("cancelled", result_id)

    def retry(self):
        result_id = self.chance.choice(self.seen.cancelled_ids[-2:] or ["unknown"])
        if retry(result_id):
            self.seen.task_ids.append(result_id)
            record("retried", result_id)

    def add(self):
        SOLD.add(1)
        record("added")

    def change(self):
        """Use a key for one second only, so that no later task makes up for a missed change."""
        key = int(time.time()) + 1
        result = index.using(run_after=datetime.fromtimestamp(key, UTC)).enqueue(key)
        record("changed", key)
        if result.id in self.seen.unique_ids:
            record("joined", result.id)
        self.seen.unique_ids.add(result.id)


class TaskOperator:
    """Enqueues tasks that have their own policies, and stops some at any point of their lives."""

    def __init__(self, seen, chance):
        self.seen = seen
        self.chance = chance

    def step(self):
        self.enqueue(self.chance.choice((hasty, patient, choosy)))
        result_id = self.enqueue(stoppable, steps=self.chance.choice((1, 6, 30)))
        pass_time(self.chance.random())
        if self.chance.random() < 0.7:
            self.stop(result_id)

    def enqueue(self, task, **arguments):
        with transaction.atomic():
            result_id = task.enqueue(**arguments).id
            record(task.name, result_id)
        return result_id

    def stop(self, result_id):
        with transaction.atomic():
            if not stop(result_id):
                return
            record("stopped", result_id)
        self.seen.stopped_at[result_id] = time.time()


class Consumer:
    """Acks, nacks or abandons messages. Once `draining` is set, it acks them all."""

    def __init__(self, seen, chance, source, draining):
        self.seen = seen
        self.chance = chance
        self.source = source
        self.draining = draining

    def step(self):
        if self.source is BOUNDED and not self.draining.is_set():
            pass_time(self.chance.random())  # so that the queue fills
        # Only what preceded the call counts, because this thread may stall beyond its lease.
        acked = self.seen.acked.copy()
        newest = self.seen.newest_in_group.copy()
        messages = self.source.reserve(self.chance.randint(1, 8), wait=0.3)
        for message in messages:
            self.check(message.body, acked=acked, newest=newest)
        for message in messages:
            self.settle(message)

    def check(self, body, *, acked, newest):
        number = body["number"]
        self.seen.delivered.add(number)
        if number in acked:
            self.seen.violations.append(f"message {number} was delivered after its ack")
        if time.time() < body["due"] - ROUNDING_S:
            self.seen.violations.append(f"message {number} was delivered early")
        if body["group"]:
            group = (self.source.name, body["group"])
            if number < newest.get(group, number):
                self.seen.violations.append(f"message {newest[group]} overtook {number} in {group}")
            newest[group] = number
            self.seen.newest_in_group[group] = number

    def settle(self, message):
        (action,) = self.chance.choices(("ack", "nack", "abandon"), (90, 8, 2))
        if action == "ack" or self.draining.is_set():
            message.ack()
            self.seen.acked.add(message.body["number"])
        elif action == "nack":
            message.nack(delay=self.chance.choice((0, 0.2)))
