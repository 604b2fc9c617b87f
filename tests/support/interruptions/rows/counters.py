"""Counters, windows and rate limits. The state is the value."""

from django.db import Error

from coordination import OutcomeUnknown, counter, counters
from coordination.connections.django_db.deadlines import atomic_with_deadline
from tests.support.interruptions.table import ACTOR, Scene, rows


class Counter(Scene):
    label, subject_class = "Counter", counters.Counter
    stores = ("redis", "postgresql", "sqlite", "zookeeper")
    before = 5

    def make(self):
        return counter(self.name, using=self.using)

    def set_up(self):
        self.subject = self.make()
        self.subject.add(5)

    def state(self):
        return self.subject.get()

    def go_on(self):
        self.subject.add(1)

    def add_in_atomic(self):
        # A project's own transaction has no deadline, and keeps the row if its client is lost.
        with atomic_with_deadline(self.world.database):
            self.subject.add(2)

    def add_many(self):
        self._check_each(self.subject.add_many([1, 2]))

    async def aadd_many(self):
        self._check_each(await self.subject.aadd_many([1, 2]))

    def _check_each(self, results):
        """Raise an error that stands for those among the results."""
        errors = [each for each in results if isinstance(each, Exception)]
        if len(errors) == len(results) and all(each.applied is False for each in errors):
            raise errors[0]
        if errors:
            raise OutcomeUnknown(repr(results))


class Window(Counter):
    label, subject_class, stores = "Window", counters.Window, ("redis",)

    def make(self):
        return counter.window(self.name, per=86_400, sliding=True, using=self.using)


class RateLimit(Window):
    label, subject_class = "RateLimit", counters.RateLimit

    def make(self):
        return counter.rate_limit(self.name, limit=99, per=86_400, sliding=True, using=self.using)


ROWS = [
    *rows(Counter, "add aadd", 2, after=7, returns=7),
    *rows(Counter, "add", 2, after=7, returns=7, is_cold=True, only=("redis", "postgresql")),
    *rows(Counter, "add_in_atomic", after=7, raises=(Error,), only=("postgresql",)),
    *rows(Counter, "add_many aadd_many", after=8, midway=(6, 7)),
    *rows(Counter, "compare_and_set acompare_and_set", 5, 9, after=9, returns=True),
    *rows(Counter, "set aset", 9, after=9),
    *rows(Counter, "reset areset", after=0),
    *rows(Counter, "delete adelete", after=0, returns=True),
    *rows(Counter, "delete_if", 5, kwargs=ACTOR, after=0, returns=True),
    *rows(Counter, "adjust", 2, kwargs=ACTOR, after=7, returns=7),
    *rows(Counter, "reset_from", 5, kwargs=ACTOR, after=0, returns=True),
    *rows(Counter, "get aget", returns=5),
    *rows(Counter, "read aread", returns=(5, 1)),
    *rows(Counter, "history", returns=lambda changes: len(changes) == 1),
    *rows(Window, "add aadd", 2, after=7, returns=7),
    *rows(Window, "get aget", returns=5),
    *rows(RateLimit, "hit ahit", 2, after=7, returns=bool),
    *rows(RateLimit, "add aadd", 2, after=7, returns=7),
    *rows(RateLimit, "reset areset", after=0),
    *rows(RateLimit, "get aget", returns=5),
]
