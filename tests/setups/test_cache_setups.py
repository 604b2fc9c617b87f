"""Caches with tenants, a small pool, a replica, and servers that fork after the cache was used."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest

from tests.support.setups.launching import PACKAGE, TIMEOUT_S

pytestmark = pytest.mark.timeout(2 * TIMEOUT_S)

SCENARIOS = f"{PACKAGE}.cache_scenarios"
WSGI = f"{PACKAGE}.cache_wsgi"
WORKERS = 3


@pytest.fixture
def with_tenants(project):
    project.use_tenants()


@pytest.mark.usefixtures("with_tenants")
def test_each_tenant_reads_and_flushes_its_own_rows(project):
    for cache in project.settings["CACHES"].values():
        cache["KEY_FUNCTION"] = "django_tenants.cache.make_key"
        cache["REVERSE_KEY_FUNCTION"] = "django_tenants.cache.reverse_key"

    project.python("-m", SCENARIOS, "tenants")


@pytest.mark.usefixtures("with_tenants")
def test_write_back_to_tenant_tables_needs_tenant_keys(project):
    with pytest.raises(AssertionError, match=r"concord\.E060.*django_tenants\.cache\.make_key"):
        project.python("-m", "django", "check")


@pytest.mark.usefixtures("migrated")
def test_write_back_reads_while_transactions_hold_the_whole_pool(project):
    project.database["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 2, "timeout": 20}}

    project.python("-m", SCENARIOS, "full_pool")


@pytest.mark.usefixtures("migrated")
def test_delete_on_commit_writes_nothing_to_a_replica(project):
    options = {"options": "-c default_transaction_read_only=on"}
    project.settings["DATABASES"]["replica"] = project.database | {"OPTIONS": options}
    project.settings["DATABASE_ROUTERS"] = [f"{PACKAGE}.routers.ReplicaRouter"]

    project.python("-m", SCENARIOS, "atomic_requests_on_a_replica")


@pytest.mark.usefixtures("migrated")
def test_flush_runs_at_read_committed_whatever_the_default(project):
    project.database["OPTIONS"] = {"options": "-c default_transaction_isolation=serializable"}

    project.python("-m", SCENARIOS, "isolation_of_a_flush")


GUNICORN = [
    sys.executable,
    "-m",
    "gunicorn",
    WSGI,
    "--bind",
    "fd://{fd}",
    "--preload",
    "--workers",
    str(WORKERS),
    "--timeout",
    str(TIMEOUT_S),
]
GEVENT = ["--worker-class", "gevent", "--worker-connections", "1", "--keep-alive", "0"]
UWSGI = [
    sys.executable,
    "-c",
    "import pyuwsgi, sys; pyuwsgi.run(sys.argv[1:])",
    "--module",
    WSGI,
    "--http-socket",
    "fd://{fd}",
    "--need-app",
    "--master",
    "--die-on-term",
    "--processes",
    str(WORKERS),
]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("command", "patch_first"),
    [(UWSGI, False), ([*GUNICORN, *GEVENT], False), ([*GUNICORN, *GEVENT], True)],
    ids=["uwsgi", "gevent-after-import", "gevent-before-import"],
)
def test_every_worker_serves_after_the_master_used_the_cache(project, command, patch_first):
    project.settings["WORKERS"] = WORKERS
    if patch_first:
        (project.folder / "gunicorn.conf.py").write_text(
            "from gevent import monkey\nmonkey.patch_all()\n"
        )

    def request(port):
        connection = HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        try:
            connection.request("GET", "/")
            return json.load(connection.getresponse())
        finally:
            connection.close()

    with project.served(command) as port, ThreadPoolExecutor(WORKERS) as clients:
        workers = list(clients.map(request, [port] * WORKERS))

    assert len({each["pid"] for each in workers}) == WORKERS
    assert len({each["node"] for each in workers}) == WORKERS
    assert [each["listeners"] for each in workers] == [1] * WORKERS
