"""A project's tests never touch its real data, even if they use nothing of Concord's test tools."""

import sqlite3
from contextlib import closing, contextmanager

import psycopg
import pytest
from redis import Redis

from coordination.connections.zookeeper.namespace_cleanup import delete_trees
from coordination.connections.zookeeper.requests import GetChildren, GetData
from coordination.connections.zookeeper.store import ZooKeeperStore
from tests.support.setups.launching import ROOT, migrated_database, new_project

pytestmark = pytest.mark.timeout(400)

SUITE = "tests.support.user_suites.careless"
WITHOUT_DATABASE = (f"{SUITE}.Plain", f"{SUITE}.Simple")
SEED = """
import django; django.setup()
from django.conf import settings
from django.core.cache import caches
from django.core.management import call_command
from coordination import counter, queue
from tests.support.setups.project.shop.models import Entry

call_command("migrate", run_syncdb=True, verbosity=0)
Entry.objects.create(id=900, note="real")
for alias in settings.COORDINATION["STORES"]:
    if alias != "rabbitmq":
        counter("stock", using=alias).set(100)
    if alias != "zookeeper":
        queue("mail", using=alias).publish("real")
caches["default"].set("stock", 100, None)
"""
MANAGE = """
import multiprocessing, sys
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    multiprocessing.set_start_method(sys.argv.pop(1))
    execute_from_command_line()
"""
RUN_TESTS = f"""
import sys, django; django.setup()
from django.test.runner import DiscoverRunner
from coordination import counter

assert counter("stock", using="redis").get() == 100, "importing the runner starts no test run"
sys.exit(DiscoverRunner().run_tests({WITHOUT_DATABASE}))
"""
COUNT_MAIL = """
import django; django.setup()
from coordination import queue

print(len(queue("mail", using="rabbitmq").reserve(batch=9, wait=20)))
"""
EAGER_APP = """
from django.apps import AppConfig

class Config(AppConfig):
    name = "eager"

    def ready(self):
        from django.core.cache import cache
        from coordination import counter

        cache.delete("stock")
        counter("stock", using="redis").add(1)
"""


@pytest.fixture(autouse=True)
def _leave_no_temporary_files(tmp_path, monkeypatch):
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    yield
    assert list(temporary.glob("concord-*")) == []


@contextmanager
def outbox_project(folder):
    """Yield a project with the outbox, whose test database needs no migrations."""
    with new_project(folder, migrated_database()) as project:
        project.database["TEST"] = {"MIGRATE": False}
        project.settings["COORDINATION"]["CELERY_OUTBOX"] = True
        (folder / "manage.py").write_text(MANAGE)
        yield project


@pytest.fixture
def project(tmp_path):
    """Replace the fixture that `all_stores` changes."""
    with outbox_project(tmp_path) as project:
        yield project


@pytest.fixture(scope="module")
def seeded(tmp_path_factory):
    """A site with real data, for the tests that change neither its data nor its stores."""
    with outbox_project(tmp_path_factory.mktemp("seeded")) as project:
        seed(project)
        yield project


def seed(project):
    """Store real data, add an app that uses the stores at start-up, and return all the data."""
    project.python("-c", SEED)
    (project.folder / "eager").mkdir()
    (project.folder / "eager" / "apps.py").write_text(EAGER_APP)
    project.settings["INSTALLED_APPS"].append("eager")
    return real_data(project)


def real_data(project):
    return {"database": rows(project.database), "redis": keys(project)}


def rows(database):
    if "sqlite" in database["ENGINE"]:
        with closing(sqlite3.connect(database["NAME"])) as file:
            return list(file.iterdump())
    login = {key.lower(): database[key] for key in ("HOST", "PORT", "USER", "PASSWORD")}
    with psycopg.connect(dbname=database["NAME"], **login) as session:
        tables = session.execute("SELECT relname FROM pg_stat_user_tables").fetchall()
        return {name: session.execute(f"TABLE {name}").fetchall() for (name,) in tables}


def keys(project):
    server = project.settings["COORDINATION"]["STORES"]["redis"]["LOCATION"].removesuffix("/1")
    found = {}
    for number in range(5):  # the broker, the store and the caches
        with Redis.from_url(f"{server}/{number}") as redis:
            lasting = [key for key in redis.scan_iter() if redis.ttl(key) < 0 or b"testrun" in key]
            found |= {(number, key): redis.dump(key) for key in lasting}
    return found


