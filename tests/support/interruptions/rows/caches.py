"""The three cache backends. The state is the value of one key, as another process reads it."""

from datetime import timedelta

from django.conf import settings
from django.core.cache import caches
from django.db import Error

from coordination import OutcomeUnknown
from coordination import caches as backends
from coordination.caches.balance import balance
from coordination.caches.client import pending_deletions
from coordination.caches.stores.tables import CacheRemoval
from coordination.connections.django_db.deadlines import atomic_with_commit_deadline
from tests.support.guarded.models import Owner
from tests.support.interruptions.limits import GENEROUS_S
from tests.support.interruptions.table import Scene, rows
from tests.support.shop.sources import DeletingSink
from tests.support.waiting import until


class Owners(backends.ModelSource):
    model, key, fields = "guarded.Owner", "{id}", "name"


OPTIONS = {
    "WriteNotifyCache": {"LEASE": 300},
    "WriteMigrateCache": {"LEASE": 300, "OWNER_LEASE": 0.5, "READS": "forward"},
    "WriteBackCache": {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": "memory"},
    "WriteBackCache.deleting": {"SOURCE": DeletingSink, "DURABILITY": "memory"},
}


def cache_settings(world):
    """Return CACHES. Each backend has a second alias without the proxy, like another process."""
    entries = {
        f"{backend}{'-other' * is_direct}": {
            "BACKEND": f"coordination.caches.{backend.partition('.')[0]}",
            "LOCATION": world.redis_url(2, is_direct=is_direct),
            "KEY_PREFIX": backend,
            "OPTIONS": options | {"DEADLINE": GENEROUS_S, "CONNECT": GENEROUS_S},
        }
        for backend, options in OPTIONS.items()
        for is_direct in (False, True)
    }
    back = entries["WriteBackCache"]
    options = back["OPTIONS"] | {"SOURCE": Owners}
    return entries | {"rows": back | {"KEY_PREFIX": "rows", "OPTIONS": options}}


class Notify(Scene):
    label, subject_class = "WriteNotifyCache", backends.WriteNotifyCache
    stores, before = ("redis",), 5

    def set_up(self):
        self.subject, self.other = caches[self.label], caches[f"{self.label}-other"]
        self.other.set(self.name, 5, 300)

    def state(self):
        with self.other.reading("linearizable"):
            return self.other.get(self.name)

    def go_on(self):
        self.other.delete(self.name)
        assert self.other.get_or_set(self.name, lambda: 1) == 1
        self.subject.set(self.name, 2)

    def close(self):
        self.other.delete(self.name)

    def set_many(self):
        _raise_if(self.subject.set_many({self.name: 7, f"{self.name}-2": 7}))

    async def aset_many(self):
        _raise_if(await self.subject.aset_many({self.name: 7, f"{self.name}-2": 7}))

    def iter_keys(self):
        return list(self.subject.iter_keys(self.name))


class Migrate(Notify):
    label, subject_class = "WriteMigrateCache", backends.WriteMigrateCache

    def wait_for_node(self):
        until(lambda: self.other.set(self.name, 5) or self.other.node in self.other.nodes())


class Draining(Migrate):
    """The other cache is a new node, because a drained one stays drained."""

    def set_up(self):
        super().set_up()
        entry = settings.CACHES[f"{self.label}-other"]
        self.other = self.subject_class(f"{entry['LOCATION']}?client_name={self.name}", entry)
        self.wait_for_node()

    def close(self):
        self.other.tiers.close()


class Back(Notify):
    label, subject_class = "WriteBackCache", backends.WriteBackCache

    def balance(self):
        return balance(self.subject)


class Loading(Back):
    """A write-back cache whose source has the value."""

    label, before = "WriteBackCache.loading", "stored"

    def set_up(self):
        self.subject = self.other = caches["rows"]
        self.name = str(Owner.objects.create(name="stored").pk)

    def go_on(self):
        self.subject.forget(self.name)

    def close(self):
        pass


class Deleting(Back):
    """A write-back cache whose source can delete rows."""

    label = "WriteBackCache.deleting"

    def go_on(self):
        self.other.delete_row(self.name)
        self.subject.set(self.name, 2)

    def close(self):
        self.other.delete_row(self.name)


class Missing:
    before = None

    def set_up(self):
        super().set_up()
        self.other.delete(self.name)


class OnCommit(Notify):
    def set_up(self):
        super().set_up()
        self.world.patch.setattr(pending_deletions, "GRACE", timedelta(0))

    def delete_on_commit(self):
        with atomic_with_commit_deadline("default"):
            self.subject.delete_on_commit(self.name)

    def recover(self):
        pending_deletions.sweep_database("default")
        return not CacheRemoval.objects.exists()


def _raise_if(failed_keys):
    if failed_keys:
        raise OutcomeUnknown(repr(failed_keys))


def _methods(name):
    return f"WriteBackCache.{name} WriteBackCache.a{name}"


def key(scene):
    return scene.name


def keys(scene):
    return [scene.name]


def common_rows(cache):
    missing = type("Missing", (Missing, cache), {})
    return [
        *rows(cache, "get aget", key, returns=5),
        *rows(cache, "get_entry aget_entry", key, returns=lambda entry: entry.value == 5),
        *rows(cache, "get_many aget_many", keys, returns=lambda found: [*found.values()] == [5]),
        *rows(cache, "has_key ahas_key", key, returns=True),
        *rows(cache, "set aset", key, 7, after=7),
        *rows(cache, "set_many aset_many", after=7),
        *rows(cache, "incr aincr", key, after=6, returns=6),
        *rows(cache, "decr adecr", key, after=4, returns=4),
        *rows(cache, "touch atouch", key, 600, returns=True),
        *rows(cache, "delete adelete", key, after=None),
        *rows(cache, "delete_many adelete_many", keys, after=None),
        *rows(cache, "incr_version aincr_version", key, after=None),
        *rows(cache, "clear aclear", after=None),
        *rows(missing, "add aadd", key, 7, after=7, returns=True),
        *rows(missing, "get_or_set aget_or_set", key, lambda s: lambda: 7, after=7, returns=7),
    ]


ROWS = [
    *common_rows(Notify),
    *rows(Notify, "persist", key, returns=True),
    *rows(Notify, "ttl pttl", key, returns=bool),
    *rows(Notify, "expire", key, 600, returns=True),
    *rows(Notify, "keys", key, returns=lambda found: len(found) == 1),
    *rows(Notify, "iter_keys", returns=lambda found: len(found) == 1),
    *rows(Notify, "delete_pattern", key, after=None),
    *rows(OnCommit, "delete_on_commit", after=None, raises=(Error,)),
    *common_rows(Migrate),
    *rows(Migrate, "owner", key),
    *rows(Migrate, "nodes"),
    *rows(Migrate, "migrate", key, lambda s: s.other.node, given=Migrate.wait_for_node),
    *rows(Draining, "drain", lambda s: s.other.node),
    *common_rows(Back),
    *rows(Back, "flush aflush", None, lambda s: s.deadline_s),
    *rows(Loading, "get", key, returns="stored"),
    *rows(Loading, "forget aforget", key, covers=_methods("forget")),
    *rows(Deleting, "delete_row adelete_row", key, after=None, covers=_methods("delete_row")),
    *rows(Deleting, "delete_rows adelete_rows", keys, after=None, covers=_methods("delete_rows")),
    *rows(Back, "balance", covers="balance"),
]
