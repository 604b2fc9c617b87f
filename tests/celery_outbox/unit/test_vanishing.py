"""What one check of the sweeper makes of the messages that have left a queue.

Each comparison of times is tested a microsecond to either side.
"""

from collections import Counter

import pytest

from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import QueueWorker, RecordKind
from coordination.celery_outbox.core.vanishing import (
    BrokerEvidence,
    GoneMessage,
    QueueEvidence,
    decide_fates,
)

# The values that the manual promises. A test that imported them would miss a change.
SECOND_US = 1_000_000
LEASE_US = 10 * SECOND_US
DAY_US = 24 * 3600 * SECOND_US
DOUBT_SIZE = 100

NOW = 10 * DAY_US
SENT = NOW - 10 * LEASE_US
LIVE = QueueWorker("live", 1, NOW, prefetch=4, claims=True, is_receiving=True, name="live@host:1")
DEAD = LIVE._replace(id="dead", seen_us=SENT)
STOPPED = DEAD._replace(id="stopped", prefetch=0, is_receiving=False)
BLOCKED = LIVE._replace(id="blocked", is_receiving=False)
UNCLAIMING = STOPPED._replace(id="unclaiming", claims=False)
OUTAGE = STOPPED._replace(id="outage", kind=RecordKind.OUTAGE)
FIRST = LIVE._replace(since_us=SENT + 1)
MESSAGE = GoneMessage(
    id="",
    is_suspect=True,
    created_us=SENT,
    sent_us=SENT,
    seen_us=0,
    due_us=NOW,
    eta_us=0,
    expires_us=0,
    losses=0,
    has_payload=True,
    is_returned=False,
)
LOSS = {"broker": BrokerEvidence(loss_us=NOW)}
EVICTION = {"broker": BrokerEvidence(eviction_us=NOW)}
HIDDEN = {"broker": BrokerEvidence(is_hidden=True)}
DEATH = {"workers": [LIVE, DEAD]}


def gone(count=1, **changes):
    return [MESSAGE._replace(**changes)] * count


def seen(worker, at_us):
    return worker._replace(seen_us=at_us)


def fates(messages, **evidence):
    """Count the verdicts, each as its fate and its reason."""
    evidence = {"workers": [LIVE], "now_us": NOW, "broker": BrokerEvidence()} | evidence
    numbered = [message._replace(id=str(number)) for number, message in enumerate(messages)]
    verdicts = decide_fates(numbered, QueueEvidence(**evidence), now_us=NOW).values()
    return Counter(f"{fate.name} {reason or ''}".strip() for fate, reason in verdicts)


def fate(messages, **evidence):
    """Return the verdict that all the messages share."""
    (verdict,) = fates(messages, **evidence)
    return verdict


@pytest.mark.parametrize(
    ("evidence", "count", "verdict"),
    [
        ({}, 1, "HOLD no_evidence"),
        ({"workers": [STOPPED]}, 1, "HOLD no_evidence"),
        (LOSS, 5_000, "RESEND data_lost"),
        (DEATH, 8, "RESEND worker_died"),
        (DEATH, 9, "HOLD too_many"),
        ({"workers": [LIVE, DEAD, DEAD]}, 16, "RESEND worker_died"),
        ({"workers": [LIVE, DEAD, DEAD]}, 17, "HOLD too_many"),
        (EVICTION, DOUBT_SIZE, "RESEND evicted"),
        (EVICTION, DOUBT_SIZE + 1, "HOLD too_many"),
        (HIDDEN, DOUBT_SIZE, "RESEND broker_hidden"),
        (HIDDEN, DOUBT_SIZE + 1, "HOLD too_many"),
        (HIDDEN | DEATH, DOUBT_SIZE + 8, "RESEND worker_died"),
        ({"workers": [BLOCKED]}, 8, "WAIT"),
        ({"workers": [BLOCKED]}, 9, "HOLD no_evidence"),
        ({"workers": [BLOCKED, DEAD]}, 16, "RESEND worker_died"),
        ({"workers": [BLOCKED, DEAD]}, 17, "HOLD too_many"),
        ({"purge_us": NOW}, 5_000, "DISCARD purged"),
        ({"purge_us": NOW} | LOSS | DEATH, 1, "DISCARD purged"),
        ({"has_limit": True}, 5_000, "DISCARD queue_limit"),
        ({"has_limit": True} | DEATH | HIDDEN, 1, "DISCARD queue_limit"),
        ({"has_limit": True} | LOSS, 1, "RESEND data_lost"),
    ],
)
def test_evidence_must_account_for_all_that_have_vanished(evidence, count, verdict):
    assert fate(gone(count), **evidence) == verdict


@pytest.mark.parametrize(
    ("changes", "verdict"),
    [
        ({"expires_us": NOW}, "EXPIRE"),
        ({"expires_us": NOW + 1}, "RESEND data_lost"),
        ({"losses": 4}, "RESEND data_lost"),
        ({"losses": 5}, "GIVE_UP"),
        ({"has_payload": False}, "GIVE_UP"),
    ],
)
def test_limits_of_a_resend(changes, verdict):
    assert fate(gone(**changes), **LOSS) == verdict


