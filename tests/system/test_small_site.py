"""Eight web workers and ten consumers run on one unconfigured PostgreSQL, beside a dump."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from config.servers.ports import free_port, listens
from tests.support.connections.pgbouncer import pgbouncer
from tests.support.setups.launching import TASKS_APPS
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import pass_time, until

# The site has the default deadlines, and its two dozen processes need both cores.
pytestmark = pytest.mark.alone

APP = "tests.support.small_site"
ORDERS = 120
SHIPMENTS = 16
TOTALS = {
    **dict.fromkeys(["orders", "task"], ORDERS),
    **dict.fromkeys(["items", "cents"], 2 * ORDERS),
    **dict.fromkeys(["message", "handled"], 4 * ORDERS),
    "payment": SHIPMENTS,
}
ROLES = ["sweep", "observe", "tasks", "consume"]
HEALTHY = {"problems": [], "roles": dict.fromkeys(ROLES, True)}
DUMPS = "SELECT FROM pg_stat_activity WHERE application_name = 'pg_dump' AND age(backend_xmin) >= 0"


class Site:
    def __init__(self, folder, database):
        settings = {
            "INSTALLED_APPS": ["coordination", *TASKS_APPS, APP],
            "DATABASES": {"default": database | {"ATOMIC_REQUESTS": True}},
            "TASKS": {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}},
            "ROOT_URLCONF": f"{APP}.urls",
            "ALLOWED_HOSTS": ["127.0.0.1"],
            "DEFAULT_AUTO_FIELD": "django.db.models.BigAutoField",
            "DEBUG_PROPAGATE_EXCEPTIONS": True,
        }
        self.project = UserProject(folder, f"globals().update({settings!r})")
        self.project.environment["DJANGO_SETTINGS_MODULE"] = "orders.settings"
        self.project.environment.pop("CELERY_BROKER_URL", None)
        migrated = self.project.manage("migrate", "--run-syncdb")
        assert migrated.returncode == 0, migrated.stderr
        self.port = free_port()

    def served(self):
        logs = self.project.folder / "web"
        logs.mkdir()
        options = ["--preload", "--workers=8", f"--bind=127.0.0.1:{self.port}", "--chdir=.."]
        command = [sys.executable, "-m", "gunicorn", "django.core.wsgi:get_wsgi_application()"]
        return in_background(
            command + options, logs, self.project.environment | {"HOME": str(logs)}
        )

    def get(self, path):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=90)) as client:
            client.request("GET", f"/{path}")
            response = client.getresponse()
            assert response.status == 200, path
            return json.load(response)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("route", ["direct", "pgbouncer"])
def test_no_request_fails_and_health_is_right(unconfigured, tmp_path, route):
    paths = [f"order/{number}" for number in range(ORDERS)]
    paths += [f"{view}/{number}" for number in range(SHIPMENTS) for view in ("ship", "pay")]
    database = dict(unconfigured.database)
    with ExitStack() as stack:
        if route == "pgbouncer":
            database["PORT"] = stack.enter_context(pgbouncer(database, tmp_path))
        site = Site(tmp_path, database)
        monitor = stack.enter_context(unconfigured.connect())
        web = stack.enter_context(site.served())
        stack.callback(web.stop)
        until(lambda: listens(site.port))
        assert not any(site.get("health")["roles"].values())

        run = stack.enter_context(site.project.run())
        until(lambda: site.get("health") == HEALTHY, "the site is healthy", within_s=90)
        dump = stack.enter_context(unconfigured.start_dump())
        until(lambda: monitor.execute(DUMPS).rowcount, "the dump has its snapshot")
        clients = stack.enter_context(ThreadPoolExecutor(8))
        requests = [clients.submit(site.get, path) for path in paths]

        def is_done():
            assert site.get("health") == HEALTHY
            for request in requests:
                assert not request.done() or request.result() == {}
            pass_time(1)
            return all(request.done() for request in requests) and site.get("totals") == TOTALS

        until(is_done, "all work has taken effect once", within_s=120)
        assert [request.result() for request in requests] == [{}] * len(paths)
        assert monitor.execute(DUMPS).rowcount
        assert b"PostgreSQL database dump complete" in dump.communicate()[0]
        assert monitor.execute("SELECT cause, subject FROM concord_incident").fetchall() == []

        roles = run.descendants()
        run.process.send_signal(signal.SIGSTOP)  # or it would restart them
        for role in roles:
            role.kill()
        stopped = dict.fromkeys(ROLES, False)
        until(lambda: site.get("health")["roles"] == stopped, "health misses them", within_s=60)
        assert site.get("health")["problems"]

    for complaint in ("deadlock detected", "too many clients", "slots are reserved"):
        assert complaint not in unconfigured.log
