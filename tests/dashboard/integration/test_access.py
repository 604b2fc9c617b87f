"""Login redirects and the page for a missing permission."""

import pytest
from django.test import Client, override_settings
from django.test.utils import override_script_prefix
from pytest_django.asserts import assertContains, assertTemplateNotUsed, assertTemplateUsed

from tests.support.dashboard.users import PASSWORD, make_user, signed_in

pytestmark = pytest.mark.django_db(transaction=True)


def test_anonymous_users_are_sent_to_the_project_login_page_only() -> None:
    user, stranger = make_user("somebody"), Client()
    with override_settings(LOGIN_URL="/accounts/sign-in/"):
        assert stranger.get("/locks/")["Location"] == "/accounts/sign-in/?next=/locks/"
        response = stranger.post("/login/", {"username": user.username, "password": PASSWORD})

    assert response["Location"] == "/accounts/sign-in/?next=/"
    assert "_auth_user_id" not in stranger.session


@pytest.mark.parametrize("ours", ["dashboard:login", "/login", "https://testserver/login/?a=b"])
def test_login_url_may_name_the_dashboard_login_in_any_form(ours: str) -> None:
    with override_settings(LOGIN_URL=ours):
        assert Client().get("/login/").status_code == 200


def test_the_login_page_opens_behind_a_proxy_that_removes_the_script_name():
    with override_script_prefix("/site/"):
        assert Client().get("/login/").status_code == 200


def test_a_login_on_another_host_gets_an_absolute_next_url() -> None:
    with override_settings(LOGIN_URL="https://accounts.example/"):
        sent = Client().get("/locks/?q=a")["Location"]
    assert sent == "https://accounts.example/?next=http%3A//testserver/locks/%3Fq%3Da"


def test_the_403_page_names_the_missing_permission() -> None:
    refused = signed_in(make_user("nobody")).get("/locks/")
    assertTemplateUsed(refused, "dashboard/refused.html")  # 403.html is the project's
    assertTemplateNotUsed(refused, "403.html")
    assertContains(refused, "coordination.view_dashboard", status_code=403)
