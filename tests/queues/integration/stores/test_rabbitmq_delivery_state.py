"""The attempts, leases and completion of RabbitMQ messages, as kept in a real Redis."""

import secrets

import pytest

from coordination import conf, registry
from coordination.queues.core.types import SettleAction
from coordination.queues.stores.rabbitmq.delivery_state import (
    AttemptOutcome,
    AttemptRef,
    AttemptStart,
    DeliveredCopy,
    Disposition,
    delayed_copy_id,
)
from coordination.queues.stores.rabbitmq.redis_delivery_state import RedisDeliveryState, record_key
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.cases(newest="all")

DAY_MS = 86_400_000
LEASE_MS = 30_000


@pytest.fixture
def ledger() -> RedisDeliveryState:
    return RedisDeliveryState(registry.redis_store("redis"), alias="rabbitmq")


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(4)}"


def start_attempt(
    ledger: RedisDeliveryState,
    name: str,
    copy: str = "a",
    *,
    op: str = "op",
    lease_ms: int = LEASE_MS,
) -> AttemptStart:
    messages = [DeliveredCopy("id", copy)]
    (start,) = ledger.start_attempts(
        name, messages, op=op, max_attempts=0, lease_ms=lease_ms, deadline_ms=None
    )
    return start


def extended(ledger: RedisDeliveryState, name: str, *, lease_ms: int) -> bool:
    attempt = AttemptRef("id", 1, "op")
    (good,) = ledger.extend(name, [attempt], lease_ms=lease_ms, deadline_ms=None)
    return good


def settled(ledger: RedisDeliveryState, name: str, outcome: AttemptOutcome) -> bool:
    (good,) = ledger.settle(name, [outcome], op=secrets.token_hex(4), deadline_ms=None)
    return good


def record_ttl_ms(name: str) -> int:
    key = f"concord:{{rabbitmq:rabbitmq:{name}}}:message:id"
    kept: int = registry.redis_store("redis").call("PTTL", key)
    return kept


@pytest.mark.parametrize("ended", [False, True])
def test_completion_is_remembered_for_op_id_ttl(
    ledger: RedisDeliveryState, name: str, ended: bool
) -> None:
    start_attempt(ledger, name)
    if ended:
        ledger.mark_done(name, ["id"], op="op")
    else:
        assert settled(ledger, name, AttemptOutcome("id", 1, "op", SettleAction.ACK))
    assert record_ttl_ms(name) > conf.current().op_id_ttl_ms - 60_000
    assert start_attempt(ledger, name).disposition is Disposition.DONE


@pytest.mark.parametrize("ended", [False, True])
def test_record_outlives_the_longest_delay(
    ledger: RedisDeliveryState, name: str, ended: bool
) -> None:
    start_attempt(ledger, name)
    assert settled(ledger, name, AttemptOutcome("id", 1, "op", SettleAction.RETRY, "", 30 * DAY_MS))
    assert record_ttl_ms(name) > 30 * DAY_MS
    assert start_attempt(ledger, name, delayed_copy_id(1, "op"), op="next").attempts == 2
    assert record_ttl_ms(name) > 30 * DAY_MS
    if ended:
        ledger.mark_done(name, ["id"], op="next")
    else:
        assert settled(ledger, name, AttemptOutcome("id", 2, "next", SettleAction.ACK))
    assert record_ttl_ms(name) > 30 * DAY_MS
    assert start_attempt(ledger, name, "a").disposition is Disposition.DONE


def test_only_the_delayed_copy_starts_before_the_due_time(
    ledger: RedisDeliveryState, name: str
) -> None:
    start_attempt(ledger, name, "a")
    assert settled(ledger, name, AttemptOutcome("id", 1, "op", SettleAction.RETRY, "", 60_000))
    assert ledger.count_delayed(name) == 1
    # The original copy, a duplicate of it, and one from another program.
    for copy in ("a", "b", ""):
        early = start_attempt(ledger, name, copy, op="next")
        assert (early.disposition, early.reserved_by, early.attempts) == (
            Disposition.EARLY,
            "op",
            1,
        )
        assert 50_000 < early.left_ms <= 60_000
    assert ledger.count_delayed(name) == 1
    # The delayed copy has already waited on the broker, whatever Redis's clock says.
    start = start_attempt(ledger, name, delayed_copy_id(1, "op"), op="next")
    assert (start.disposition, start.attempts, start.suspect) == (Disposition.STARTED, 2, False)
    assert ledger.count_delayed(name) == 0


