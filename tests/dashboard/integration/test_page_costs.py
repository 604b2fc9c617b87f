"""A page reads the rows that it shows, however many are stored.

The pages come from the URLconf, the admin and the feed's topics, and from their links to tabs,
filters and orders. PostgreSQL counts the rows and index entries that each reads at two sizes.
Reads on other connections, such as those of the health probes, are not counted.
"""

import re
import sys
from functools import partial
from html import unescape
from urllib.parse import parse_qs, urljoin, urlsplit

import pytest
from django.contrib import admin
from django.contrib.admin.utils import quote
from django.db import connection, transaction
from django.urls import reverse

from dashboard import limits, urls
from dashboard.event_log.changes import read_digest
from dashboard.feed import snapshots
from dashboard.format.timestamps import now_ms
from dashboard.history.charts import CHARTS
from dashboard.lists.shared_rows import discard_shared_rows
from tests.support.dashboard.aging import NAME, add_copies, create_site
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

SMALL = 100
LARGE = 600
EXTRA_ROWS_MAX = (LARGE - SMALL) // 2
"""A scan of one table's copies reads at least twice as many more. A changed plan reads fewer."""
SHRUNK = 5
LIMIT_NAME = re.compile(r"\w*(_ROWS|COUNT_MAX|_SCANNED|MARKERS_MAX|RECENT_INCIDENTS)")
READERS = re.compile(r"dashboard\.|coordination\.(base\.admin|\w+\.operator|transactions\.endings)")
WITHOUT_QUERIES = {"asset", "favicon", "lab", "login"}
SEARCHES = {"find", "palette"}

# Reading all of a small table is cheap, so the planner must be told to act as on a large one.
PLAN_AS_IF_LARGE = (
    "SET LOCAL enable_seqscan = off; SET LOCAL random_page_cost = 1; SET LOCAL jit = off"
)
ROWS_READ = """
SELECT relname, pg_stat_get_xact_tuples_returned(oid) FROM pg_class
WHERE relname LIKE 'concord%' AND pg_stat_get_xact_tuples_returned(oid) > 0"""


@pytest.fixture
def undefined():
    """Replace the check of template variables, which makes rendering slow."""


@pytest.fixture
def _small_limits(monkeypatch):
    """Make every page, window and cap on counts smaller than the small site."""
    for module_name, module in list(sys.modules.items()):
        if READERS.match(module_name):
            for key in filter(LIMIT_NAME.fullmatch, list(vars(module))):
                if isinstance(getattr(module, key), int):
                    monkeypatch.setattr(module, key, SHRUNK)
    for model_admin in model_admins():
        monkeypatch.setattr(model_admin, "list_per_page", SHRUNK)
    monkeypatch.setattr(limits, "STATE_QUERY_S", 60)
    monkeypatch.setattr(snapshots.SharedStatistic, "read", lambda self, at_ms: self._query(at_ms))


def model_admins():
    return [each for each in admin.site._registry.values() if each.opts.app_label == "coordination"]


def dashboard_pages(client, examples):
    for route in urls.urlpatterns:
        # An "-odd" route is another address of the same view.
        if route.name in WITHOUT_QUERIES or route.name.endswith("-odd"):
            continue
        arguments = examples.get(route.name, ["1"] * route.pattern.regex.groups)
        address = reverse(f"dashboard:{route.name}", args=arguments)
        if "GET" not in client.put(address).get("Allow", "GET"):
            continue
        assert route.name in examples or not arguments, f"Add {route.name!r} to create_site()."
        if route.name in SEARCHES:
            yield from (f"{address}?q={text}" for text in (NAME, "nothing"))
        elif route.name == "history-charts":
            yield f"{address}?topic=history:7d+all"
        else:
            yield address


def admin_pages():
    for model_admin in model_admins():
        route = f"admin:coordination_{model_admin.opts.model_name}"
        yield reverse(f"{route}_changelist")
        if (row := model_admin.model.objects.first()) is not None:
            yield reverse(f"{route}_change", args=[quote(str(row.pk))])


def variants(address, html):
    """Yield a page's search, and its links to itself: tabs, filters, orders and the next page."""
    if re.search(r'id="(filter|searchbar)"', html):
        yield f"{address}?q=nothing"
    for link in re.findall(r'<a [^>]*href="([/?][^"#]*)', html):
        target = urljoin(address, unescape(link))
        parts = urlsplit(target)
        is_export = "format" in parse_qs(parts.query)
        if parts.path == address and not is_export and "window" not in parts.query:
            yield target


def itself(address, html):
    return [address]


def tabs(address, html):
    for facets in re.findall(r'<nav class="facets" id="facets".*?</nav>', html, re.DOTALL):
        yield from variants(address, facets)


def open_page(client, address):
    response = client.get(address, follow=True)
    assert response.status_code == 200, address
    return response.text


def measure(action):
    """Return the result of `action`, and the rows that it read from each table and index."""
    CHARTS.clear()
    discard_shared_rows()
    with connection.cursor() as cursor:
        before = dict(cursor.execute(ROWS_READ).fetchall())
        result = action()
        after = dict(cursor.execute(ROWS_READ).fetchall())
    return result, {relation: rows - before.get(relation, 0) for relation, rows in after.items()}


def live_updates():
    topics = ["overview", *snapshots.GRAMMARS, *snapshots.DOCUMENT_QUERIES]
    reads = {topic: partial(snapshots.read_snapshot, topic, "", now_ms()) for topic in topics}
    return reads | {"digest": read_digest}


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("_small_limits")
@pytest.mark.parametrize(
    "links",
    [
        itself,
        pytest.param(tabs, marks=pytest.mark.soak),
        pytest.param(variants, marks=pytest.mark.soak),
    ],
)
def test_no_page_reads_more_rows_on_a_larger_site(database, name, links):
    client = signed_in(make_user("root", is_staff=True, is_superuser=True))
    pages = {*dashboard_pages(client, create_site(database, name)), *admin_pages()}
    actions = live_updates()
    small = {}
    with transaction.atomic(), connection.cursor() as cursor:
        add_copies(1, SMALL)
        cursor.execute(PLAN_AS_IF_LARGE)
        for address in sorted(pages):
            html, small[address] = measure(partial(open_page, client, address))
            for linked in links(address, html):
                actions[linked] = partial(open_page, client, linked)
        small |= {key: measure(action)[1] for key, action in actions.items() if key not in small}
        add_copies(SMALL + 1, LARGE)
        large = {key: measure(action)[1] for key, action in actions.items()}
        transaction.set_rollback(True)

    assert any(key.startswith("/task-results/") for key in actions), "no link was found"
    assert sum(small["/counters/"].values()) >= SHRUNK, "no rows were counted"
    grown = [
        f"{key}: {sum(small[key].values())} rows, then {sum(rows.values())}, "
        f"most from {max(rows, key=rows.get)}"
        for key, rows in large.items()
        if sum(rows.values()) - sum(small[key].values()) > EXTRA_ROWS_MAX
    ]
    assert not grown, "\n".join(grown)
