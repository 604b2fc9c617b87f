"""The options of `queue()` reach the store through the outbox and through `tx.publish()`."""

import secrets

import pytest
from django.db import transaction

from coordination import distributed_transaction, queue
from coordination.queues.core.declarations import values_of
from tests.support.databases import ALIASES
from tests.support.queues.consumption import one


def through_outbox(target):
    with transaction.atomic():
        target.publish("carried")


def through_transaction(target):
    with distributed_transaction("order") as tx:
        tx.publish(target, "carried")


pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.parametrize("publish", [through_outbox, through_transaction]),
]


@pytest.fixture
def name():
    return f"test:{secrets.token_hex(6)}"


def test_every_option_is_saved(name, publish):
    limits = {"max_attempts": 9, "dead_letter": f"{name}.failed", "max_length": 11}
    publish(queue(name, using="redis", visibility=77, backoff=2.007, backoff_max=90, **limits))

    durations = {"visibility_ms": 77_000, "backoff_ms": 2_007, "backoff_max_ms": 90_000}
    assert values_of(queue(name, using="redis").declared) == limits | durations


def test_conflicting_backoff_is_logged_and_holds_no_message_back(name, publish, caplog):
    existing = queue(name, using="redis")
    existing.redeclare(backoff=5)

    publish(queue(name, using="redis", backoff=30))

    assert one(existing).body == "carried"
    assert existing.declared.backoff_ms == 5_000
    assert "backoff=5, not 30" in caplog.text
