"""A failed task's secrets are masked before any cut, whatever the task did to its arguments."""

import pytest
from django.db import transaction
from kombu import serialization

from coordination.celery_outbox import stored_failures
from tests.support.celery_outbox.stopped_clocks import row
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CASES = {
    "whole": ("Zq-plum", 0),
    "across the cut": ("Zq-plum", 1_986),
    "longer than the cut": ("".join(f"Zq{line:02}{'abcdefghi' * 6} " for line in range(60)), 0),
    "with NUL": ("Zq\0plum", 0),
}


@pytest.mark.parametrize("serializer", ["json", "pickle"])
@pytest.mark.parametrize(("number", "filler"), CASES.values(), ids=CASES)
def test_hidden_argument_is_masked(worker, shop, monkeypatch, serializer, number, filler):
    monkeypatch.setattr(serialization.registry, "_disabled_content_types", set())
    shop.app.conf.accept_content = ["json", "pickle"]

    @shop.task(name="shop.charge")
    def charge(order):
        raise ValueError("." * filler + order.pop("number"))

    with transaction.atomic():
        options = {"task_id": "task", "argsrepr": "(an order)", "serializer": serializer}
        charge.apply_async([{"number": number}], **options)
    worker.flush()
    worker.receive()
    worker.settle()
    worker.jobs["task"].finish()
    worker.settle()

    stored = stored_failures.from_column(row("task").failure, row("task").id).traceback
    assert "ValueError" in stored
    assert "Zq" not in stored
