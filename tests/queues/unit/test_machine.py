"""The retry and dead-letter rules, and queue declarations."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.exceptions import InvalidArgument
from coordination.queues.core import declarations, retry_rules
from coordination.queues.core.types import Declaration, SettleAction

DEFAULTS = {"visibility_ms": 30_000, "max_attempts": 3}
QUEUE = declarations.initial("emails", {}, defaults=DEFAULTS)
FOR_EVER = declarations.initial("emails.dlq", {}, defaults=DEFAULTS)


@given(attempts=st.integers(1, 100), uniform=st.floats(0, 1, exclude_max=True))
def test_only_the_last_attempt_dead_letters(attempts: int, uniform: float) -> None:
    settled = retry_rules.after_failure(
        QUEUE, f"{attempts}.op.id", base_ms=1_000, cap_ms=60_000, uniform=uniform
    )
    assert (settled.action is SettleAction.DEAD) == (attempts >= 3)
    assert 500 <= settled.delay_ms <= 60_000
    assert (retry_rules.after_lease_expiry(QUEUE, attempts) is SettleAction.DEAD) == (attempts >= 3)


@given(attempts=st.integers(1, 10_000))
def test_queue_without_dead_letter_queue_always_retries(attempts: int) -> None:
    receipt = f"{attempts}.op.id"
    failed = retry_rules.after_failure(FOR_EVER, receipt, base_ms=1, cap_ms=10, uniform=0.5)
    assert failed.action is retry_rules.after_lease_expiry(FOR_EVER, attempts) is SettleAction.RETRY
    rejected = retry_rules.after_rejection(FOR_EVER, receipt, cap_ms=10)
    assert (rejected.action, rejected.delay_ms) == (SettleAction.RETRY, 10)


def test_requested_delay_overrides_backoff() -> None:
    settled = retry_rules.after_failure(
        QUEUE, "1.op.id", error="x" * 1_000, delay_ms=7, base_ms=1_000, cap_ms=1_000, uniform=0
    )
    assert settled[:4] == ("1.op.id", SettleAction.RETRY, 7, "x" * retry_rules.ERROR_LENGTH_MAX)
    assert retry_rules.after_rejection(QUEUE, "1.op.id", cap_ms=1).action is SettleAction.DEAD


@pytest.mark.parametrize("receipt", ["", "1", "1.", "x.y.z", "-1.a.b", None, 5])
def test_malformed_receipt_is_rejected(receipt: str) -> None:
    with pytest.raises(InvalidArgument):
        retry_rules.attempts_of(receipt)


def test_later_options_must_match_the_first_declaration() -> None:
    assert (
        Declaration(
            name="emails",
            visibility_ms=30_000,
            max_attempts=3,
            dead_letter="emails.dlq",
            max_length=None,
        )
        == QUEUE
    )
    assert FOR_EVER.dead_letter is None
    assert declarations.require_match(QUEUE, {"max_attempts": 3}, store="redis") is QUEUE
    with pytest.raises(InvalidArgument, match=r"visibility=30, not 5\. Omit visibility"):
        declarations.require_match(QUEUE, {"visibility_ms": 5_000}, store="redis")
    assert declarations.with_changes(QUEUE.saved, {"max_length": 5}).values["max_length"] == 5


def test_declaration_round_trips_through_its_fields() -> None:
    fields = declarations.to_fields(QUEUE) | {"of_a_later_version": 1}
    assert declarations.from_fields(fields) == QUEUE.saved
