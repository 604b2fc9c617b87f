"""After a sign-in or an outage, the operator is back on the page and learns if the action ran."""

import re
from html import unescape

import pytest
from django.db import connection
from django.test import Client

from coordination.security.audit.tables import AuditEntry
from tests.support.connections.database_outage import database_outage
from tests.support.dashboard import locks
from tests.support.dashboard.users import PASSWORD, make_user, signed_in

pytestmark = pytest.mark.django_db(transaction=True)

LOGIN_REQUIRED = "django.contrib.auth.middleware.LoginRequiredMiddleware"
PAGE = "/locks/?q=order"
ACTION = "/release-forced/redis/lock/order?_concord_page=%2Flocks%2F%3Fq%3Dorder"
ADMIN_LIST = "/admin/coordination/lockrecord/"
BACKGROUND = {"Concord-Background": "1"}


@pytest.fixture
def root(settings):
    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    return make_user("root", is_staff=True, is_superuser=True)


@pytest.fixture(params=[[], [LOGIN_REQUIRED]], ids=["default", "login-required"])
def _middleware(request, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, *request.param]


def follow(response):
    """Follow redirects. Django's client would take one to the same address for a loop."""
    for _ in range(5):
        if response.status_code == 302:
            response = response.client.get(response["Location"])
    return response


def sign_in(client, redirect):
    login = client.get(redirect["Location"])
    fields = {"username": "root", "password": PASSWORD, "next": login.context["next"]}
    return follow(client.post(redirect["Location"], fields))


def notices(page):
    return [str(each) for each in page.context["messages"]]


def form_action(page):
    return unescape(re.search(r'<form method="post" action="(\?[^"]*)', page.text)[1])


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("root", "_middleware")
def test_a_dialog_after_the_session_ended_returns_to_its_page_and_says_so_once():
    client = Client()
    page = sign_in(client, client.post(ACTION, {"reason": "The job hangs"}))

    assert page.wsgi_request.get_full_path() == PAGE
    (notice,) = notices(page)
    assert "was not run" in notice
    assert notices(client.get(PAGE)) == []
    assert not AuditEntry.objects.exists()


@pytest.mark.cases(ci=0)
@pytest.mark.usefixtures("_middleware")
def test_an_admin_confirmation_after_the_session_ended_returns_to_its_row(root):
    record = locks.record("order", holders=[locks.held("billing", 1)])
    locks.save(record)
    client = signed_in(root)
    fields = {"action": "force_release", "_selected_action": record.pk, "from_detail": "yes"}
    confirmation = client.post(ADMIN_LIST, fields)
    client.logout()
    fields |= {"confirmed": "yes", "reason": "The job hangs"}
    page = sign_in(client, client.post(ADMIN_LIST + form_action(confirmation), fields))

    assert page.context["original"] == record
    (notice,) = notices(page)
    assert "was not run" in notice
    assert not AuditEntry.objects.exists()


@pytest.mark.cases(ci=0)
def test_a_browser_that_opens_an_action_gets_a_page_of_this_site(root):
    client = signed_in(root)
    for query in ("", "?_concord_page=//elsewhere.test/"):
        address = f"/workers/beats/dismiss{query}"
        redirect = client.get(address, headers={"Accept": "text/html"})
        assert redirect["Location"] == "/"
        assert "ran no action" in notices(follow(redirect))[0]


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("action", "address"),
    [(ACTION, PAGE), (f"{ADMIN_LIST}?_concord_page={ADMIN_LIST}", ADMIN_LIST)],
    ids=["dashboard", "admin"],
)
def test_an_action_in_an_outage_is_not_run_and_its_page_says_so_later(root, action, address):
    client = signed_in(root)
    with database_outage("stopped"):
        outage = client.post(action)

    assert outage.status_code == 503
    assert "Your action was not run" in outage.text
    assert f'data-retry="{address}"' in outage.text
    assert notices(client.get("/incidents/")) == []
    assert notices(client.get(address, headers=BACKGROUND)) == []
    assert "was not run" in notices(client.get(address, follow=True))[0]


@pytest.mark.cases(ci=0)
def test_an_outage_during_an_action_leaves_its_effect_unknown(root, monkeypatch):
    client = signed_in(root)

    def time_out(*_):
        with connection.cursor() as cursor:
            cursor.execute("SET LOCAL statement_timeout = 1; SELECT pg_sleep(60)")

    monkeypatch.setattr("dashboard.web.actions.check_form", time_out)
    outage = client.post(ACTION)

    assert outage.status_code == 503
    assert "unknown whether the action took effect" in outage.text
    assert "unknown whether" in notices(client.get(PAGE, follow=True))[0]


@pytest.mark.cases(ci=0)
def test_a_script_does_not_use_up_the_result_of_an_action(root):
    client = signed_in(root)
    client.post(ACTION)
    client.get(PAGE, headers=BACKGROUND)

    assert len(notices(client.get(PAGE))) == 1


@pytest.mark.cases(ci=0)
def test_a_repeated_action_shows_only_its_own_result(root):
    client = Client()
    client.post(ACTION)
    client.force_login(root)
    client.post(ACTION)

    (notice,) = notices(follow(client.get(PAGE)))
    assert "sign in" not in notice
