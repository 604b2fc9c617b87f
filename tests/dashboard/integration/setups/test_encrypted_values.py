"""The pages of encrypted tasks and messages, with their key and after it was removed."""

import secrets

import pytest
from django.db import transaction

from coordination import queue
from coordination.health.probes import value_locations
from dashboard.format.links import message_url, queue_url
from tests.support.celery_outbox.in_process import states, sweep
from tests.support.dashboard.screens import REASON
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import observe_once
from tests.support.queues.encryption import use_keys
from tests.support.security import dumps
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]

# Random, so that no traceback shows them as source code.
ORDER, PASSWORD = f"order-{secrets.token_hex(4)}", secrets.token_hex(8)


def test_a_failed_celery_task(ada, shop, settings, monkeypatch, encrypting_packages):
    use_keys(settings, "k1")
    stock = []

    @shop.task(name="shop.ship")
    def ship(order, password):
        stock.remove(order)

    with transaction.atomic():
        task_id = ship.delay(ORDER, password=PASSWORD).id
    shop.run()
    until(lambda: states() == ["failed"])
    address = f"/celery-tasks/{task_id}/"
    assert ORDER.encode() not in dumps.of_postgresql("default")

    page = ada.open(address)
    assert (ORDER in page.text(), PASSWORD in page.html) == (True, False)
    assert PASSWORD in ada.post("/reveal/celery_task", name=task_id, reason=REASON).html

    use_keys(settings, "k2")
    monkeypatch.setattr(value_locations, "PACKAGES", encrypting_packages)
    page, listed = ada.open(address), ada.open("/celery-tasks/")
    assert "cannot be read" in page.text()
    assert "not kept" not in listed.text(listed.row(task_id))
    assert ORDER not in page.html + listed.html
    until(lambda: "k1" in ada.open("/").text("#problems"))

    use_keys(settings, "k2", "k1")
    stock.append(ORDER)
    ada.post("/celery-tasks/confirm-resend", matching="state:failed").submit()
    sweep()
    shop.run()
    until(lambda: ada.open(address).text("h1 .st") == "Succeeded")
    assert stock == []


@pytest.mark.parametrize("store", ["redis", "database"])
def test_a_dead_letter(ada, settings, store):
    use_keys(settings, "k1")
    mail = queue(f"mail:{secrets.token_hex(4)}", using=store)
    message_id = mail.publish({"order": ORDER, "password": PASSWORD})
    mail.reject(mail.reserve(wait=30), error="550 no such user")
    observe_once()
    dead_letters = queue_url(store, mail.name, route="dead-letters")

    def pages():
        return ada.open(dead_letters), ada.open(message_url(store, message_id, queue=mail.name))

    listed, page = pages()
    assert (ORDER in page.text(), PASSWORD in listed.html + page.html) == (True, False)

    use_keys(settings, "k2")
    listed, page = pages()
    assert len(listed.texts("#rows tr")) == 1
    assert ORDER not in listed.html + page.html
    assert "k1" in page.text()
