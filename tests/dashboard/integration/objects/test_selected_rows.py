"""Bulk actions, sorting and export in the lists of transactions, locks and counters."""

import json
import secrets
from http import HTTPStatus

import pytest
from django.test import Client

from coordination import distributed_transaction, lock
from coordination.models import Event
from dashboard.counters.table import TABLE as COUNTERS
from dashboard.lists import bulk_actions, pagination
from dashboard.locks.table import TABLE as LOCKS
from dashboard.transactions.table import TABLE as TRANSACTIONS
from tests.support.dashboard import counters
from tests.support.dashboard.locks import held, lock_operator, queued, record, save
from tests.support.dashboard.page_content import ERROR_BANNER
from tests.support.dashboard.transactions import Story, applying, in_doubt, many, observe
from tests.support.dashboard.users import operator, signed_in, viewer

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.cases(ci=0),
]

REASON = "the import hangs, ticket 3390"


def statuses(response):
    return {each.action.name: each.group for each in response.context["results"]}


@pytest.fixture
def acquired():
    """Return a function that acquires a real lock, and returns its name and token."""
    names = []

    def acquire():
        name = f"bulk:{secrets.token_hex(4)}"
        names.append(name)
        return name, lock(name, ttl=300, renew=False, using="redis").acquire(wait=0).token

    yield acquire
    for name in names:
        lock.force_release(name, using="redis", reason=REASON, actor="test")


def was_asked(name):
    return lock(name, using="redis").info().holders[0].revoked_at is not None


def release_form(tokens):
    holders = {f"redis lock {name}": str(token) for name, token in tokens.items()}
    return {"id": list(holders), "holders": json.dumps(holders), "reason": REASON}


def undecided():
    tx = distributed_transaction("held", deadline=120, wait=False)
    tx.enlist("bank.a.deposit", account=1, cents=5)
    tx.enlist("bank.b.deposit", account=2, cents=5)
    tx.submit()
    return tx.gid


def test_only_the_selected_transactions_are_retried():
    chosen, other, finished = undecided(), undecided(), Story().committed()
    observe(finished)
    form = {"id": [chosen, finished.gid, "<no id>"]}
    assert signed_in(viewer()).post("/transactions-retried/", form).status_code == 403
    client = signed_in(operator())
    assert ERROR_BANNER in client.post("/transactions-retried/", follow=True).text

    response = client.post("/transactions-retried/", form)

    assert statuses(response) == {chosen: "done", finished.gid: "skipped", "<no id>": "skipped"}
    retries = Event.objects.filter(kind="transaction.resolved", name__in=[chosen, other])
    assert [(each.name, each.data["actor"]) for each in retries] == [(chosen, "otto")]


def test_only_the_displayed_holders_of_the_selected_locks_are_asked(acquired):
    (seen, token), (changed, newer), (unseen, _), (other, other_token) = (
        acquired() for _ in "abcd"
    )
    form = release_form({changed: newer - 1, seen: token, unseen: "", other: other_token})
    form["id"].remove(f"redis lock {other}")

    response = signed_in(lock_operator()).post("/release-asked/", form)

    assert statuses(response) == {changed: "failed", seen: "done", unseen: "skipped"}
    assert "1 done, 1 skipped, 1 failed." in response.text
    assert [name for name in (seen, changed, unseen, other) if was_asked(name)] == [seen]


def test_a_bulk_release_request_needs_permission_a_reason_and_the_holders(acquired, monkeypatch):
    name, token = acquired()
    form, user = release_form({name: token}), lock_operator()
    strict = Client(enforce_csrf_checks=True)
    strict.force_login(user)
    for client in (signed_in(viewer()), strict):
        assert client.post("/release-asked/", form).status_code == HTTPStatus.FORBIDDEN
    client = signed_in(user)
    invalid = ({"reason": "short"}, {"holders": "[]"}, {"holders": "{"}, {"id": []}, {"id": "x"})
    for change in invalid:
        assert ERROR_BANNER in client.post("/release-asked/", form | change, follow=True).text
    monkeypatch.setattr(bulk_actions, "TIME_LIMIT_S", 0)
    assert "Not attempted" in client.post("/release-asked/", form).text
    assert not was_asked(name)


def test_locks_in_use_come_before_free_ones():
    save(
        record("a-free"),
        record("m-held", holders=[held("web", 7)]),
        record("z-wanted", holders=[held("web", 8)], waiters=[queued("w")]),
    )
    response = signed_in(viewer()).get("/locks/")
    assert [item.row.name for item in response.context["rows"]] == ["z-wanted", "m-held", "a-free"]
    assert "last token" not in response.text


def test_every_sort_pages_through_all_rows_and_exports_them(monkeypatch):
    monkeypatch.setattr(pagination, "PAGE_ROWS", 2)
    observe(*many(2), in_doubt(), applying())
    save(*(record(f"n{i}", holders=[held("web", i + 1)] * (i % 2)) for i in range(4)))
    for i, height in enumerate((0, 90, 30, 0)):
        counters.record(f"n{i}", -i, rates=counters.waves(height, phase=12) if height else [])
    client = signed_in(viewer())

    def exported(url, **query):
        return client.get(url, query | {"format": "json"}).json()["rows"]

    # This comes first, because the rates fall to zero within a minute.
    assert [row["name"] for row in exported("/counters/", sort="-rate")][:2] == ["n1", "n2"]
    for url, table in (
        ("/transactions/", TRANSACTIONS),
        ("/locks/", LOCKS),
        ("/counters/", COUNTERS),
    ):
        for column in table.sorts:
            first = client.get(url, {"sort": f"-{column.key}"}).context
            second = client.get(first["older"]).context
            assert len({item.row.id for item in (*first["rows"], *second["rows"])}) == 4, column.key
        assert len(exported(url, q="since:1h")) == 4
        assert exported(url, q="until:1h") == []
    longest = [row["state"] for row in exported("/transactions/", sort="-duration")]
    assert longest[:2] == ["in_doubt", "applying"]
    suggested = client.get("/transactions/", {"suggest": "participant", "text": "dep"}).json()
    assert suggested == {"values": ["bank.b.deposit"]}
