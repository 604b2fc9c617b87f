"""The pages while the server of `bank_b` is cut off, and the other databases work."""

from contextlib import contextmanager

import pytest
from django.db import connections

from tests.support.celery_rows import states, store_messages
from tests.support.connections.unreliable_proxy import UnreliableProxy
from tests.support.dashboard.screens import REASON, results
from tests.support.databases import ALIASES, switch_database
from tests.support.observing.observer_steps import observe_once
from tests.support.transactions.block.abandoned_commits import DECIDED, abandon
from tests.support.transactions.ledger import prepared

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]


@contextmanager
def bank_b_down():
    entry = connections["bank_b"].settings_dict
    port = entry["PORT"]
    with UnreliableProxy(int(port)) as proxy, proxy.refusing():
        entry["PORT"] = proxy.port
        try:
            switch_database("bank_b", entry["NAME"])
            yield
        finally:
            entry["PORT"] = port
            switch_database("bank_b", entry["NAME"])


@pytest.fixture
def tasks(celery_outbox, transactional_db):
    for using in ("bank_a", "bank_b"):
        store_messages("held", task_id=f"order-in-{using}", using=using)


def test_a_commit_waits_for_the_database_until_it_is_back(ada, ledgers, tmp_path):
    address = f"/transactions/{abandon(DECIDED, tmp_path)}/"

    with bank_b_down():
        observe_once()
        overview, commit = ada.open("/"), ada.open(address)
        verdict = ada.open("/verdicts/atomicity/")
        retried = ada.post(f"{address}retry", reason=REASON)

    assert overview.text("h1") == "Down: The database bank_b is unreachable"
    assert "cannot see bank_b" in verdict.text()
    assert "'bank_b' is unreachable" in commit.text()
    assert "ok" not in commit.colours("h1 .st") + verdict.colours("h1 .st")
    assert (retried.message[0], len(prepared("bank_b"))) == ("bad", 1)

    assert ada.post(f"{address}retry", reason=REASON).message[0] == "ok"
    assert (results()[0] != "done", results()[1], prepared("bank_b")) == (True, "done", [])


def test_lists_and_dialogs_name_the_database_that_they_leave_out(ada, tasks):
    with bank_b_down():
        listed, summary = ada.open("/celery-tasks/"), ada.open("/celery-summary/")
        dialog = ada.post("/celery-tasks/confirm-discard", matching="state:held")
        dialog.submit()

    assert all("left out: bank_b." in each.html for each in (listed, summary, dialog))
    assert listed.texts("#rows tr") == [listed.text(listed.row("order-in-bank_a"))]
    assert (states("bank_a"), states("bank_b")) == (["discarded"], ["held"])


def test_an_action_that_the_outage_stops_has_failed(ada, tasks):
    dialog = ada.post("/celery-tasks/confirm-discard", matching="order-in-bank_b")

    with bank_b_down():
        colour, text = dialog.submit().message

    assert (colour, "bank_b" in text, states("bank_b")) == ("bad", True, ["held"])
    assert results() == ["failed"]


@pytest.mark.parametrize(
    "address",
    ["/celery-tasks/order-in-bank_b/", "/admin/coordination/celerymessage/?database=bank_b"],
)
def test_a_page_that_needs_the_database_names_the_outage_until_it_is_back(ada, tasks, address):
    with bank_b_down():
        page = ada.open(address, status=503)

    assert page.texts("h1")[-1] == "One of the project's databases cannot be read"
    assert "shop.send" in ada.open(address).html


def test_the_search_says_that_results_may_be_missing(ada, tasks):
    with bank_b_down():
        assert "results may be missing" in ada.open("/find", q="order-in-bank_b").text()

    assert "shop.send" in ada.open("/find", q="order-in-bank_b").text()
