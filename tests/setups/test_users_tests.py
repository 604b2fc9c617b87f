"""A project's own tests pass under each runner, and leave the development data alone."""

import os
from contextlib import closing

import pytest

from coordination.connections.redis.store import RedisStore
from coordination.connections.zookeeper.requests import GetChildren
from coordination.connections.zookeeper.store import ZooKeeperStore
from tests.support.setups.launching import ROOT

pytestmark = pytest.mark.timeout(400)

SUITES = "tests.support.user_suites"
WITHOUT_PYTEST = (
    "import sys; sys.modules['pytest'] = None; "
    "from django.core.management import execute_from_command_line as run; run()"
)


@pytest.fixture
def development(project, tmp_path, monkeypatch):
    """The directory of the project's SQLite database, which stays empty while tests run."""
    folder, temporary = tmp_path / "development", tmp_path / "temporary"
    folder.mkdir()
    temporary.mkdir()
    monkeypatch.setitem(os.environ, "TMPDIR", str(temporary))
    project.settings["DATABASES"]["default"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": str(folder / "db.sqlite3"),
    }
    yield folder
    assert list(folder.iterdir()) == []
    assert list(temporary.glob("concord-*")) == []


def django_test(project, *arguments):
    return project.python("-c", WITHOUT_PYTEST, "test", "--noinput", *arguments).stderr


def run_pytest(project, module, *arguments):
    (project.folder / "pytest.ini").touch()
    options = ["-c", "pytest.ini", "-p", "no:concord", "-p", "concord_pytest"]
    file = ROOT / "tests" / "support" / "user_suites" / f"{module}.py"
    done = project.python("-m", "pytest", *options, "--noconftest", str(file), *arguments)
    return done.stdout


def use_database_store(project):
    project.settings["COORDINATION"]["DEFAULT"] = "database"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("arguments", [(), ("--parallel", "2")], ids=["serial", "parallel"])
def test_tests_on_sqlite_in_memory(project, development, arguments):
    use_database_store(project)

    assert "Ran 9 tests" in django_test(project, f"{SUITES}.plain", *arguments)


def test_pytest_on_sqlite_ignores_the_configured_sidecar(project, development):
    use_database_store(project)
    store = project.settings["COORDINATION"]["STORES"]["database"]
    store["OPTIONS"] = store["OPTIONS"] | {"LOCATION": str(development / "locks")}

    assert "9 passed" in run_pytest(project, "plain", "--no-migrations")


@pytest.mark.soak
def test_run_without_a_test_database_uses_a_temporary_sidecar(project, development):
    use_database_store(project)

    assert "Ran 1 test" in django_test(project, f"{SUITES}.plain.WithoutDatabase")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("arguments", [(), ("--parallel", "2")], ids=["serial", "parallel"])
def test_tests_on_postgresql_without_migrations(project, arguments):
    use_database_store(project)
    project.database["TEST"] = {"MIGRATE": False}
    project.database["CONN_MAX_AGE"] = None

    assert "Ran 9 tests" in django_test(project, f"{SUITES}.plain", *arguments)


@pytest.mark.usefixtures("all_stores")
def test_mixin_isolates_parallel_tests_on_every_store(project, node):
    stores = project.settings["COORDINATION"]["STORES"]
    zookeeper = ZooKeeperStore("zookeeper", stores["zookeeper"]["LOCATION"])
    with closing(zookeeper):
        nodes, queues = top_nodes(zookeeper), topology(node)

        assert "Ran 5 tests" in django_test(project, f"{SUITES}.isolated", "--parallel", "2")

        assert (top_nodes(zookeeper), topology(node)) == (nodes, queues)
    assert redis_keyspace(project) == b"# Keyspace"


@pytest.mark.soak
def test_fixture_isolates_tests_under_xdist(project, development):
    assert "7 passed" in run_pytest(project, "with_fixture", "-n", "2")
    assert redis_keyspace(project) == b"# Keyspace"


def top_nodes(zookeeper):
    ((names, _),) = zookeeper.execute(GetChildren("/"), deadline_ms=20_000)
    return sorted(names)


def topology(node):
    return [
        sorted(node.control(f"list_{what}", "name").split()) for what in ("queues", "exchanges")
    ]


def redis_keyspace(project):
    location = project.settings["COORDINATION"]["STORES"]["redis"]["LOCATION"]
    with closing(RedisStore("redis", location)) as redis:
        return redis.call("INFO", "keyspace", deadline_ms=20_000).strip()
