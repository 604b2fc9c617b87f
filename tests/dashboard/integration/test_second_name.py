"""The dashboard under the name `concord_dashboard`, and overrides under both names."""

import ast
import re

import pytest
from django.test import Client
from pytest_django.asserts import assertContains

from concord_dashboard.checks import check_urls_included
from dashboard import panels
from tests.support.dashboard.browser import cache_scenes, counter_scenes, lock_scenes, queue_scenes
from tests.support.dashboard.project import check, create_project
from tests.support.dashboard.transactions import in_doubt, observe
from tests.support.dashboard.users import ROOT, make_user, signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])

SECOND_NAME_URLS = "tests.support.dashboard.second_name_urls"


@pytest.mark.cases(ci=0)
def test_no_module_imports_the_first_name():
    """It may be the project's own package."""
    paths = [*(ROOT / "dashboard").rglob("*.py"), *(ROOT / "concord_dashboard").rglob("*.py")]
    absolute = re.compile(r"(from|import) dashboard\b")
    assert [
        f"{path}:{node.lineno}"
        for path in paths
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Import | ast.ImportFrom) and absolute.match(ast.unparse(node))
    ] == []


@pytest.mark.cases(ci=0)
def test_all_pages_render_without_the_projects_templates_static_files_or_admin(settings):
    settings.ROOT_URLCONF, settings.TEMPLATES = SECOND_NAME_URLS, []
    lock_scenes.every_state()
    counter_scenes.every_state()
    cache_scenes.every_state()
    message = queue_scenes.a_past(queue_scenes.every_state())
    observe(story := in_doubt())
    client = signed_in(make_user("root", is_superuser=True, is_staff=True))
    for page in (
        "",
        "workers/",
        "waits/",
        "interventions/",
        "transactions/",
        "ring/",
        "lab/",
        "locks/",
        "counters/",
        "queues/",
        "caches/",
        "verdicts/counter_history/",
        "caches/catalog/",
        "locks/redis/lock/stock:7",
        "counters/redis/stock:7",
        "queues/redis/emails",
        f"message/redis/{message}",
        f"transactions/{story.gid}/",
    ):
        response = client.get(f"/ops/concord/{page}")
        assert response.status_code == 200, page
        urls = re.findall(r'(?:href|src|action)="(/[^"]*)"', response.text)
        assert {url.startswith("/ops/concord/") for url in urls} == {True}, page
    assert client.get("/ops/concord/ring/?bare").status_code == 200
    assert signed_in(make_user("nobody")).get("/ops/concord/").status_code == 403


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("name", "urlconf", "prefix"),
    [("dashboard", "config.urls", "/"), ("concord_dashboard", SECOND_NAME_URLS, "/ops/concord/")],
)
def test_a_project_overrides_a_template(settings, tmp_path, name, urlconf, prefix):
    (tmp_path / name).mkdir()
    (tmp_path / name / "base.html").write_text(
        f'{{% extends "{name}/base.html" %}}{{% load static concord %}}'
        "{% block title %}Acme {% static 'logo.png' %} {{ 1000|thousands }}{% endblock %}"
    )
    (engine,) = settings.TEMPLATES
    settings.TEMPLATES = [engine | {"DIRS": [tmp_path, *engine["DIRS"]]}]
    settings.ROOT_URLCONF = urlconf

    assertContains(signed_in(viewer()).get(f"{prefix}locks/"), "<title>Acme /static/logo.png 1,000")


def test_a_panel_registered_under_the_first_name_is_shown(settings):
    settings.ROOT_URLCONF = SECOND_NAME_URLS
    panels.register("shared", "Shared panel", list)
    try:
        assertContains(signed_in(viewer()).get("/ops/concord/"), "Shared panel")
    finally:
        panels.unregister("shared")


def test_the_login_page_is_the_dashboards_own(settings):
    settings.ROOT_URLCONF, settings.LOGIN_URL = SECOND_NAME_URLS, "concord_dashboard:login"
    assertContains(Client().get("/ops/concord/", follow=True), "Sign in to Concord")


def test_missing_urls_are_reported(settings):
    assert [each.id for each in check_urls_included()] == ["concord.W171"]
    settings.PUBLIC_SCHEMA_URLCONF = SECOND_NAME_URLS
    assert check_urls_included() == []


@pytest.mark.cases(ci=0)
def test_listing_both_names_is_reported(tmp_path):
    create_project(tmp_path, "reports", 'INSTALLED_APPS += ["dashboard"]')
    assert "concord.W170" in check(tmp_path)


@pytest.mark.cases(ci=0)
def test_a_projects_own_dashboard_app_does_not_require_postgresql(tmp_path):
    on_sqlite = """
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db"}}
INSTALLED_APPS.remove("concord_dashboard")
"""
    create_project(tmp_path, "dashboard", on_sqlite)
    assert "no issues" in check(tmp_path)
