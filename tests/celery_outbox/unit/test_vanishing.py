"""What one check of the sweeper makes of the messages that have left a queue."""

from collections import Counter

import pytest

from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import LEASE_US, WORKER_RETENTION_US, QueueWorker
from coordination.celery_outbox.core.states import RESENDS_MAX
from coordination.celery_outbox.core.vanishing import (
    PURGE_SIZE,
    PURGE_WAIT_US,
    GoneMessage,
    QueueEvidence,
    decide_fates,
)

NOW = 10 * WORKER_RETENTION_US
SENT = NOW - 3 * LEASE_US
MANY = PURGE_SIZE + 1
LIVE = QueueWorker("live", 1, NOW, prefetch=4, claims=True, is_receiving=True)
DEAD = LIVE._replace(id="dead", seen_us=SENT, prefetch=50)
STOPPED = DEAD._replace(id="stopped", prefetch=0)
BLOCKED = LIVE._replace(id="blocked", prefetch=50, is_receiving=False)
OLDER = STOPPED._replace(id="older", claims=False)
FIRST = LIVE._replace(since_us=SENT + 1)
CONFIRMED = GoneMessage(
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
    return [CONFIRMED._replace(**changes)] * count


def verdict(messages, workers=(LIVE,), loss_us=0, unidentified=0):
    return decide_fates(
        [message._replace(id=str(number)) for number, message in enumerate(messages)],
        QueueEvidence(workers=workers, now_us=NOW, loss_us=loss_us),
        now_us=NOW,
        count_unidentified=lambda: unidentified,
    )


def fates(*args, **kwargs):
    return Counter(fate.name for fate in verdict(*args, **kwargs).fates.values())


@pytest.mark.parametrize(
    ("changes", "fate"),
    [
        ({}, "RESEND"),
        ({"is_suspect": False}, "SUSPECT"),
        ({"due_us": NOW + 1}, "WAIT"),
        ({"expires_us": NOW}, "EXPIRE"),
        ({"expires_us": NOW + 1}, "RESEND"),
        ({"losses": RESENDS_MAX - 1}, "RESEND"),
        ({"losses": RESENDS_MAX}, "GIVE_UP"),
        ({"has_payload": False}, "GIVE_UP"),
        ({"precedes_purge": True}, "HOLD"),
    ],
)
def test_single_message(changes, fate):
    assert fates(gone(**changes)) == {fate: 1}


@pytest.mark.parametrize(
    ("workers", "loss_us", "fate"),
    [
        ([DEAD], 0, "WAIT"),
        ([BLOCKED], 0, "WAIT"),
        ([], 0, "HAND_OVER"),
        ([], NOW, "GIVE_UP"),
        ([LIVE, OLDER], 0, "HAND_OVER"),
        ([LIVE, OLDER], NOW, "GIVE_UP"),
        ([LIVE, OLDER._replace(seen_us=SENT - LEASE_US)], 0, "RESEND"),
        ([FIRST], 0, "HAND_OVER"),
        ([FIRST], NOW, "RESEND"),
        ([FIRST, DEAD._replace(since_us=SENT + 1)], 0, "RESEND"),
    ],
)
def test_message_is_resent_only_if_its_start_would_be_on_record(workers, loss_us, fate):
    assert fates(gone(), workers, loss_us) == {fate: 1}


@pytest.mark.parametrize(
    ("count", "workers", "fate"),
    [
        (PURGE_SIZE, [LIVE], "RESEND"),
        (MANY, [LIVE], "HOLD"),
        (MANY, [STOPPED], "HOLD"),
        (PURGE_SIZE + 50, [LIVE, DEAD], "RESEND"),
        (PURGE_SIZE + 50, [LIVE, BLOCKED], "RESEND"),
        (MANY + 50, [LIVE, DEAD], "HOLD"),
        (MANY, [LIVE, DEAD._replace(seen_us=SENT - 2 * LEASE_US)], "HOLD"),
    ],
)
def test_purge_is_what_no_prefetch_explains(count, workers, fate):
    assert fates(gone(count), workers) == {fate: count}


def test_loss_of_the_broker_explains_only_earlier_messages():
    messages = gone(MANY, sent_us=SENT - 1) + gone(MANY)

    assert fates(messages, loss_us=SENT) == {"RESEND": MANY, "HOLD": MANY}


def test_dead_worker_explains_any_number_of_countdowns():
    assert fates(gone(500, eta_us=SENT), [LIVE, DEAD]) == {"RESEND": 500}
    assert fates(gone(500, eta_us=SENT), [LIVE, STOPPED]) == {"HOLD": 500}


def test_expired_messages_make_no_purge():
    assert fates(gone(MANY, expires_us=1) + gone()) == {"EXPIRE": MANY, "RESEND": 1}


def test_first_messages_of_a_purge_wait_for_the_others_but_not_for_ever():
    others = gone(PURGE_SIZE, due_us=NOW + 1)

    assert fates(gone() + others) == {"WAIT": MANY}
    assert fates(gone(due_us=NOW - PURGE_WAIT_US) + others) == {"RESEND": 1, "WAIT": PURGE_SIZE}


def test_messages_that_may_be_in_the_queue_are_not_held():
    assert fates(gone(MANY), unidentified=1) == {"WAIT": MANY}


def test_purge_dates_from_the_first_check():
    assert verdict(gone(MANY)).purge_us == NOW - LEASE_US
    assert verdict(gone(MANY, precedes_purge=True)).purge_us == 0


def test_former_workers_are_forgotten_except_those_that_mark_a_change():
    long_ago = NOW - WORKER_RETENTION_US - 1
    workers = [
        STOPPED._replace(id="first", since_us=0, seen_us=long_ago),
        STOPPED._replace(id="second", seen_us=long_ago),
        OLDER._replace(id="earlier", seen_us=long_ago - 1),
        OLDER._replace(id="last", seen_us=long_ago),
        STOPPED,
    ]

    assert loss_rules.prunable(workers, now_us=NOW) == ["second", "earlier"]
