"""Scenarios for pinned leases, resets, trimmed streams and slow databases, which 0.7.0 added."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import transaction
from django.db.models.functions import Now
from scenarios import LONG, Scenario, expect, manage, steps
from security import redis_client
from shop.models import Step

from coordination import counter, lock
from coordination.exceptions import LockLost
from coordination.models import Cursor, Incident


class PinnedLease(Scenario):
    """A commit of the release pins its lock's lease with a function of the migrated schema."""

    def commit(self, step, *, is_lost):
        with lock("pinned", using=self.variant, ttl=LONG), transaction.atomic():
            Step.objects.create(scenario="pinned", name=step)
            if is_lost:
                with ThreadPoolExecutor(1) as outside_transaction:
                    outside_transaction.submit(self.force_release).result()

    def force_release(self):
        assert lock.force_release("pinned", using=self.variant, actor="ada", reason="a test")

    def overlap(self, saved):
        self.commit("held", is_lost=False)
        with pytest.raises(LockLost):
            self.commit("lost", is_lost=True)

    def consume(self, saved):
        expect(steps("pinned"), ["held"])


class ResetRateLimit(Scenario):
    """Only the hits after the reset count, and either version can reset those of the other."""

    def limit(self):
        return counter.rate_limit("logins", limit=10, per=86_400, sliding=True, using=self.variant)

    def write(self):
        self.limit().hit(7)
        self.limit().reset()
        self.limit().hit(2)

    def read(self, saved):
        expect(self.limit().hit().remaining, 7)

    def overlap(self, saved):
        self.limit().reset()

    def consume(self, saved):
        expect(self.limit().get(), 0)


class TrimmedStream(Scenario):
    """The release's observer has trimmed a stream in Redis, and has listed itself as a reader."""

    GRANTS = 150
    """Their events exceed the tail that stays by more than one node of the stream."""

    def readers(self):
        """Return the fields of each hash of readers that belongs to a trimmed stream."""
        with redis_client(0) as client:
            hashes = {key: client.hkeys(key) for key in client.keys("concord:readers:*")}
        return {
            key.decode(): sorted(map(bytes.decode, fields))
            for key, fields in hashes.items()
            if b"trimmed" in fields
        }

    def gaps(self):
        cursors = Cursor.objects.filter(name__startswith="lock:redis:")
        return sum(int(cursor.epoch.partition(":")[0] or 0) for cursor in cursors)

    def write(self):
        from coordination.management.trimmed_streams import make_trimmer
        from coordination.observing.trimming import trimmer

        for _ in range(self.GRANTS):
            with lock("trimmed"):
                pass
        usual = trimmer.retention

        def without_grace(group, **options):
            return usual(group, **options)._replace(grace_ms=0)

        manage("concord", "observe", "--once")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trimmer, "retention", without_grace)
            make_trimmer("default", ["redis"]).step()
        assert self.readers(), "no stream was trimmed"
        return self.readers()

    def read(self, saved):
        from coordination import registry
        from coordination.locks.stores.redis.events import RedisLockEvents

        # An observer that is behind must tell trimmed events from lost ones.
        events = RedisLockEvents(registry.redis_store("redis"))
        pages = events.read(dict.fromkeys(range(events.shards), 1), limit=1)
        expect(sum(not page.untrimmed for page in pages.values()), len(saved))

    def recover(self, saved):
        """`History` has run the observer. A second entry would hold the trimming back."""
        expect({key: self.readers()[key] for key in saved}, saved)
        expect(self.gaps(), 0)


class SlowDatabase(Scenario):
    """The row has the cause and the parameters that the release's observer would store."""

    def write(self):
        incident = Incident.objects.create(
            cause="database_slow",
            subject="shop",
            status="degraded",
            params={"address": "db:5432", "round_trip_ms": 750},
            started_at=Now(),
            last_seen_at=Now(),
            ended_at=Now(),
        )
        self.read(incident.pk)
        return incident.pk

    def read(self, saved):
        problem = Incident.objects.get(pk=saved).problem
        assert "shop" in str(problem.title)
        assert "750" in str(problem.effect)
