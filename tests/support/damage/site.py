"""A project with one store, a running observer and a client, as an operator would see it."""

import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager

from coordination.base.observer.guarantee_checks.comparisons import saved_comparisons
from tests.support.damage import stores
from tests.support.process_trees import frozen_process
from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

FILES = {
    "orders/models.py": """
from django.db import models

class Entry(models.Model):
    cents = models.IntegerField()
""",
    "orders/caching.py": """
from coordination.caches import ModelSource

class Prices(ModelSource):
    model, key, fields = "orders.Entry", "price:{id}", "cents"
""",
    "orders/participants.py": """
from coordination import participant
from orders.models import Entry

for alias in ("default", "bank"):
    @participant(alias, using=alias)
    def book(ctx, cents, alias=alias):
        Entry.objects.using(alias).create(cents=cents)
""",
}
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}
TEMPLATE = "damage_template"
_ALARMS = """
SELECT name, '' FROM concord_verdict WHERE state = 'VIOLATED'
UNION ALL SELECT cause, subject FROM concord_incident
WHERE ended_at IS NULL AND cause IN ('data_lost', 'orphan_branch')
"""


def _project(folder, **settings):
    settings |= {
        "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
        # No sweeper or flusher runs, so that nothing repairs the damage.
        "SILENCED_SYSTEM_CHECKS": ["concord.W148", "concord.W180"],
    }
    text = "".join(f"{name} = {value!r}\n" for name, value in settings.items())
    return UserProject(folder, text, FILES)


@contextmanager
def migrated_templates(folder):
    """Migrate a PostgreSQL database and a SQLite file in `folder`, which each site copies."""
    with scratch_database(os.environ["DATABASE_URL"], TEMPLATE, migrated_template()) as postgresql:
        for database in (postgresql, SQLITE):
            project = _project(folder, DATABASES={"default": database})
            done = project.manage("migrate", "--run-syncdb", "--skip-checks")
            assert done.returncode == 0, done.stderr
        yield folder


class Site(ExitStack):
    def __init__(self, folder, verdict):
        super().__init__()
        self._folder, self._verdict = folder, verdict
        self._databases, self._stores = {}, {}
        self._application = verdict

    def start(self, kind, fixture):
        """Start the store, the observer and the client. `fixture` returns a fixture by name."""
        self.coordinator = self._add_database("default")
        self.bank = self._add_database("bank")
        self.store = self._add_store(kind, fixture)
        self._stores["damaged"] = getattr(self.store, "setting", stores.StoreTables.setting)
        project = _project(self._folder, **self._settings())
        environment = project.environment | {"DJANGO_SETTINGS_MODULE": "orders.settings"}
        observe = [sys.executable, "manage.py", "concord", "--skip-checks", "observe"]
        self._observer = self.enter_context(in_background(observe, self._folder, environment))
        self._client = self.enter_context(
            subprocess.Popen(
                [sys.executable, "-m", "tests.support.damage.client", self._application],
                cwd=self._folder, env=environment, text=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            )
        )  # fmt: skip
        self.callback(self._client.kill)
        until(self.verdict, "the observer runs")

    def send(self, command):
        print(command, file=self._client.stdin, flush=True)
        assert self._client.stdout.readline() == "done\n"

    @contextmanager
    def unobserved_work(self):
        """Do work that the observer sees only after the block."""
        with frozen_process(self._observer.process.pid):
            self.send("work")
            yield

    def verdict(self):
        query = (
            f"SELECT state, reason, evidence FROM concord_verdict WHERE name = '{self._verdict}'"
        )
        return next(iter(self.coordinator.sql(query)), None)

    def wait_until_compared(self):
        """Wait until the verdict holds for all work so far."""
        # The stores' events need a moment to reach the auditor.
        due_s = time.time() + 3

        def is_compared():
            state, reason, evidence = self.verdict()
            rounds = [each.all_since_s or 0 for each in saved_comparisons(evidence)]
            # RabbitMQ alone proves no balance, but its queues' lengths are compared.
            return (state == "HOLDS" or "no totals" in reason) and min(rounds) > due_s

        until(lambda: is_compared() or self.alarms(), "the verdict holds")

    def alarms(self):
        """Return the violated verdicts and the open incidents about damage."""
        return {" ".join(row).strip() for row in self.coordinator.sql(_ALARMS)}

    def describe(self):
        violations = self.coordinator.sql("SELECT kind, sentence FROM concord_violation LIMIT 5")
        incidents = self.coordinator.sql("SELECT cause, subject, params FROM concord_incident")
        return f"verdict: {self.verdict()}\nviolations: {violations}\nincidents: {incidents}"

    def _settings(self):
        settings = {"DATABASES": self._databases}
        if self._verdict == "cache_staleness":
            is_redis = isinstance(self.store, stores.Redis)
            cache = {
                "BACKEND": "coordination.caches.WriteBackCache",
                "LOCATION": (self.store if is_redis else self._add_redis()).setting["LOCATION"],
                "OPTIONS": {"SOURCE": "orders.caching.Prices", "DURABILITY": "memory"},
            }
            settings["CACHES"] = {"default": cache}
            self._stores = {"damaged": stores.StoreTables.setting}
        return settings | {
            "COORDINATION": {
                "NODE": "orders",
                "STORES": self._stores,
                "DEFAULT": "redis" if "redis" in self._stores else next(iter(self._stores)),
            }
        }

    def _add_database(self, alias):
        url, name = os.environ["DATABASE_URL"], f"damage_{alias}"
        self._databases[alias] = self.enter_context(scratch_database(url, name, TEMPLATE))
        return self.enter_context(closing(stores.Database(url, name)))

    def _add_redis(self):
        return self.enter_context(closing(stores.Redis(self._folder)))

    def _add_store(self, kind, fixture):
        if kind == "redis":
            return self._add_redis()
        if kind == "sqlite":
            self._databases["sqlite"] = SQLITE
            path = shutil.copy(fixture("templates") / SQLITE["NAME"], self._folder)
            return stores.SQLite(f"{path}-locks" if self._verdict == "mutual_exclusion" else path)
        if kind == "zookeeper":
            fixture("zookeeper_installed")
            return self.enter_context(closing(stores.ZooKeeper(self._folder)))
        if kind == "rabbitmq":
            self._stores["redis"] = self._add_redis().setting
            return self.enter_context(closing(stores.RabbitMQ(fixture("rabbitmq_url"))))
        if kind.startswith("block_"):
            self._application = "blocks"
            decider = self._add_database("shop")
            return decider if kind.startswith("block_decider") else self.bank
        tables = stores.StoreTables(self.coordinator)
        return {"postgresql": tables, "coordinator": self.coordinator, "participant": self.bank}[
            kind
        ]
