"""Login throttling for the dashboard and the admin, and the check that warns without it."""

import os
import subprocess
import sys
from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync
from axes.models import AccessAttempt
from django.contrib.auth import aauthenticate
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.db.models import F
from django.test import Client, RequestFactory

from concord_dashboard.login_throttle import throttle_logins
from dashboard.web.lockout import locked_out
from tests.support.dashboard.project import create_project
from tests.support.dashboard.users import PASSWORD, ROOT, make_user

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _user(db, settings):
    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    make_user("otto", is_staff=True, is_superuser=True)
    yield
    AccessAttempt.objects.all().delete()


def sign_in(password, url="/login/", name="otto", **extra):
    return Client().post(url, {"username": name, "password": password}, **extra)


def fail(times, url="/login/"):
    return [sign_in("mistyped", url).status_code for _ in range(times)]


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("url", ["/login/", "/admin/login/"])
def test_five_failures_lock_out_even_the_correct_password_until_the_time_is_over(url):
    assert fail(5, url) == [200, 200, 200, 200, 429]

    page = sign_in(PASSWORD, url)
    assert (page.status_code, page["Retry-After"]) == (429, "900")
    assert "blocked for up to 15 minutes" in page.text
    assert "_auth_user_id" not in page.client.session

    AccessAttempt.objects.update(attempt_time=F("attempt_time") - timedelta(minutes=16))
    assert sign_in(PASSWORD, url).status_code == 302


def test_lockout_is_per_user_and_address_and_ignores_forwarded_headers():
    make_user("vera", is_superuser=True)
    fail(5)

    assert sign_in(PASSWORD, HTTP_X_FORWARDED_FOR="192.0.2.9").status_code == 429
    assert sign_in(PASSWORD, "/admin/login/").status_code == 429
    assert sign_in(PASSWORD, name="vera").status_code == 302
    assert sign_in(PASSWORD, REMOTE_ADDR="192.0.2.9").status_code == 302


@pytest.mark.cases(ci=0)
def test_successful_login_resets_the_count_and_no_password_is_stored():
    fail(4)
    assert "mistyped" not in str(list(AccessAttempt.objects.values()))
    assert sign_in(PASSWORD).status_code == 302
    assert fail(4) == [200] * 4


def test_correct_password_without_the_permission_counts_as_a_failure():
    make_user("customer")
    answers = [sign_in(PASSWORD, name="customer").status_code for _ in range(5)]
    assert answers == [200, 200, 200, 200, 429]


def test_authentication_without_a_request_keeps_working():
    assert Client().login(username="otto", password=PASSWORD)
    assert async_to_sync(aauthenticate)(username="otto", password=PASSWORD)


def test_other_login_pages_of_the_project_do_not_show_the_dashboard():
    response = locked_out(RequestFactory().post("/accounts/login/"))

    assert response.status_code == 429
    assert "Concord" not in response.text


def test_deploy_check_warns_only_without_a_throttle(settings):
    def warns():
        found = run_checks(tags=["security"], include_deployment_checks=True)
        return "concord.W240" in [each.id for each in found]

    assert not warns()
    settings.AXES_ENABLED = False
    assert warns()


def test_throttle_logins_keeps_the_projects_settings_and_is_idempotent():
    project = {
        "INSTALLED_APPS": ("dashboard", "concord_dashboard"),
        "MIDDLEWARE": (),
        "AUTHENTICATION_BACKENDS": ["sso.Backend"],
        "AXES_FAILURE_LIMIT": 9,
    }
    throttle_logins(project)
    once = dict(project)
    throttle_logins(project)

    assert project == once
    assert project["AXES_FAILURE_LIMIT"] == 9
    assert project["AUTHENTICATION_BACKENDS"][1:] == ["sso.Backend"]
    assert project["AXES_LOCKOUT_CALLABLE"].startswith("concord_dashboard.")


@pytest.mark.cases(ci=0)
def test_two_lines_throttle_a_new_project_that_has_its_own_dashboard_app(tmp_path):
    lines = (
        "LOGIN_URL = 'concord_dashboard:login'\n"
        "from concord_dashboard.login_throttle import throttle_logins; throttle_logins(globals())"
    )
    create_project(tmp_path, "dashboard", lines)
    fail(5)
    script = """
from django.test import Client
from django.urls import reverse
form = {"username": "otto", "password": "mistyped"}
print(Client(SERVER_NAME="localhost").post(reverse("concord_dashboard:login"), form).text)
"""
    done = subprocess.run(
        [sys.executable, "manage.py", "shell", "-c", script],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT), "DJANGO_SETTINGS_MODULE": "mysite.settings"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert "Too many failed sign-ins" in done.stdout, done.stderr


def test_throttle_logins_refuses_to_run_before_the_settings_that_it_extends():
    with pytest.raises(ImproperlyConfigured, match="at the end"):
        throttle_logins({})


def test_behind_a_trusted_proxy_only_the_guessing_client_is_locked_out(settings):
    settings.COORDINATION = settings.COORDINATION | {"TRUSTED_PROXIES": ["127.0.0.1"]}
    for forged in range(5):
        sign_in("mistyped", HTTP_X_FORWARDED_FOR=f"198.51.100.{forged}, 192.0.2.9")

    assert sign_in(PASSWORD, HTTP_X_FORWARDED_FOR="192.0.2.9").status_code == 429
    assert sign_in(PASSWORD, HTTP_X_FORWARDED_FOR="192.0.2.10").status_code == 302
    direct = {"REMOTE_ADDR": "192.0.2.9", "HTTP_X_FORWARDED_FOR": "192.0.2.10"}
    assert sign_in(PASSWORD, **direct).status_code == 429
