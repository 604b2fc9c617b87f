"""The dashboard uses the site's login or the admin's, and its own form only on request."""

from types import ModuleType

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib import admin
from django.contrib.admin.forms import AdminAuthenticationForm
from django.contrib.auth.decorators import login_not_required, permission_required
from django.core.checks import run_checks
from django.forms import CharField
from django.http import HttpResponse
from django.test import Client
from django.test.utils import override_script_prefix
from django.urls import include, path, re_path, reverse_lazy
from django.utils import translation
from django.views.generic import RedirectView

from tests.support.dashboard.users import PASSWORD, make_user, signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True)

LOGIN_REQUIRED = "django.contrib.auth.middleware.LoginRequiredMiddleware"


@login_not_required
def page(request, **_):
    return HttpResponse("a page of the site")


class FormWithCode(AdminAuthenticationForm):
    code = CharField()


class AdminWithCode(admin.AdminSite):
    login_form = FormWithCode


DASHBOARD = path("concord/", include("dashboard.urls"))
SITE_LOGIN = path("accounts/login/", page)
ADMIN = path("admin/", admin.site.urls)
OTP_ADMIN = path("staff/", AdminWithCode(name="otp").urls)
FORWARD = path("accounts/login/", RedirectView.as_view(pattern_name="dashboard:login"))


@pytest.fixture
def site(settings):
    """Return a function that sets the URLconf and LOGIN_URL, which is unset by default."""
    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    settings.AXES_ENABLED = False

    def mount(*routes, login_url=None):
        urlconf = ModuleType("urls")
        urlconf.urlpatterns = list(routes)
        settings.ROOT_URLCONF = urlconf
        if login_url is None:
            del settings.LOGIN_URL
        else:
            settings.LOGIN_URL = login_url

    with translation.override("en"):
        yield mount


def signs_in(user, url="/concord/login/", **more):
    client = Client()
    client.post(url, {"username": user.username, "password": PASSWORD, **more})
    return "_auth_user_id" in client.session


def messages():
    found = run_checks(tags=["urls", "security"], include_deployment_checks=True)
    ours = ("concord.E172", "concord.W172", "concord.W240")
    return {each.id.removeprefix("concord."): each.hint for each in found if each.id in ours}


@pytest.mark.parametrize(
    ("routes", "login_url", "expected"),
    [
        ([SITE_LOGIN, ADMIN], None, "/accounts/login/"),
        ([SITE_LOGIN, ADMIN], "/sso/", "/sso/"),
        ([ADMIN], None, "/admin/login/"),
        ([ADMIN], "", "/admin/login/"),
        ([OTP_ADMIN], None, "/staff/login/"),
        ([ADMIN, re_path("", page)], None, "/admin/login/"),
        ([path("", admin.site.urls)], None, "/login/"),
        ([ADMIN, FORWARD], None, "/admin/login/"),
        ([ADMIN, *i18n_patterns(SITE_LOGIN)], None, "/en/accounts/login/"),
        ([path("concord/login", page)], "/concord/login", "/concord/login"),
    ],
)
@pytest.mark.parametrize("middleware", [[], [LOGIN_REQUIRED]], ids=["plain", "login required"])
def test_users_are_sent_to_a_login_that_the_site_already_has(
    site, settings, routes, login_url, expected, middleware
):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, *middleware]
    site(DASHBOARD, *routes, login_url=login_url)

    assert not signs_in(make_user("root", is_superuser=True, is_staff=True))
    assert Client().get("/concord/locks/")["Location"] == f"{expected}?next=/concord/locks/"
    assert Client().get("/concord/login/")["Location"] == f"{expected}?next=/concord/"
    assert Client().post("/concord/logout/")["Location"] == f"{expected}?next=/concord/"
    assert Client().get("/concord/feed.json").status_code == 401
    assert messages() == {}


def test_admin_login_keeps_its_second_factor_and_returns_to_the_dashboard(site):
    site(DASHBOARD, OTP_ADMIN)
    root, client = make_user("root", is_superuser=True, is_staff=True), Client()
    login = client.get("/concord/locks/")["Location"]

    assert not signs_in(root, login)
    form = {"username": "root", "password": PASSWORD, "code": "1"}
    assert client.post(login, form)["Location"] == "/concord/locks/"


