"""The top bar and the palette find pages, and objects by name or id."""

from http import HTTPStatus

import pytest
from django.utils import timezone

from coordination.health.records import Incident
from coordination.health.types import Cause
from tests.support.dashboard import caches, counters, locks, queues, workers
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


@pytest.fixture
def worker():
    workers.tell("zeta@app-1", "bank.prepare")
    yield
    workers.forget_workers()


def test_every_kind_of_object_is_found(worker):
    observe(story := Story(name="zeta.pay", key="invoice-88197").committed())
    locks.save(locks.record("zeta:1", holders=[locks.held("billing-7", 3)]))
    counters.record("zeta:2", 1)
    caches.record("zeta3")
    message = queues.message(queues.record("zeta4"), "ready").message
    incident = Incident.objects.create(
        cause=next(iter(Cause)), subject="zeta5", status="down", started_at=timezone.now()
    )
    client = signed_in(viewer())

    found = client.get("/find.json", {"q": "ZETA"}).json()["results"]
    kinds = {"Transactions", "Lock", "Counter", "Cache", "Queue", "Worker", "Incident"}
    assert {each["kind"] for each in found} == kinds
    page = client.get("/find", {"q": "zeta"}).text
    for each in found:
        assert f'href="{each["url"]}"' in page

    transaction = f"/transactions/{story.gid}/"
    for text, url in {
        "workers": "/workers/",
        " Dead letters\n": "/queues/",
        f'"{story.gid.upper()}"': transaction,
        story.gid[-6:]: transaction,
        f"cc:{story.gid}:1": transaction,
        "invoice-88197": transaction,
        message: f"/message/redis/{message}",
        "zeta:1": "/locks/redis/lock/zeta:1",
        "billing-7": "/locks/?q=%22billing-7%22",
        "state:held": "/locks/?q=state%3Aheld",
        f"#{incident.pk}": f"/incidents/{incident.pk}/",
    }.items():
        assert client.get("/find", {"q": text}).get("Location") == url, text


@pytest.mark.cases(ci=0)
def test_a_search_without_a_match_says_so():
    client = signed_in(viewer())
    for text in ("nothing-like-it", "q\0q", "%_\\", '"', "9" * 600, "<img src=x>"):
        response = client.get("/find", {"q": text})
        assert response.status_code == HTTPStatus.OK
        assert "No results" in response.text
        assert "<img src=x>" not in response.text
    for each in client.get("/find.json").json()["results"]:
        assert client.get(each["url"], follow=True).status_code == HTTPStatus.OK, each