def test_any_copy_starts_after_the_due_time(ledger: RedisDeliveryState, name: str) -> None:
    start_attempt(ledger, name, "a")
    assert settled(ledger, name, AttemptOutcome("id", 1, "op", SettleAction.RETRY, "", 100))
    until(lambda: start_attempt(ledger, name, "a", op="next").disposition is Disposition.STARTED)


def test_copy_is_a_duplicate_while_another_is_leased(ledger: RedisDeliveryState, name: str) -> None:
    assert start_attempt(ledger, name, "a").disposition is Disposition.STARTED
    assert start_attempt(ledger, name, "b", op="other").disposition is Disposition.DUPLICATE
    assert start_attempt(ledger, name, "b").disposition is Disposition.DUPLICATE
    again = start_attempt(ledger, name, "a")  # the same call
    assert (again.disposition, again.attempts, again.suspect) == (Disposition.STARTED, 1, False)
    assert settled(ledger, name, AttemptOutcome("id", 1, "op", SettleAction.RELEASE))
    assert start_attempt(ledger, name, "b", op="third").attempts == 1


def test_redelivery_starts_only_after_the_lease_expires(
    ledger: RedisDeliveryState, name: str
) -> None:
    start_attempt(ledger, name, lease_ms=100)
    assert extended(ledger, name, lease_ms=LEASE_MS)
    pass_time(0.15)
    held = start_attempt(ledger, name, op="other")
    assert (held.disposition, held.attempts) == (Disposition.LEASED, 1)
    assert 0 < held.left_ms <= LEASE_MS
    assert extended(ledger, name, lease_ms=50)
    until(lambda: start_attempt(ledger, name, op="other").disposition is not Disposition.LEASED)
    again = start_attempt(ledger, name, op="other")
    assert (again.disposition, again.attempts, again.suspect) == (Disposition.STARTED, 2, True)
    assert not extended(ledger, name, lease_ms=LEASE_MS)


def test_settled_attempt_cannot_be_extended(ledger: RedisDeliveryState, name: str) -> None:
    start_attempt(ledger, name)
    assert settled(ledger, name, AttemptOutcome("id", 1, "op", SettleAction.RETRY))
    assert not extended(ledger, name, lease_ms=LEASE_MS)
    assert start_attempt(ledger, name, op="next").attempts == 2


def test_copy_is_no_duplicate_after_the_other_lease_expires(
    ledger: RedisDeliveryState, name: str
) -> None:
    """The other copy may have been deleted with its queue, and would never be redelivered."""
    start_attempt(ledger, name, "a", lease_ms=50)
    until(
        lambda: (
            start_attempt(ledger, name, "b", op="other").disposition is not Disposition.DUPLICATE
        )
    )
    assert start_attempt(ledger, name, "b", op="other").attempts == 2


def test_op_id_keeps_its_first_digest(ledger: RedisDeliveryState, name: str) -> None:
    for content in ("first", "second", "first"):
        assert ledger.first_digest(name, "op", content, 60_000, deadline_ms=None) == "first"
    assert (
        ledger.first_digest(f"{name}:other", "op", "second", 60_000, deadline_ms=None) == "second"
    )


def test_redriven_message_stays_completed_until_its_delayed_copy_is_due(ledger, name):
    start_attempt(ledger, name)
    retry = AttemptOutcome("id", 1, "op", SettleAction.RETRY, delay_ms=20 * DAY_MS)
    assert settled(ledger, name, retry)
    ledger.mark_done(name, ["id"], op="died")
    ledger.reset_attempts(name, ["id"])

    assert start_attempt(ledger, name, "redriven", op="next").attempts == 1
    ledger.mark_done(name, ["id"], op="died again")

    kept_ms = registry.redis_store("redis").call("PTTL", record_key("rabbitmq", name, "id"))
    assert kept_ms > 20 * DAY_MS
