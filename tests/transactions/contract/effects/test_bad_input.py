"""`tx.publish` and `tx.add` reject bad input immediately and change nothing."""

import math
from datetime import UTC, datetime
from typing import Any

import pytest
from django.db import transaction

from coordination import counter, distributed_transaction, queue
from coordination.exceptions import InvalidArgument, InvalidName, NotSupportedByStore
from coordination.transactions.branches.nested_enlistment import BRANCHES_MAX
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
NOW = datetime.now(UTC)


@pytest.mark.parametrize(
    ("body", "options", "error"),
    [
        (object(), {}, InvalidArgument),
        (math.nan, {}, InvalidArgument),
        ("x" * 300_000, {}, InvalidArgument),
        ("x", {"prioritty": 1}, InvalidArgument),
        ("x", {"priority": 10}, InvalidArgument),
        ("x", {"delay": -1}, InvalidArgument),
        ("x", {"delay": 1, "eta": NOW}, InvalidArgument),
        ("x", {"headers": {1: 2}}, InvalidArgument),
        ("x", {"group": "a*"}, InvalidName),
        ("x", {"using": "nowhere"}, InvalidArgument),
    ],
)
def test_invalid_message_is_rejected(
    body: Any, options: dict[str, Any], error: type[Exception]
) -> None:
    tx = distributed_transaction("bad")

    with pytest.raises(error):
        tx.publish("emails", body, **options)
    with pytest.raises(InvalidArgument, match="empty"):
        tx.submit()


@pytest.mark.parametrize(
    ("amount", "options", "error"),
    [
        (1.0, {}, InvalidArgument),
        (True, {}, InvalidArgument),
        ("1", {}, InvalidArgument),
        (2**53, {}, InvalidArgument),
        (1, {"minimum": 2, "initial": 1}, InvalidArgument),
        (1, {"shards": 2, "maximum": 9}, NotSupportedByStore),
        (1, {"using": "nowhere"}, InvalidArgument),
    ],
)
def test_invalid_amount_is_rejected(
    amount: Any, options: dict[str, Any], error: type[Exception]
) -> None:
    tx = distributed_transaction("bad")

    with pytest.raises(error):
        tx.add("sold", amount, **options)
    with pytest.raises(InvalidArgument, match="empty"):
        tx.submit()


def test_rejected_effect_leaves_earlier_effects_intact(rabbitmq_queues: str) -> None:
    tx = distributed_transaction("half")
    tx.add("half:a", 2, using="redis")
    tx.publish("half.q", "good", using="redis")

    with pytest.raises(InvalidArgument):
        tx.add("half:a", 2**53 - 1, using="redis")
    with pytest.raises(InvalidArgument, match="different options"):
        tx.add("half:a", 1, using="redis", minimum=0)
    with pytest.raises(InvalidArgument):
        tx.publish("half.q", object(), using="redis")
    with pytest.raises(NotSupportedByStore):
        tx.publish("half.q", "x", using=rabbitmq_queues, priority=1)
    tx.submit()

    assert tx.result(until="applied") == "committed"
    assert counter("half:a", using="redis").get() == 2
    (taken,) = queue("half.q", using="redis").reserve(10)
    assert taken.body == "good"
    taken.ack()
    counter("half:a", using="redis").reset()


def test_options_are_rejected_with_a_queue_or_counter_object() -> None:
    tx = distributed_transaction("twice")

    with pytest.raises(InvalidArgument, match="cannot be combined"):
        tx.add(counter("a", using="redis"), 1, minimum=0)
    with pytest.raises(InvalidArgument, match="cannot be combined"):
        tx.publish(queue("a", using="redis"), 1, using="redis")


def test_effect_is_rejected_inside_atomic_of_the_stores_database() -> None:
    tx = distributed_transaction("inside")

    with transaction.atomic(), pytest.raises(InvalidArgument, match="atomic"):
        tx.add("a", using="database")
    with pytest.raises(InvalidArgument, match="empty"):
        tx.submit()


def test_effects_count_towards_the_branch_limit() -> None:
    tx = distributed_transaction("many")
    for number in range(BRANCHES_MAX):
        tx.add(f"many:{number}", using="redis")

    tx.add("many:0", using="redis")
    with pytest.raises(InvalidArgument, match="at most"):
        tx.publish("many", 1, using="redis")


def test_conflicting_queue_declaration_votes_no_with_the_reason() -> None:
    queue("declared.so", using="redis", max_length=3).publish(1)
    tx = distributed_transaction("otherwise")
    tx.publish(queue("declared.so", using="redis", max_length=4), 1)
    tx.submit()

    assert tx.result(until="applied") == "aborted"
    queue("declared.so", using="redis").purge(actor="a test", reason="for the next run")