def test_default_login_url_gets_the_script_prefix(site):
    site(DASHBOARD, SITE_LOGIN)
    with override_script_prefix("/site/"):
        sent = Client().get("/concord/login/")["Location"]
    assert sent == "/site/accounts/login/?next=/site/concord/"


@pytest.mark.parametrize("middleware", [[], [LOGIN_REQUIRED]], ids=["plain", "login required"])
@pytest.mark.parametrize("routes", [[], [FORWARD]], ids=["no route", "a redirect loop"])
def test_without_any_login_the_page_and_a_check_give_the_line_to_add(
    site, settings, routes, middleware
):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, *middleware]
    site(DASHBOARD, *routes)
    line = 'LOGIN_URL = "dashboard:login"'

    assert not signs_in(viewer())
    for response in (
        Client().get("/concord/", follow=True),
        Client().post("/concord/logout/", follow=True),
    ):
        assert (response.status_code, line in response.text) == (403, True)
    assert line in messages()["W172"]


def test_login_url_that_names_no_route_is_an_error(site):
    site(DASHBOARD, login_url="concord:login")
    assert list(messages()) == ["E172"]


@pytest.mark.cases(ci=6)
@pytest.mark.parametrize("name", ["dashboard", "concord_dashboard"])
@pytest.mark.parametrize("prefix", ["/", "/site/"])
@pytest.mark.parametrize("language", ["", "zh-hans/"])
@pytest.mark.parametrize("spelling", ["name", "lazy", "path", "no slash", "url"])
def test_own_form_serves_where_login_url_names_it(site, name, prefix, language, spelling):
    login_url = {
        "name": f"{name}:login",
        "lazy": reverse_lazy(f"{name}:login"),
        "path": f"{prefix}concord/login/",
        "no slash": f"{prefix}concord/login",
        "url": f"https://TestServer:443{prefix}{language}concord/login/?a=b",
    }[spelling]
    route = path("concord/", include(f"{name}.urls"))
    site(ADMIN, *(i18n_patterns(route) if language else [route]), login_url=login_url)

    with override_script_prefix(prefix):
        assert signs_in(viewer(), f"/{language}concord/login/")
        assert list(messages()) == ["W240"]


@pytest.mark.parametrize("login_url", ["https://sso.example/site/login/", "/login/"])
def test_same_path_on_another_host_or_outside_the_script_prefix_is_another_page(site, login_url):
    site(path("", include("dashboard.urls")), login_url=login_url)
    client, form = Client(SCRIPT_NAME="/site"), {"username": viewer().username}
    with override_script_prefix("/site/"):
        response = client.post("/login/", form | {"password": PASSWORD})
    assert response["Location"].startswith(f"{login_url}?next=")


def test_only_the_mount_that_login_url_names_serves_the_form(site):
    site(DASHBOARD, path("ops/", include("concord_dashboard.urls")), login_url="/ops/login/")
    user = viewer()
    assert (signs_in(user), signs_in(user, "/ops/login/")) == (False, True)


def test_missing_permission_looks_like_a_wrong_password(site):
    site(DASHBOARD, login_url="dashboard:login")
    customer = make_user("customer", is_staff=True)

    def answer(password):
        response = Client().post("/concord/login/", {"username": "customer", "password": password})
        text = response.text.replace(str(response.context["csrf_token"]), "")
        return response.status_code, set(response.cookies), text

    assert not signs_in(customer)
    assert answer(PASSWORD) == answer("mistyped")


@pytest.mark.parametrize("start", ["/reports/", "/concord/login/?next=/concord/login/"])
def test_signed_in_user_is_not_redirected_in_a_loop(site, start):
    reports = path("reports/", permission_required("auth.view_user")(page))
    site(DASHBOARD, reports, login_url="dashboard:login")
    client = signed_in(viewer())

    assert "Sign in to Concord" in client.get(start, follow=True).text
    assert client.get("/concord/login/?next=/concord/locks/")["Location"] == "/concord/locks/"


@pytest.mark.parametrize(
    ("referrer", "expected"),
    [("http://testserver/concord/a/", "http%3A//testserver/concord/a/"), ("//a.test", "/concord/")],
)
def test_action_after_the_session_ended_returns_to_its_page(site, referrer, expected):
    site(DASHBOARD, ADMIN)
    response = Client().post("/concord/workers/beats/dismiss", headers={"Referer": referrer})
    assert response["Location"] == f"/admin/login/?next={expected}"