@pytest.mark.parametrize("evidence", [{}, LOSS, {"purge_us": NOW}, {"workers": []}])
def test_every_fate_waits_for_the_second_check(evidence):
    assert fate(gone(is_suspect=False), **evidence) == "SUSPECT"
    assert fate(gone(due_us=NOW + 1), **evidence) == "WAIT"


@pytest.mark.parametrize("evidence", [EVICTION, HIDDEN])
def test_doubt_sends_each_message_only_once(evidence):
    assert fate(gone(losses=1), **evidence) == "HOLD no_evidence"


@pytest.mark.parametrize(
    ("evidence_at", "verdict"),
    [
        (lambda us: {"broker": BrokerEvidence(loss_us=us)}, "RESEND data_lost"),
        (lambda us: {"broker": BrokerEvidence(eviction_us=us)}, "RESEND evicted"),
        (lambda us: {"purge_us": us}, "DISCARD purged"),
    ],
)
def test_event_explains_what_was_saved_before_it_and_dated_within_two_seconds(evidence_at, verdict):
    latest_us = SENT + 2 * SECOND_US

    assert fate(gone(), **evidence_at(SENT)) == "HOLD no_evidence"
    assert fate(gone(sent_us=latest_us), **evidence_at(SENT + 1)) == verdict
    assert fate(gone(sent_us=latest_us + 1), **evidence_at(SENT + 1)) == "HOLD no_evidence"


@pytest.mark.parametrize("has_limit", [False, True])
def test_what_a_worker_has_given_back_or_left_waiting_is_sent_again(has_limit):
    unexplained = "DISCARD queue_limit" if has_limit else "HOLD no_evidence"

    def after_outage(until_us):
        return fate(gone(500), workers=[LIVE, seen(OUTAGE, until_us)], has_limit=has_limit)

    assert fate(gone(500, is_returned=True), has_limit=has_limit) == "RESEND returned"
    assert after_outage(SENT - LEASE_US + 1) == "RESEND returned"
    assert after_outage(SENT - LEASE_US) == unexplained


def test_returned_message_that_may_have_run_without_a_claim_goes_to_an_operator():
    assert fate(gone(is_returned=True), workers=[LIVE, UNCLAIMING]) == "GIVE_UP"


def test_resend_that_a_limit_drops_is_no_drop_that_the_site_wanted():
    assert fate(gone(losses=1), has_limit=True) == "HOLD no_evidence"


def test_purge_misses_a_message_that_a_worker_has_had_since():
    assert fate(gone(seen_us=NOW - 1), purge_us=NOW, **DEATH) == "DISCARD purged"
    assert fate(gone(seen_us=NOW), purge_us=NOW, **DEATH) == "RESEND worker_died"


def test_worker_that_had_a_message_after_the_brokers_loss_does_not_hide_that_loss():
    broker = BrokerEvidence(loss_us=SENT + 1)

    assert fate(gone(seen_us=NOW), broker=broker) == "RESEND data_lost"


@pytest.mark.parametrize("messages", [gone(), gone(500, eta_us=SENT)])
def test_dead_worker_explains_what_was_sent_within_its_lease(messages):
    assert fate(messages, workers=[LIVE, seen(DEAD, SENT - LEASE_US)]) == "HOLD no_evidence"
    assert fate(messages, workers=[LIVE, seen(DEAD, SENT - LEASE_US + 1)]) == "RESEND worker_died"


def test_earlier_death_adds_nothing_to_a_later_one():
    assert fate(gone(9), workers=[LIVE, DEAD, seen(DEAD, SENT - LEASE_US)]) == "HOLD too_many"


def test_worker_is_late_after_six_seconds_and_dead_after_its_lease():
    def verdict(silent_us):
        return fate(gone(), workers=[LIVE, seen(DEAD, NOW - silent_us)])

    assert verdict(6 * SECOND_US) == "HOLD no_evidence"
    assert verdict(6 * SECOND_US + 1) == verdict(LEASE_US) == "WAIT"
    assert verdict(LEASE_US + 1) == "RESEND worker_died"


def test_worker_that_has_only_left_the_queue_is_no_evidence_until_it_dies():
    assert fate(gone(), workers=[LIVE, DEAD._replace(alive_us=NOW)]) == "HOLD no_evidence"
    assert fate(gone(), workers=[LIVE, DEAD._replace(alive_us=SENT + 1)]) == "RESEND worker_died"


@pytest.mark.parametrize("evidence", [DEATH, EVICTION, HIDDEN])
def test_held_message_voids_counted_evidence_for_earlier_ones(evidence):
    assert fate(gone(), held_us=SENT, **evidence).startswith("RESEND")
    assert fate(gone(), held_us=SENT + 1, **evidence) == "HOLD too_many"
    assert fate(gone(), held_us=SENT + 1, **LOSS) == "RESEND data_lost"


