"""Measures what opening a page costs, and keeping it open."""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection

from bench.aged.server import CLIENT, WEB, Cost
from bench.aged.site import Site, step
from bench.dashboard.browser import logged_in_page, open_live
from bench.dashboard.system import is_listening, wait_until
from bench.harness.chunks import CaseFailed
from config.servers.ports import free_port

LIVE_PAGES = (
    "",
    "transactions/",
    "locks/",
    "counters/",
    "queues/database/tasks.default",
    "task-results/",
)
DEFAULT_PAGES = (
    *LIVE_PAGES,
    "history/",
    "incidents/",
    "waits/",
    "locks/database/lock/order:aaa001-777",
    "counters/database/items:aaa001-777",
    "queues/",
    "dead-letters/database/tasks.default",
    "workers/",
    "task-summary/",
    "schedule/",
    "verdicts/atomicity/",
    "interventions/",
)
SEARCHES = (
    "transactions/?q=state:aborted",
    "transactions/?q=nothing",
    "locks/?q=name:order:aaa001-777",
    "counters/?q=name:items:aaa001-777",
    "task-results/?q=status:failed",
    "task-results/?q=status:running",
    "task-results/?q=status:waiting",
    "task-results/?q=task:shop.tasks.rare",
    "task-results/?q=order_id=777",
    "task-results/?sort=-duration",
    "find.json?q=order:aaa001-777",
)
CELERY_PAGES = (
    "",
    "celery-tasks/",
    *(f"celery-summary/?range={name}" for name in ("15m", "1h", "24h")),
    "workers/",
    "history/charts.json?topic=history:24h+all",
    "history/charts.json?topic=history:24h+celery+mail",
)


class Operator:
    """A superuser who visits a site's web server. The methods raise CaseFailed."""

    def __init__(self, site: Site, port: int) -> None:
        self._site = site
        self._port = port
        self._session = site.run(*step("print_session_key"))

    def open_each_page(self) -> Iterator[tuple[str, Cost]]:
        self._get("/concord/schedule/")  # The first request imports the views.
        dashboard = [f"/concord/{page}" for page in (*DEFAULT_PAGES, *SEARCHES)]
        admin = set(re.findall(r'href="(/admin/coordination/\w+/)"', self._get("/admin/")))
        yield from self._open(*dashboard, "/metrics", *sorted(admin))

    def open_celery_pages(self) -> Iterator[tuple[str, Cost]]:
        self._get("/concord/schedule/")
        yield from self._open(*(f"/concord/{page}" for page in CELERY_PAGES))
        if 'id="incomplete"' in self._get("/concord/celery-summary/"):
            raise CaseFailed("the summary of Celery tasks is incomplete")

    def open_page(self, page: str) -> Cost:
        self._get("/concord/schedule/")
        return next(self._open(f"/concord/{page}"))[1]

    def _open(self, *paths: str) -> Iterator[tuple[str, Cost]]:
        for path in paths:
            with self._site.server.cost(WEB) as cost:
                self._get(path)
            yield path, cost

    def watch_live_pages(self, seconds: float) -> Iterator[tuple[str, Cost]]:
        origin = f"http://127.0.0.1:{self._port}"
        with (
            self._site.running(*step("place_an_order_each_second"), role=CLIENT),
            logged_in_page(origin, self._session) as page,
        ):
            for path in LIVE_PAGES:
                open_live(page, f"{origin}/concord/{path}")
                cost = self._site.server.cost_per_second(WEB, seconds)
                yield f"live /concord/{path}, a second", cost

    def _get(self, path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=60)) as connection:
            connection.request("GET", path, headers={"Cookie": f"sessionid={self._session}"})
            response = connection.getresponse()
            if response.status != HTTPStatus.OK:
                raise CaseFailed(f"{path} returned the status {response.status}")
            return response.read().decode()


@contextmanager
def visiting(site: Site) -> Iterator[Operator]:
    """Run the site's web server during the block."""
    port = free_port()
    options = ("--port", str(port), "--lifespan", "off", "--log-level", "error")
    with site.running("-m", "uvicorn", "bench.aged.project.asgi:application", *options, role=WEB):
        wait_until("the web server to start", lambda: is_listening(port))
        yield Operator(site, port)
