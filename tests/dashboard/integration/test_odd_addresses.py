"""No id or query value makes a page of the dashboard or the admin fail."""

import re
from urllib.parse import quote

import pytest
from django.contrib import admin
from django.urls import NoReverseMatch, reverse

from dashboard import urls
from tests.support.dashboard.aging import create_site
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

NUL = "a\x00"
VALUES = [
    pytest.param(NUL, id="nul"),
    *(
        pytest.param(value, id=label, marks=pytest.mark.soak)
        for label, value in {"huge": "9" * 30, "year": "9999", "minus": "-1", "digit": "²"}.items()
    ),
]
PARAMETERS = (
    "q",
    "add",
    "name",
    "key",
    "store",
    "older",
    "newer",
    "sort",
    "range",
    "window",
    "topic",
    "filter",
    "format",
    "suggest",
    "text",
    "database",
    "seed",
    "before",
    "after",
    "queue",
    "id",
)


@pytest.fixture
def undefined():
    """Replace the check of template variables, which makes rendering slow."""


@pytest.fixture
def client(transactional_db):
    client = signed_in(make_user("root", is_staff=True, is_superuser=True))
    client.raise_request_exception = False
    return client


def failures(responses):
    return [
        f"{each.request['REQUEST_METHOD']} {each.wsgi_request.get_full_path()[:150]}: "
        f"{each.status_code} {each.exc_info and each.exc_info[1]!r}"
        for each in responses
        if each.status_code >= 500
    ]


def admin_responses(client, value):
    for model, model_admin in admin.site._registry.items():
        if model._meta.app_label != "coordination":
            continue
        address = reverse(f"admin:coordination_{model._meta.model_name}_changelist")
        for view in ("change", "history", "delete"):
            yield client.get(f"{address}{quote(value)}/{view}/")
        page = client.get(address)
        keys = {"q", "pk", "o", "p", "window", *re.findall(r'href="\?(\w+)=', page.text)}
        for key in sorted(keys):
            yield client.get(address, {key: value})
        if page.status_code == 200:
            for action in list(model_admin.get_actions(page.wsgi_request))[:1]:
                yield client.post(address, {"action": action, "_selected_action": value})


def dashboard_responses(client, value, examples, *, one_by_one):
    for route in urls.urlpatterns:
        if route.name in {"asset", "logout"}:
            continue
        groups = route.pattern.regex.groups
        usual = list(examples.get(route.name, ["database", "lock", "order"][:groups]))
        for index in (None, *range(groups)):
            arguments = [value if i == index else each for i, each in enumerate(usual)]
            try:
                address = reverse(f"dashboard:{route.name}", args=arguments)
            except NoReverseMatch:
                continue
            queries = [{}] if index is not None else [dict.fromkeys(PARAMETERS, value)]
            if index is None and one_by_one:
                queries = [{key: value} for key in PARAMETERS]
            for query in queries:
                response = client.get(address, query)
                if response.status_code == 405:
                    fields = dict.fromkeys(("id", "ids", "reason", "key", "name", "next"), value)
                    yield client.post(address, fields | {"verb": "purge"}, query_params=query)
                    break
                yield response


def test_an_id_with_a_nul_is_not_found_and_a_filter_with_one_is_rejected(client):
    assert client.get("/admin/coordination/transaction/%00/change/").status_code == 404
    assert client.get("/admin/coordination/transaction/?created_at__year=9999").status_code == 400
    rejected = client.get("/admin/coordination/lockrecord/?store=a%00")
    assert rejected.status_code == 400
    assert r"'a\x00' contains a NUL character" in rejected.text


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("value", VALUES)
def test_no_admin_route_fails(client, database, name, value):
    create_site(database, name)
    assert failures(admin_responses(client, value)) == []


@pytest.mark.cases(ci=0)
@pytest.mark.timeout(600)
@pytest.mark.parametrize("value", VALUES)
def test_no_dashboard_route_fails(client, database, name, value, pytestconfig):
    examples = create_site(database, name)
    one_by_one = pytestconfig.option.soak
    assert failures(dashboard_responses(client, value, examples, one_by_one=one_by_one)) == []