def test_messages_with_an_explanation_of_their_own_do_not_count():
    messages = gone(50, expires_us=1) + gone(50, eta_us=SENT) + gone(8)

    assert fates(messages, **DEATH) == {"EXPIRE": 50, "RESEND worker_died": 58}


@pytest.mark.parametrize(
    ("suspects", "waited_us", "resent"),
    [(7, 0, 1), (8, 2 * LEASE_US - 1, 0), (8, 2 * LEASE_US, 1)],
)
def test_message_waits_two_leases_for_those_with_which_it_would_be_held(
    suspects, waited_us, resent
):
    messages = gone(due_us=NOW - waited_us) + gone(suspects, due_us=NOW + 1)

    assert fates(messages, **DEATH)["RESEND worker_died"] == resent


@pytest.mark.parametrize(
    ("workers", "loss_us", "verdict"),
    [
        ([DEAD], 0, "WAIT"),
        ([STOPPED], NOW, "WAIT"),
        ([seen(STOPPED, NOW)], NOW, "WAIT"),
        ([BLOCKED], NOW, "RESEND data_lost"),
        ([], SENT, "HAND_OVER"),
        ([], SENT + 1, "GIVE_UP"),
        ([LIVE, UNCLAIMING], NOW, "GIVE_UP"),
        ([LIVE, seen(UNCLAIMING, SENT - LEASE_US + 1)], 0, "HAND_OVER"),
        ([LIVE, seen(UNCLAIMING, SENT - LEASE_US)], NOW, "RESEND data_lost"),
        ([FIRST], 0, "HAND_OVER"),
        ([FIRST, LIVE._replace(since_us=SENT)], 0, "HOLD no_evidence"),
        ([FIRST], NOW, "RESEND data_lost"),
        ([FIRST, DEAD._replace(since_us=SENT + 1)], 0, "RESEND worker_died"),
    ],
)
def test_message_is_resent_only_if_its_start_would_be_on_record(workers, loss_us, verdict):
    assert fate(gone(), workers=workers, broker=BrokerEvidence(loss_us=loss_us)) == verdict


def test_countdown_of_another_service_is_not_in_doubt():
    assert fate(gone(eta_us=SENT), workers=[], **LOSS) == "HAND_OVER"


def test_rows_and_workers_are_each_measured_by_their_own_database():
    ahead = LOSS | {"now_us": NOW + 2 * LEASE_US}
    live = [seen(LIVE, ahead["now_us"])]

    assert fate(gone(), **ahead) == "WAIT"
    assert fate(gone(expires_us=NOW + 1), workers=live, **ahead) == "RESEND data_lost"
    assert fate(gone(due_us=NOW + 1), workers=live, **ahead) == "WAIT"


def test_only_a_claiming_worker_serves_a_queue():
    workers = [DEAD, LIVE._replace(claims=False)]

    assert not loss_rules.is_served(workers, now_us=NOW)
    assert not loss_rules.has_worker(workers, now_us=NOW)


@pytest.mark.parametrize(
    ("workers", "hostnames", "expected"),
    [
        ([LIVE], [], False),
        ([LIVE], ["live@host"], False),
        ([DEAD], ["live@host"], False),
        ([STOPPED], ["live@host"], True),
        ([LIVE], ["live@host", "live@host"], True),
        ([LIVE], ["live@ho"], True),
        ([LIVE, seen(OUTAGE, NOW)], ["live@host", "live@host"], True),
    ],
)
def test_consumer_without_a_record_is_a_stranger(workers, hostnames, expected):
    assert loss_rules.has_stranger(workers, hostnames, now_us=NOW) == expected


def test_former_workers_are_forgotten_except_those_that_mark_a_change():
    long_ago = NOW - DAY_US - 1
    workers = [
        STOPPED._replace(id="first", since_us=0, seen_us=long_ago),
        STOPPED._replace(id="second", seen_us=long_ago),
        UNCLAIMING._replace(id="earlier", seen_us=long_ago - 1),
        UNCLAIMING._replace(id="last", seen_us=long_ago),
        DEAD._replace(id="died earlier", seen_us=long_ago - 1),
        DEAD._replace(id="died last", seen_us=long_ago),
        seen(STOPPED, long_ago + 1),
    ]

    assert loss_rules.prunable(workers, now_us=NOW) == ["second", "earlier", "died earlier"]


@pytest.mark.parametrize(
    ("is_pushed", "later_us", "verdict"),
    [
        (True, 310 * SECOND_US - 1, "RESEND worker_died"),
        (True, 310 * SECOND_US, "HOLD no_evidence"),
        (False, LEASE_US, "HOLD no_evidence"),
    ],
)
def test_frozen_worker_of_rabbitmq_gets_messages_for_five_minutes(is_pushed, later_us, verdict):
    frozen = seen(DEAD, SENT - later_us)

    assert fate(gone(), workers=[LIVE, frozen], is_pushed=is_pushed) == verdict
