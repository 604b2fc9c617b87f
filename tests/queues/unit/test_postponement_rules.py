"""What postpones a message, for how long, and when health names it."""

import pickle
from datetime import timedelta

import pytest

from coordination import InvalidArgument, LockTimeout, Postpone, Reject
from coordination.kernel.handler_signals import is_rejection, requested_delay_ms
from coordination.locks.client.retry_pacing import postponement_ms
from coordination.queues.core.outage_rules import (
    ErrorFacts,
    NextStep,
    OutageRecord,
    ServerRef,
    after_error,
    prolonged,
)
from coordination.queues.core.postponement_rules import PostponedMessage


@pytest.mark.parametrize(
    "delay", [float("-inf"), None, True, "soon", float("nan"), timedelta(days=31)]
)
def test_invalid_delay_is_refused(delay):
    with pytest.raises(InvalidArgument, match="Postpone's delay must be"):
        Postpone(delay)


def test_exceptions_survive_pickling():
    sent = [Postpone(delay=timedelta(minutes=1)), Reject(reason="why")]
    postpone, reject = pickle.loads(pickle.dumps(sent))  # noqa: S301
    assert (postpone.delay, reject.reason) == (60, "why")


def test_group_postpones_only_if_every_member_does():
    assert requested_delay_ms(ExceptionGroup("", [Postpone(1), Postpone(2)])) == 2_000
    assert requested_delay_ms(ExceptionGroup("", [Postpone(1), LockTimeout()])) is None
    assert is_rejection(ExceptionGroup("", [Postpone(1), Reject("why")]))


def test_crowd_at_one_lock_spreads_out_and_delays_no_other_lock():
    assert max(postponement_ms("crowded") for _ in range(2_000)) > 60_000
    assert postponement_ms("quiet") <= 3_000


def postponed(times, *, delay_s=2, first_age_s=0):
    record = PostponedMessage(label="m", first_at=0)
    for now in times:
        record = record.again(delay_s=delay_s, age_s=first_age_s + now, now=now)
    return record


def test_message_is_stuck_after_an_hour_until_it_stops_returning():
    assert not postponed(range(0, 3_500, 2)).is_long(3_500)
    record = postponed(range(0, 3_700, 2))
    assert record.is_long(3_700)
    assert record.is_stuck(3_700)
    assert not record.is_long(3_800)


def test_restarted_consumer_needs_minutes_to_name_an_old_message():
    assert not postponed(range(0, 60, 2), first_age_s=86_400).is_long(60)
    assert postponed(range(0, 400, 2), first_age_s=86_400).is_long(400)


def test_one_long_delay_is_named_but_not_stuck():
    record = postponed([0], delay_s=86_400)
    assert record.is_long(7_200)
    assert not record.is_stuck(7_200)


@pytest.mark.parametrize("delay", [-0.5, "-1", timedelta(days=-40)])
def test_negative_delay_counts_as_zero(delay):
    assert Postpone(delay).delay == 0


BANK = ServerRef("database", "bank")


@pytest.mark.parametrize(
    ("facts", "step"),
    [
        (ErrorFacts(), NextStep.FAIL),
        (ErrorFacts(is_atomic=True, is_outcome_unknown=True), NextStep.FAIL),
        (ErrorFacts(down=BANK), NextStep.WAIT),
        (ErrorFacts(down=BANK, is_rejection=True), NextStep.FAIL),
        (ErrorFacts(down=BANK, is_outcome_unknown=True), NextStep.FAIL),
        (ErrorFacts(down=BANK, is_outcome_unknown=True, is_atomic=True), NextStep.WAIT),
        (ErrorFacts(is_commit_pending=True, is_atomic=True), NextStep.WAIT),
        (ErrorFacts(requested_delay_ms=0, is_outcome_unknown=True), NextStep.POSTPONE),
    ],
)
def test_step_after_an_error(facts, step):
    assert after_error(facts).step is step


@pytest.mark.parametrize(("asked", "delay"), [(0, 50), (30_000, 30_000)])
def test_postponement_lasts_as_long_as_requested(asked, delay):
    assert after_error(ErrorFacts(requested_delay_ms=asked)).delay_ms == delay


@pytest.mark.parametrize(("backlog", "limit_s"), [(0, 30), (3_000, 150), (99_000, 600)])
def test_delay_doubles_up_to_a_limit_that_grows_with_the_backlog(backlog, limit_s):
    record = OutageRecord(backlog=backlog)
    for doublings in range(12):
        record = prolonged(record)
        assert record.delay_ms == 1000 * min(2**doublings, limit_s)


def test_message_that_meets_one_outage_after_another_uses_attempts():
    record = None
    for _ in range(5):
        record = after_error(ErrorFacts(down=BANK), record).outage
        assert record is not None
    assert after_error(ErrorFacts(down=BANK), record).step is NextStep.FAIL
