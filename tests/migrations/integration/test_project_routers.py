"""A listed database gets Concord's tables whatever the routers say, and `migrate` repairs it."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from uuid import uuid4

import psycopg
import pytest

from tests.support.adoption.tutorial_reader import readme_blocks
from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.supervisor.projects import ROOT, UserProject

pytestmark = pytest.mark.timeout(400)

README = (ROOT / "README.md").read_text()
OURS = "coordination.routers.CoordinationRouter"
ROUTERS = """
class ByApp:
    def allow_migrate(self, db, app_label, **hints):
        return app_label in ("auth", "contenttypes") or db == "default"

class Nothing:
    def allow_migrate(self, db, app_label, **hints):
        return app_label != "coordination"

class ByName:
    def allow_migrate(self, db, app_label, model_name=None, **hints):
        if app_label == "coordination":
            return (model_name in ("transaction", "event")) == (db == "billing")

class OnlyModels:
    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return model_name is not None

class OnlyCode:
    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return model_name is None or app_label != "coordination"
"""
SCHEMA = """
SELECT proname::text, md5(pg_get_functiondef(oid)) FROM pg_proc WHERE proname ~ '^concord'
UNION SELECT table_name, concat_ws(' ', column_name, udt_name, is_nullable, column_default)
    FROM information_schema.columns WHERE table_name ~ '^concord'
UNION SELECT tablename, indexdef FROM pg_indexes WHERE tablename ~ '^concord'
UNION SELECT tgname, pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname ~ '^concord'"""
SQLITE_ONLY = ("concord_counter_event", "concord_queue_event")


def connect(name):
    return psycopg.connect(os.environ["DATABASE_URL"], dbname=name, autocommit=True)


def schema_of(name):
    with connect(name) as connection:
        return {row for row in connection.execute(SCHEMA) if row[0] not in SQLITE_ONLY}


class Site:
    """The README's project, with routers of its own."""

    def __init__(self, folder, databases):
        self.folder = folder
        self.databases = databases
        _, installation, *_ = readme_blocks("Install")
        _, two_databases, _, example = readme_blocks("Commit to several databases")
        without_dashboard = installation.text.replace(', "concord_dashboard"', "")
        self.settings = without_dashboard + two_databases.text
        self.example = example.text

    def configure(self, *routers, is_listed=True, more=""):
        paths = [name if "." in name else f"routers.{name}" for name in routers]
        lines = [
            "INSTALLED_APPS = ['django.contrib.auth', 'django.contrib.contenttypes']",
            self.settings,
            f"DATABASES = {self.databases!r}",
            f"DATABASE_ROUTERS = {paths!r}",
            "" if is_listed else "del COORDINATION['ATOMIC_DATABASES']",
            more,
        ]
        files = {"routers.py": ROUTERS, "accounts/__init__.py": ""}
        self.project = UserProject(self.folder, "\n".join(lines), files)

    def manage(self, *arguments):
        result = self.project.manage(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def migrate(self, alias, *target):
        return self.manage("migrate", *target, "--database", alias)

    def connect(self, alias):
        return connect(self.databases[alias]["NAME"])

    def schema(self, alias):
        return schema_of(self.databases[alias]["NAME"])

    def check_example_commits(self):
        self.manage("shell", "--no-imports", "-c", self.example)
        for alias in self.databases:
            with self.connect(alias) as connection:
                assert connection.execute("SELECT username FROM auth_user").fetchall() == [("dan",)]
                outcomes = connection.execute("SELECT outcome FROM concord_commit").fetchall()
            assert outcomes == [("committed",)]


@pytest.fixture
def site(tmp_path):
    url = os.environ["DATABASE_URL"]
    with ExitStack() as stack:
        databases = {
            alias: stack.enter_context(scratch_database(url, f"routed_{uuid4().hex}"))
            for alias in ("default", "billing")
        }
        yield Site(tmp_path, databases)


@pytest.fixture(scope="module")
def full_schema():
    return schema_of(migrated_template())


def check_is_participant(site, full_schema):
    schema = site.schema("billing")
    names = {name for name, _ in schema}
    assert names >= {"concord_witness", "concord_barrier", "concord_enter", "concord_inbox_claim"}
    assert "concord_transaction" not in names
    assert schema == {row for row in full_schema if row[0] in names}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("router", ["ByApp", "Nothing", "ByName"])
def test_readme_steps_commit_to_two_databases(site, router):
    site.configure(router)
    for command in re.findall(r"^\$ python manage.py (migrate.*)", README, re.MULTILINE):
        assert "Repaired" not in site.manage(*command.split())

    site.check_example_commits()

    site.manage("flush", "--no-input", "--database", "billing")
    with site.connect("billing") as connection:
        assert connection.execute("TABLE concord_witness").fetchall() == []


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("router", "target"),
    [
        ("ByApp", ()),
        ("ByName", ()),
        ("OnlyCode", ("coordination", "0030")),
    ],
)
def test_database_that_is_listed_later_is_repaired(site, full_schema, router, target):
    site.configure(router, is_listed=False)
    site.migrate("billing", *target)
    site.configure(router, OURS)

    assert "Repaired" in site.migrate("billing")

    check_is_participant(site, full_schema)
    assert "Repaired" not in site.migrate("billing")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("router", ["Nothing", "OnlyModels"])
