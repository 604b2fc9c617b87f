"""Locks, semaphores, elections and barriers. The state is the number of holders and waiters."""

import threading
from contextlib import suppress

import coordination as concord
from coordination import locks
from tests.support.interruptions.table import ACTOR, Scene, rows

#: Longer than any check waits, so that a lease that was left behind fails the test.
TTL_S = 300


class FreeLock(Scene):
    label, subject_class = "Lock", locks.Lock
    stores = ("redis", "postgresql", "sqlite", "zookeeper")
    before = 0

    def make(self, **options):
        return concord.lock(self.name, using=self.using, ttl=TTL_S, **options)

    def set_up(self):
        self.subject = self.make(wait=0)
        self.grant = None

    def state(self):
        info = self.make().info()
        return len(info.holders) + len(info.waiters)

    def go_on(self):
        self.close()
        with self.make(wait=1):
            pass

    def close(self):
        for each in (self.grant, self.result):
            if hasattr(each, "release"):
                with suppress(concord.NotOwner, concord.LockLost):
                    each.release()

    def block(self):
        with self.subject:
            pass

    async def ablock(self):
        async with self.subject:
            pass

    def decorated(self):
        concord.locked(self.name, using=self.using, ttl=TTL_S, wait=0)(lambda: None)()


class HeldLock(FreeLock):
    before = 1

    def set_up(self):
        self.subject = self.make(wait=0)
        self.grant = self.subject.acquire()

    def wait_in_vain(self):
        return self.make().acquire(wait=0.02)

    async def await_in_vain(self):
        return await self.make().aacquire(wait=0.02)

    def force_release(self):
        return concord.lock.force_release(self.name, using=self.using, **ACTOR)

    def request_revoke(self):
        return concord.lock.request_revoke(self.name, using=self.using, grace=TTL_S, **ACTOR)


class ReentrantLock(FreeLock):
    label = "reentrant"

    def make(self, **options):
        return super().make(reentrant=True, **options)

    def block(self):
        with self.subject, self.make(wait=0):
            pass

    async def ablock(self):
        async with self.subject, self.make(wait=0):
            pass


class FreeSemaphore(FreeLock):
    label, subject_class = "Semaphore", locks.Semaphore

    def make(self, **options):
        return concord.semaphore(self.name, 1, using=self.using, ttl=TTL_S, **options)


class FreeElection(FreeLock):
    label, subject_class = "election", locks.Election

    def make(self, **options):
        return concord.election(self.name, using=self.using, ttl=TTL_S)

    def go_on(self):
        self.close()
        self.grant = self.make().acquire(wait=1)
        assert self.grant

    def run(self):
        """Lead once. A store's error is not raised, so the candidate also gives up by itself."""
        stop = threading.Event()
        timer = threading.Timer(self.deadline_s, stop.set)
        timer.start()
        try:
            self.subject.run(lambda term: stop.set(), stop=stop)
        finally:
            timer.cancel()


class FreeLocks(FreeLock):
    label, subject_class = "MultiLock", locks.MultiLock

    def make(self, **options):
        return concord.multilock(
            f"{self.name}a", f"{self.name}b", using=self.using, ttl=TTL_S, **options
        )

    def state(self):
        infos = [concord.lock(self.name + end, using=self.using).info() for end in "ab"]
        return sum(len(info.holders) + len(info.waiters) for info in infos)


class HeldLocks(FreeLocks):
    label, subject_class = "MultiGrant", locks.MultiGrant
    before = 2

    def set_up(self):
        self.subject = self.grant = self.make().acquire()


class Barrier(FreeLock):
    label, subject_class = "barrier", locks.Barrier

    def make(self, **options):
        return concord.barrier(self.name, 1, using=self.using)

    def state(self):
        return len(self.make().info().waiters)

    def go_on(self):
        self.make().wait(1)


BLOCK = "Lock.__enter__ Lock.__exit__"
ROWS = [
    *rows(FreeLock, "acquire aacquire", after=1, returns=bool, if_failed=0),
    *rows(FreeLock, "acquire", after=1, if_failed=0, is_cold=True, only=("redis", "postgresql")),
    *rows(FreeLock, "block", if_failed=0, covers=BLOCK),
    *rows(FreeLock, "ablock", if_failed=0, covers="Lock.__aenter__ Lock.__aexit__"),
    *rows(ReentrantLock, "block ablock", if_failed=0),
    *rows(ReentrantLock, "acquire", after=1, returns=bool, if_failed=0, only=("redis",)),
    *rows(HeldLock, "wait_in_vain await_in_vain", returns=None),
    *rows(HeldLock, "info", returns=lambda info: len(info.holders) == 1),
    *rows(HeldLock, "renew arenew"),
    *rows(HeldLock, "release arelease", after=0, if_interrupted=0),
    *rows(HeldLock, "force_release", after=0, covers="lock.force_release"),
    *rows(HeldLock, "request_revoke", covers="lock.request_revoke"),
    *rows(FreeSemaphore, "acquire", after=1, returns=bool, if_failed=0),
    *rows(FreeElection, "acquire", 0, after=1, returns=bool, if_failed=0, only=("redis",)),
    *rows(FreeElection, "leader"),
    *rows(FreeElection, "run", if_failed=0, only=("redis", "postgresql")),
    *rows(FreeLock, "decorated", if_failed=0, covers="locked Lock.__call__", only=("redis",)),
    *rows(FreeLocks, "acquire aacquire", after=2, returns=bool, if_failed=0),
    *rows(HeldLocks, "renew"),
    *rows(HeldLocks, "release arelease", after=0, midway=(1,), if_interrupted=0),
    *rows(Barrier, "wait wait_async", 0, returns=0),
    *rows(Barrier, "info"),
]
