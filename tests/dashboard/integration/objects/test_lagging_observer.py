"""The pages of an object while the observer is behind: after an action, or when it has stopped."""

import re
import secrets

import pytest

from coordination import distributed_transaction, lock
from dashboard.format.links import counter_url, lock_url
from tests.support.dashboard import counters
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.locks import grant, held, lock_operator, record, save
from tests.support.dashboard.page_content import compact
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import operator, signed_in, viewer

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.cases(ci=0),
]

REASON = "the worker is gone, ticket 3390"


def badge(response):
    return re.sub("<.*?>", "", re.search('id="pill">(.*?)</h1>', compact(response.text))[1])


def test_a_resolved_transaction_is_not_shown_as_undecided():
    tx = distributed_transaction("held", deadline=120, wait=False)
    tx.enlist("bank.a.deposit", account=1, cents=5)
    tx.enlist("bank.b.deposit", account=2, cents=5)
    tx.submit()
    observe()
    client, form = signed_in(operator()), {"outcome": "aborted", "confirm": tx.gid[-6:]}

    page = client.post(f"/transactions/{tx.gid}/resolve", form | {"reason": REASON}, follow=True)

    assert badge(page) == "Updating"
    assert "The decision is abort." in page.text
    assert 'id="resolve-submit"' not in page.text
    observe()
    assert badge(client.get(f"/transactions/{tx.gid}/")) in {"Aborted", "Rolling back"}


def test_a_force_released_lock_is_not_shown_as_held():
    name = f"page:{secrets.token_hex(4)}"
    token = lock(name, ttl=120, renew=False, using="redis").acquire(wait=0).token
    made = record(name, holders=[held("web", token, left_s=120)])
    save(made)
    grant(made, token, "web", ago_s=1)
    client = signed_in(lock_operator())
    form = {"tokens": str(token), "confirm": str(token)[-6:], "reason": REASON}

    page = client.post(lock_url("redis", "lock", name, route="lock-force"), form, follow=True)

    assert badge(page) == "Updating"
    assert [status for _, status, _ in page.context["past"]] == ["forced"]
    assert page.context["disabled_reasons"]["force"]
    save(record(name, holders=[held("next", token + 1, left_s=120)]))
    assert badge(client.get(lock_url("redis", "lock", name))) == "Held"


def test_an_adjusted_counter_shows_its_new_value():
    counters.count("a", 5)
    client, form = signed_in(counters.counter_operator()), {"amount": "-2", "reason": REASON}

    page = client.post(counter_url("database", "a", route="counter-adjust"), form, follow=True)

    assert (badge(page), page.context["row"].value) == ("Updating", 3)
    counters.count("a", 4)
    page = client.get(counter_url("database", "a"))
    assert badge(page) != "Updating"
    assert page.context["row"].value == 7


def test_no_state_is_derived_from_the_time_after_the_observer_stopped():
    story = Story(ago_s=600).voted(1)
    observe(story)
    save(record("a", holders=[held("web", 7, ago_s=1_000, left_s=-300)]))
    client = signed_in(viewer())
    pages = (f"/transactions/{story.gid}/", "/locks/redis/lock/a")
    assert [badge(client.get(url)) for url in pages] == ["In doubt", "Lease expired"]
    assert "Stuck" in listed_rows(client.get("/transactions/").text)

    stop_observer(ago_s=900)

    assert [badge(client.get(url)) for url in pages] == ["Voting", "Held"]
    assert "Stuck" not in listed_rows(client.get("/transactions/").text)
    assert "<span>unknown</span>" in client.get("/locks/").text


def listed_rows(html):
    """Return a list's rows. The page also has the row template, with the texts of every case."""
    return html.split('<tbody id="rows">')[1].partition("</tbody>")[0]
