"""What a caller's rows contain, and which statements save them."""

import pytest
from django.db import transaction

from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections import celery_addresses
from tests.support.celery_outbox.in_process import as_in_production, shop
from tests.support.transactions.ledger import execute

__all__ = ["as_in_production", "shop"]
pytestmark = [pytest.mark.django_db(transaction=True, databases="__all__"), pytest.mark.core]


def test_every_row_names_its_broker(shop, as_in_production):
    shop.echo.delay("outside")
    with transaction.atomic():
        for number in range(3):
            shop.echo.delay(number)

    brokers = CeleryMessage.objects.values_list("broker", flat=True)
    assert list(brokers) == [celery_addresses.of_app(shop.app)] * 4


def test_previous_release_still_saves_its_rows():
    call = "SELECT concord_celery_save('id', 'node', 'task id', 'task', 0, 'queue', 0, '', 0, 0, 0)"

    assert execute("default", call) == [(True,)]
    assert CeleryMessage.objects.get().broker == ""


def test_no_column_has_a_second_index_for_like():
    indexes = "SELECT indexname FROM pg_indexes WHERE tablename = 'concord_celery_message'"

    assert [name for (name,) in execute("default", indexes) if name.endswith("_like")] == []
