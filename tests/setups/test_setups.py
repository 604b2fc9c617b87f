"""Every primitive works in each setup that `docs/operations/supported-setups.md` lists."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest

from tests.support.connections.mariadb import running_mariadb
from tests.support.connections.postgresql_pair import pair
from tests.support.setups.launching import PACKAGE, TIMEOUT_S, assert_no_failures, new_database

pytestmark = pytest.mark.timeout(2 * TIMEOUT_S)

GUNICORN = [
    sys.executable,
    "-m",
    "gunicorn",
    f"{PACKAGE}.wsgi",
    "--bind",
    "fd://{fd}",
    "--workers",
    "2",
    "--timeout",
    str(TIMEOUT_S),
]
UWSGI = [
    sys.executable,
    "-c",
    "import pyuwsgi, sys; pyuwsgi.run(sys.argv[1:])",
    "--module",
    f"{PACKAGE}.wsgi",
    "--http-socket",
    "fd://{fd}",
    "--need-app",
    "--master",
    "--processes",
    "2",
    "--die-on-term",
]


@pytest.mark.cases(oldest="all")
def test_connection_pool(project):
    project.database["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 4, "timeout": 20}}

    project.passes("plain")


def test_read_replica_router(project):
    options = "-c search_path=lagging,public -c default_transaction_read_only=on"
    project.settings["DATABASES"]["replica"] = project.database | {"OPTIONS": {"options": options}}
    project.settings["DATABASE_ROUTERS"] = [f"{PACKAGE}.routers.ReplicaRouter"]

    project.passes("lagging_replica")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("level", [r"repeatable\ read", "serializable"])
def test_default_isolation_level(project, level):
    project.database["OPTIONS"] = {"options": f"-c default_transaction_isolation={level}"}

    project.passes("plain")


def test_rotating_password(project, tmp_path):
    # The password of a role changes, so the server is this test's own.
    with pair() as servers, new_database(servers.url) as database:
        password = tmp_path / "password"
        password.write_text(database.pop("PASSWORD"))
        project.settings["PASSWORD_FILE"] = str(password)
        project.settings["DATABASES"]["default"] = database | {"ENGINE": f"{PACKAGE}.rotating"}

        project.passes("rotating_password")


def test_schema_per_tenant(project):
    project.use_tenants()
    del project.settings["CACHES"]["entries"]
    for cache in project.settings["CACHES"].values():
        cache["KEY_FUNCTION"] = "django_tenants.cache.make_key"

    project.passes("tenants")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "command",
    [
        pytest.param([*GUNICORN, "--worker-class", "gevent"], id="gunicorn-gevent"),
        pytest.param([*GUNICORN, "--worker-class", "gevent", "--preload"], id="gevent-preload"),
        pytest.param([*GUNICORN, "--preload"], id="gunicorn-preload"),
        pytest.param(UWSGI, id="uwsgi"),
    ],
)
@pytest.mark.usefixtures("all_stores", "migrated")
def test_web_server(project, command):
    project.passes("only_migrate")

    def request(port):
        connection = HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        try:
            connection.request("GET", "/")
            return json.load(connection.getresponse())
        finally:
            connection.close()

    with project.served(command) as port, ThreadPoolExecutor(3) as clients:
        responses = list(clients.map(request, [port] * 3))

    for failures in responses:
        assert_no_failures(failures)


def test_mysql_with_stores_in_redis(project):
    with running_mariadb() as server:
        project.settings["DATABASES"]["default"] = server.create_database()
        del project.settings["COORDINATION"]["STORES"]["database"]
        del project.settings["CACHES"]["entries"]

        project.passes("plain")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("engine", ["sqlite3", "postgresql"])
def test_users_own_tests(project, tmp_path, engine):
    if engine == "sqlite3":
        project.settings["DATABASES"]["default"] = {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": str(tmp_path / "db.sqlite3"),
        }

    done = project.python("-m", "django", "test", f"{PACKAGE}.shop.in_test_case")

    assert "Ran 2 tests" in done.stderr


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("scenario", ["frozen", "moved_to_the_future"])
@pytest.mark.usefixtures("all_stores", "migrated")
def test_clock_that_a_test_controls(project, scenario):
    project.passes(scenario)


@pytest.mark.usefixtures("migrated")
def test_store_and_cache_with_the_settings_of_django_redis(project):
    caches, stores = project.settings["CACHES"], project.settings["COORDINATION"]["STORES"]
    options = {"CLIENT_CLASS": "django_redis.client.DefaultClient", "SOCKET_TIMEOUT": 20}
    caches["default"]["OPTIONS"] = options
    caches["legacy"] = {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": stores["redis"]["LOCATION"],
        "OPTIONS": options,
    }
    stores["redis"] = {"BACKEND": "redis", "USING": "legacy", "OPTIONS": {"DB": 5}}

    project.passes("plain")
