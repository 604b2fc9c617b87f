"""While the coordinator's database is down, pages answer with status 503 and name the cause."""

import logging

import pytest
from django.db import connection
from django.test import Client

from tests.support.connections.database_outage import database_outage
from tests.support.dashboard.users import PASSWORD, make_user, signed_in

pytestmark = pytest.mark.django_db(transaction=True)

PAGES = ("/", "/login/", "/incidents/1/", "/feed.json", "/admin/coordination/transaction/")


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("kind", "is_atomic"), [("stopped", False), ("stopped", True), ("frozen", False)]
)
def test_pages_name_the_outage_but_no_address(kind, is_atomic, monkeypatch, caplog):
    admin = signed_in(make_user("root", is_staff=True, is_superuser=True))
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", is_atomic)
    with database_outage(kind), monkeypatch.context() as patch:
        patch.setattr("coordination.base.admin.outage_page.PING_S", 0.05)
        pages = [client.get(url) for url in PAGES for client in (admin, Client())]

    for page in pages:
        assert (page.status_code, page["Retry-After"]) == (503, "10")
        assert "The database is unreachable" in page.text
        assert "127.0.0.1" not in page.text
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]
    assert admin.get(PAGES[-1]).status_code == 200


@pytest.mark.cases(ci=0)
def test_login_names_a_database_that_rejects_writes():
    make_user("otto", is_superuser=True)
    with database_outage("read-only"):
        page = Client().post("/login/", {"username": "otto", "password": PASSWORD})

    assert page.status_code == 503
    assert "The database rejects writes" in page.text


def test_connection_from_before_a_restart_is_replaced():
    connection.ensure_connection()
    connection.connection.close()

    assert Client().get("/login/").status_code == 200


@pytest.mark.cases(ci=0)
def test_a_signed_in_user_needs_no_ping(monkeypatch):
    client = signed_in(make_user("root", is_superuser=True))
    monkeypatch.setattr(connection, "is_usable", lambda: pytest.fail("the database was pinged"))

    assert client.get("/incidents/").status_code == 200
