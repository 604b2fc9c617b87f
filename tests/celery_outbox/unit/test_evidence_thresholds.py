"""Each comparison of times in the rules for vanished messages, a microsecond to either side."""

import pytest

from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import QueueWorker
from coordination.celery_outbox.core.vanishing import GoneMessage, QueueEvidence, decide_fates

LEASE_US = 10_000_000
NOW = 1_000 * LEASE_US
SENT = NOW - 10 * LEASE_US
PURGE_SIZE = 100
LIVE = QueueWorker("live", 1, NOW, prefetch=4, claims=True, is_receiving=True)
DEAD = LIVE._replace(id="dead", seen_us=SENT - LEASE_US, prefetch=1)
OLDER = DEAD._replace(id="older", prefetch=0, claims=False)
MESSAGE = GoneMessage(
    id="",
    is_suspect=True,
    due_us=NOW,
    sent_us=SENT,
    eta_us=0,
    expires_us=0,
    losses=0,
    has_payload=True,
    precedes_purge=False,
)


def gone(count=1, **changes):
    return [MESSAGE._replace(**changes)] * count


def later(worker, by_us=1):
    return worker._replace(seen_us=worker.seen_us + by_us)


def verdict(messages, workers=(LIVE,), *, loss_us=0, ahead_us=0):
    """`ahead_us` is how far the clock of the workers' database is ahead of that of the rows."""
    return decide_fates(
        [message._replace(id=str(number)) for number, message in enumerate(messages)],
        QueueEvidence(workers=workers, now_us=NOW + ahead_us, loss_us=loss_us),
        now_us=NOW,
        count_unidentified=lambda: 0,
    )


def fate(*args, **kwargs):
    """Return the fate of the first message."""
    return verdict(*args, **kwargs).fates["0"].name


def test_worker_is_silent_after_its_lease():
    assert fate(gone(), [later(LIVE, -LEASE_US)]) == "RESEND"
    assert fate(gone(), [later(LIVE, -LEASE_US - 1)]) == "WAIT"


def test_only_a_claiming_worker_serves_a_queue():
    assert not loss_rules.is_served([DEAD, LIVE._replace(claims=False)], now_us=NOW)


def test_older_worker_may_have_run_what_was_sent_within_its_lease():
    assert fate(gone(), [LIVE, OLDER]) == "RESEND"
    assert fate(gone(), [LIVE, OLDER, later(OLDER)]) == "HAND_OVER"


def test_first_claiming_worker_answers_for_what_was_sent_from_its_start():
    newcomer = LIVE._replace(since_us=SENT + 1)

    assert fate(gone(), [newcomer, LIVE._replace(since_us=SENT)]) == "RESEND"
    assert fate(gone(), [newcomer, OLDER]) == "HAND_OVER"


def test_later_failure_explains_a_message_from_before_the_first_claiming_worker():
    newcomer = LIVE._replace(since_us=SENT + 1)
    dead = DEAD._replace(since_us=SENT + 1)

    assert fate(gone(), [newcomer], loss_us=SENT) == "HAND_OVER"
    assert fate(gone(), [newcomer], loss_us=SENT + 1) == "RESEND"
    assert fate(gone(), [newcomer, dead]) == "HAND_OVER"
    assert fate(gone(), [newcomer, later(dead)]) == "RESEND"


def test_message_of_another_service_is_in_doubt_if_it_was_due_before_a_loss():
    assert fate(gone(), [], loss_us=SENT) == "HAND_OVER"
    assert fate(gone(), [], loss_us=SENT + 1) == "GIVE_UP"
    assert fate(gone(eta_us=SENT), [], loss_us=SENT + 1) == "HAND_OVER"


def test_dead_worker_explains_the_countdowns_that_were_sent_within_its_lease():
    countdowns = gone(2 * PURGE_SIZE, eta_us=SENT)

    assert fate(countdowns, [LIVE, DEAD]) == "HOLD"
    assert fate(countdowns, [LIVE, DEAD, later(DEAD)]) == "RESEND"


def test_dead_workers_prefetch_counts_from_the_oldest_message():
    messages = gone() + gone(PURGE_SIZE, sent_us=SENT + LEASE_US)

    assert fate(messages, [LIVE, DEAD]) == "RESEND"
    assert fate(messages, [LIVE, later(DEAD, -1)]) == "HOLD"


def test_prefetches_of_dead_workers_add_up():
    assert fate(gone(PURGE_SIZE + 2), [LIVE, DEAD, DEAD]) == "RESEND"
    assert fate(gone(PURGE_SIZE + 3), [LIVE, DEAD, DEAD]) == "HOLD"


@pytest.mark.parametrize(
    ("suspects", "waited_us", "expected"),
    [
        (PURGE_SIZE - 2, 0, "RESEND"),
        (PURGE_SIZE - 1, 2 * LEASE_US - 1, "WAIT"),
        (PURGE_SIZE - 1, 2 * LEASE_US, "RESEND"),
    ],
)
def test_loss_waits_two_leases_for_those_that_would_make_it_a_purge(suspects, waited_us, expected):
    messages = gone(due_us=NOW - waited_us) + gone() + gone(suspects, due_us=NOW + 1)

    assert fate(messages) == expected


def test_purge_dates_from_the_earliest_first_check():
    assert verdict(gone(PURGE_SIZE) + gone(due_us=NOW - 7)).purge_us == NOW - 7 - LEASE_US


def test_failure_outweighs_the_mark_of_a_purge():
    assert fate(gone(precedes_purge=True), loss_us=SENT) == "HOLD"
    assert fate(gone(precedes_purge=True), loss_us=SENT + 1) == "RESEND"


@pytest.mark.parametrize("changes", [{"expires_us": 1}, {"precedes_purge": True}, {"losses": 5}])
def test_every_fate_waits_for_the_second_check(changes):
    assert fate(gone(is_suspect=False, **changes)) == "SUSPECT"
    assert fate(gone(due_us=NOW + 1, **changes)) == "WAIT"


def test_rows_and_workers_are_each_measured_by_their_own_database():
    ahead_us = 2 * LEASE_US
    live = later(LIVE, ahead_us)

    assert fate(gone(), ahead_us=ahead_us) == "WAIT"
    assert fate(gone(expires_us=NOW + 1), [live], ahead_us=ahead_us) == "RESEND"
    assert fate(gone(due_us=NOW + 1), [live], ahead_us=ahead_us) == "WAIT"
    assert fate(gone(PURGE_SIZE + 1), [live, LIVE], ahead_us=ahead_us) == "RESEND"