def django_test(project, *arguments, start_method="fork"):
    output = project.python("manage.py", start_method, "test", "--noinput", *arguments).stderr
    assert "Traceback" not in output, output
    return output


def test_run_without_a_test_database(seeded):
    before = real_data(seeded)

    assert "Ran 4 tests" in django_test(seeded, *WITHOUT_DATABASE)
    assert real_data(seeded) == before


def test_run_on_sqlite_without_a_test_database(project):
    name = str(project.folder / "db.sqlite3")
    project.settings["DATABASES"]["default"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": name,
    }
    before = seed(project)

    assert "Ran 4 tests" in django_test(project, *WITHOUT_DATABASE)
    assert real_data(project) == before


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("start_method", ["fork", "forkserver"])
def test_parallel_run(seeded, start_method):
    before = real_data(seeded)

    assert "Ran 9 tests" in django_test(seeded, SUITE, "--parallel", "2", start_method=start_method)
    assert real_data(seeded) == before


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("arguments", [(), ("-n", "2")], ids=["serial", "xdist"])
def test_pytest_without_concords_plugin(seeded, arguments):
    before = real_data(seeded)
    (seeded.folder / "pytest.ini").touch()
    options = ["-c", "pytest.ini", "-p", "no:concord", "-p", "no:cacheprovider", "--noconftest"]
    file = ROOT / "tests" / "support" / "user_suites" / "careless.py"

    done = seeded.python("-m", "pytest", *options, str(file), *arguments)

    assert "11 passed" in done.stdout
    assert "Traceback" not in done.stderr, done.stderr
    assert real_data(seeded) == before


def test_second_database_that_no_test_uses(project):
    with migrated_database() as ledger:
        project.settings["DATABASES"]["ledger"] = ledger
        coordination = project.settings["COORDINATION"]
        coordination["ATOMIC_DATABASES"] = ["default", "ledger"]
        coordination["STORES"]["database"]["USING"] = "ledger"
        coordination["TRANSACTIONS"] = {"USING": "ledger"}
        project.database["TEST"] = {}
        before = seed(project), rows(ledger)

        chosen = (f"{SUITE}.Plain", f"{SUITE}.RolledBack.test_servers_work")
        assert "Ran 3 tests" in django_test(project, *chosen)
        assert (real_data(project), rows(ledger)) == before


def test_script_that_sets_django_up_before_it_calls_the_runner(seeded, monkeypatch):
    before = real_data(seeded)
    apps = [app for app in seeded.settings["INSTALLED_APPS"] if app != "eager"]
    monkeypatch.setitem(seeded.settings, "INSTALLED_APPS", apps)

    assert "Ran 4 tests" in seeded.python("-c", RUN_TESTS).stderr
    assert real_data(seeded) == before


def test_opt_out_uses_the_configured_stores(project):
    before = seed(project)
    project.isolates_tests = False

    django_test(project, "eager")

    assert keys(project) != before["redis"]


@pytest.mark.usefixtures("all_stores")
def test_every_store_with_a_prefix_and_a_quorum(project, node):
    stores = project.settings["COORDINATION"]["STORES"]
    for alias in ("redis", "zookeeper", "rabbitmq"):
        stores[alias]["PREFIX"] = "real-site"
    project.settings["COORDINATION"]["CONSENSUS"] = {
        "ACCEPTORS": ["database", "redis", "zookeeper"]
    }
    with Redis.from_url(stores["redis"]["LOCATION"]) as redis:
        redis.config_set("appendfsync", "always")

    def topology():
        kinds = ("queues", "exchanges")
        return [sorted(node.control(f"list_{kind}", "name").split()) for kind in kinds]

    with closing(ZooKeeperStore("zookeeper", stores["zookeeper"]["LOCATION"])) as zookeeper:
        try:
            before = seed(project), tree(zookeeper, "/real-site"), topology()

            output = django_test(project, SUITE, "--parallel", "2")
            after = real_data(project), tree(zookeeper, "/real-site"), topology()
        finally:
            delete_trees(zookeeper, starting_with="real-site")

    assert "Ran 9 tests" in output
    assert "cannot vote" not in output
    assert after == before
    project.settings["INSTALLED_APPS"].remove("eager")
    assert project.python("-c", COUNT_MAIL).stdout == "1\n"


def tree(zookeeper, path):
    (data, _), (names, _) = zookeeper.execute(GetData(path), GetChildren(path), deadline_ms=20_000)
    return data, {name: tree(zookeeper, f"{path}/{name}") for name in names}