def test_two_migrates_repair_the_coordinator_once(site, full_schema, router):
    site.configure(router, is_listed=False)
    site.migrate("default")
    site.configure(router)

    with ThreadPoolExecutor() as pool:
        outputs = list(pool.map(site.migrate, ["default", "default"]))

    assert "".join(outputs).count("Repaired") == 1
    assert site.schema("default") == full_schema


def test_migrate_that_failed_for_lack_of_tables_continues(site, full_schema):
    site.configure("OnlyCode", is_listed=False)
    assert "does not exist" in site.project.manage("migrate").stderr
    site.configure("OnlyCode")

    site.migrate("default")

    assert site.schema("default") == full_schema


def test_repair_keeps_the_data_and_waits_for_no_commit(site, full_schema):
    site.configure("ByApp")
    site.migrate("default")
    site.manage("shell", "-c", "import coordination; coordination.queue('jobs').publish(1)")
    stored = "SELECT sum(ready), (SELECT count(*) FROM concord_event) FROM concord_queue_depth"
    with site.connect("default") as connection:
        before = connection.execute(stored).fetchone()
        connection.execute("DROP TABLE concord_inbox; ALTER TABLE concord_task DROP retries")
        with connection.transaction():
            connection.execute("LOCK concord_witness, concord_barrier IN ROW EXCLUSIVE MODE")
            assert "concord_inbox, concord_task.retries" in site.migrate("default")
        assert connection.execute(stored).fetchone() == before

    assert site.schema("default") == full_schema
    site.manage("shell", "-c", "import coordination; assert coordination.queue('jobs').reserve()")


def test_database_that_becomes_a_store_gets_its_functions(site, full_schema):
    site.configure()
    site.migrate("billing")
    assert "Repaired" not in site.migrate("billing")
    site.configure(
        more="COORDINATION.update(DEFAULT='b', STORES={'b': dict(BACKEND='database', USING='billing')})"
    )

    site.migrate("billing")

    assert site.schema("billing") == full_schema


def test_sqlite_database_is_repaired(site):
    site.databases["billing"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "billing.db"}
    site.configure("ByApp", is_listed=False)
    site.migrate("billing")
    site.configure("ByApp")

    assert "concord_barrier" in site.migrate("billing")
    assert "Repaired" not in site.migrate("billing")


def test_advice_for_an_unlisted_database_works(site):
    site.example = site.example.replace(
        "with transaction.atomic()",
        "import coordination\nwith coordination.distributed_atomic('default', 'billing')",
    )
    site.configure("ByApp", is_listed=False)
    for alias in site.databases:
        site.migrate(alias)
    assert site.schema("billing") == set()
    assert OURS in site.project.shell(site.example).stderr

    site.configure(OURS, "ByApp", is_listed=False)
    site.migrate("billing")

    site.check_example_commits()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("earlier", [(), ("ByApp",), ("OnlyModels",)])
def test_migrating_to_zero_leaves_nothing_after_the_routers_changed(site, earlier):
    site.configure(*earlier, is_listed=False)
    site.migrate("billing", "coordination")
    site.configure(OURS, *earlier)

    site.migrate("billing", "coordination", "zero")

    assert site.schema("billing") == set()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("has_migrations", [True, False])
def test_test_databases_share_a_commit(site, has_migrations):
    for entry in site.databases.values():
        entry["TEST"] = {"MIGRATE": has_migrations}
    site.configure("ByApp")
    (site.folder / "test_shop.py").write_text(
        "from django.test import TransactionTestCase\n"
        "class Shop(TransactionTestCase):\n"
        "    databases = '__all__'\n"
        f"    def test_commit(self): exec({site.example!r})\n"
    )

    assert "Found 1 test" in site.manage("test", "--no-input")
