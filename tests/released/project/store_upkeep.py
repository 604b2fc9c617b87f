"""Scenarios for pinned leases, resets, trimmed streams and slow databases, which 0.7.0 added."""

import pytest
from django.db.models.functions import Now
from scenarios import Scenario, expect, manage, observer_module
from security import redis_client

from coordination import counter, lock
from coordination.models import Cursor, Incident


class ResetRateLimit(Scenario):
    """Only the hits after the reset count."""

    def limit(self):
        return counter.rate_limit("logins", limit=10, per=86_400, sliding=True, using=self.variant)

    def write(self):
        self.limit().hit(7)
        self.limit().reset()
        self.limit().hit(2)

    def read(self, saved):
        expect(self.limit().hit().remaining, 7)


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

        trimmer = observer_module("trimming.trimmer")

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
