"""Each limit of callers, and of the sweeper's sending, on both of its sides."""

import math
from contextlib import contextmanager, suppress

import pytest
from django.db import transaction
from kombu import Exchange, Queue

from coordination.celery_outbox.sending import publishing, uncommitted
from coordination.celery_outbox.sweeper import job
from coordination.connections.celery import broker as celery_broker
from coordination.connections.celery.broker import Broker
from coordination.runtime import deadlines
from tests.support.celery_outbox.stopped_clocks import (
    INSTANT_S,
    LEASE_US,
    SECOND_US,
    named,
    numbered,
    row,
    rows,
)
from tests.support.contexts.rollbacks import PlannedRollback

pytestmark = pytest.mark.django_db(transaction=True)

BATCH = 3
COUNTS = (BATCH - 1, BATCH, BATCH + 1, 2 * BATCH, 2 * BATCH + 1)
#: From this age, a caller renews its lease before it publishes.
OLD_S = 1
#: For so long after the start of its lease, a sender may begin a publish.
LAST_START_S = 4
PAUSE_S = 5
PROBE_S = 0.25


@contextmanager
def rolled_back():
    with suppress(PlannedRollback), transaction.atomic():
        yield
        raise PlannedRollback


def after_each_publish(monkeypatch, action):
    monkeypatch.setattr(celery_broker, "PIPELINE_MAX", 1)
    monkeypatch.setattr(publishing, "hit", lambda _: action())


def slow_broker(monkeypatch, clocks, publish_s):
    after_each_publish(monkeypatch, lambda: setattr(clocks, "now_s", clocks.now_s + publish_s))


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("age_s", [OLD_S - INSTANT_S, OLD_S, 10 - INSTANT_S, 10, 3600])
def test_transaction_of_any_age_sends_only_what_it_commits(outbox, shop, clocks, age_s):
    def grow_old():
        clocks.now_s += age_s
        clocks.advance_database(round(age_s * SECOND_US))

    with rolled_back():
        outbox.delay("rollback")
        grow_old()
    with transaction.atomic():
        with rolled_back():
            outbox.delay("only savepoint")
        grow_old()
    with transaction.atomic():
        outbox.delay("first")
        with rolled_back():
            outbox.delay("savepoint")
        savepoint = transaction.get_connection().savepoint()
        outbox.delay("manual savepoint")
        transaction.savepoint_rollback(savepoint)
        grow_old()
        outbox.delay("last")

    assert shop.waiting() == named(state="sent", sends=1) == named() == ["first", "last"]
    # The oldest row decides whether the caller spends a write on a new lease.
    assert named(owner="") == (["first", "last"] if age_s < OLD_S else [])
    outbox.sweep(LEASE_US)
    assert shop.waiting() == ["first", "last"]


@pytest.mark.parametrize("age_s", [OLD_S - INSTANT_S, OLD_S])
def test_caller_skips_the_rows_that_another_sender_has(outbox, shop, clocks, monkeypatch, age_s):
    def overtake_caller(_):
        rows("leased").update(owner="sweeper", due_us=clocks.now_us + 1)
        rows("lease ended").update(owner="sweeper", due_us=clocks.now_us)
        for state in ("sent", "running", "succeeded", "discarded"):
            rows(state).update(state=state)

    monkeypatch.setattr(uncommitted, "hit", overtake_caller)
    with transaction.atomic():
        outbox.delay("leased", "lease ended", "sent", "running", "succeeded", "discarded", "free")
        # After a rollback, the caller reads its rows.
        transaction.savepoint_rollback(transaction.get_connection().savepoint())
        clocks.now_s += age_s

    assert shop.waiting() == (["free"] if age_s < OLD_S else ["lease ended", "free"])


@pytest.mark.parametrize("age_s", [0, OLD_S])
def test_caller_publishes_batches_whole_and_in_order(outbox, shop, clocks, monkeypatch, age_s):
    monkeypatch.setattr(publishing, "BATCH_SIZE", BATCH)
    expected = []
    for count in COUNTS:
        names = numbered(count, f"of {count}")
        expected += names
        with transaction.atomic():
            outbox.delay(*names)
            clocks.now_s += age_s
        assert shop.waiting() == expected

    with transaction.atomic():
        with rolled_back():
            outbox.delay(*numbered(BATCH + 1, "undone"))
        outbox.delay("past an empty batch")
        clocks.now_s += age_s

    assert shop.waiting() == named(state="sent", sends=1) == [*expected, "past an empty batch"]


@pytest.mark.parametrize("age_s", [0, OLD_S])
def test_savepoint_undoes_a_task_in_any_batch(outbox, shop, clocks, monkeypatch, age_s):
    monkeypatch.setattr(publishing, "BATCH_SIZE", BATCH)
    expected = []
    for position in range(2 * BATCH + 1):
        before, after = numbered(position, f"before {position}"), f"after {position}"
        expected += [*before, after]
        with transaction.atomic():
            outbox.delay(*before)
            with rolled_back():
                outbox.delay("undone")
            outbox.delay(after)
            clocks.now_s += age_s

    assert shop.waiting() == expected


@pytest.mark.parametrize(
    ("age_s", "publish_s", "in_time"),
    [
        (0.5, LAST_START_S - 0.5, 2),
        (0.5, LAST_START_S - 0.5 + INSTANT_S, 1),
        (3600, LAST_START_S, 2),
        (3600, LAST_START_S + INSTANT_S, 1),
    ],
)
def test_caller_begins_no_publish_that_could_outlast_its_lease(
    outbox, shop, clocks, monkeypatch, age_s, publish_s, in_time
):
    names = numbered(3)
    slow_broker(monkeypatch, clocks, publish_s)
    with transaction.atomic():
        outbox.delay(*names)
        clocks.now_s += age_s
    assert shop.waiting() == named(state="sent") == names[:in_time]

    slow_broker(monkeypatch, clocks, 0)
    outbox.sweep(LEASE_US)
    assert shop.waiting() == named(state="sent", sends=1) == names


def test_each_batch_of_a_caller_gets_a_lease_of_its_own(outbox, shop, clocks, monkeypatch):
    monkeypatch.setattr(publishing, "BATCH_SIZE", BATCH)
    slow_broker(monkeypatch, clocks, LAST_START_S / (BATCH - 1))

    outbox.send(*numbered(2 * BATCH + 1))

    assert shop.waiting() == numbered(2 * BATCH + 1)


def test_sweeper_waits_for_the_end_of_the_callers_lease(
    outbox, shop, as_in_production, monkeypatch
):
    outbox.save("in a transaction")
    monkeypatch.setattr(publishing, "publish_as_caller", lambda *_, **__: None)
    outbox.delay("outside")
    outbox.save("due")
    rows("due").update(due_us=0)

    assert outbox.sweep(LEASE_US - 1) == 1
    assert shop.waiting() == ["due"]
    assert outbox.sweep(1) == 2
    assert sorted(shop.waiting()) == ["due", "in a transaction", "outside"]


@pytest.mark.parametrize(
    ("publish_s", "in_time"), [(LAST_START_S, 2), (LAST_START_S + INSTANT_S, 1)]
)
def test_sweeper_keeps_to_its_own_lease(outbox, shop, clocks, monkeypatch, publish_s, in_time):
    names = numbered(3)
    outbox.save(*names)
    slow_broker(monkeypatch, clocks, publish_s)
    outbox.sweep(LEASE_US)
    slow_broker(monkeypatch, clocks, 0)

    outbox.sweep(LEASE_US - 1)
    assert shop.waiting() == names[:in_time]
    outbox.sweep(1)
    assert shop.waiting() == names


def test_sweeper_publishes_batches_whole_and_in_order(outbox, shop, clocks, monkeypatch):
    monkeypatch.setattr(job, "BATCH_SIZE", BATCH)
    for count in COUNTS:
        names = numbered(count)
        outbox.save(*names)
        assert outbox.sweep(LEASE_US) == min(count, BATCH)
        assert shop.waiting() == names[:BATCH]

        job.sweep_all()
        assert shop.waiting() == named(state="sent", sends=1) == names
        outbox.purge()
        rows().delete()


def test_sweeper_takes_the_longest_due_and_sends_the_oldest_first(outbox, shop, monkeypatch):
    monkeypatch.setattr(job, "BATCH_SIZE", BATCH)
    names = numbered(BATCH + 1)
    outbox.save(*names)
    for due_us, name in enumerate(reversed(names)):
        rows(name).update(due_us=due_us)

    outbox.sweep()

    assert shop.waiting() == names[1:]


def test_late_record_of_a_publish_does_not_undo_the_run(outbox, shop, monkeypatch):
    ended = []

    def run_at_once():
        shop.run()
        ended.append(row("quick"))

    after_each_publish(monkeypatch, run_at_once)
    outbox.send("quick")

    assert named(state="succeeded", sends=1, due_us=ended[0].due_us) == ["quick"]


def test_sweeper_retries_after_a_second_and_the_failed_message_after_five(
    fragile_outbox, own_redis, monkeypatch
):
    outbox, shop = fragile_outbox, fragile_outbox.shop
    after_each_publish(monkeypatch, own_redis.kill)
    outbox.send("sent", "failed", "next", "last")
    after_each_publish(monkeypatch, lambda: None)
    own_redis.start()
    assert named(state="sent", error="") == ["sent"]
    assert named(state="saved", error__gt="") == ["failed", "last", "next"]

    outbox.sweep(SECOND_US - 1)
    assert shop.waiting() == []
    outbox.sweep(1)
    assert shop.waiting() == ["next", "last"]
    outbox.sweep(4 * SECOND_US - 1)
    assert shop.waiting() == ["next", "last"]
    outbox.sweep(1)
    assert shop.waiting() == ["next", "last", "failed"]
    assert named(state="sent", error="", sends=1) == named()


def test_sweeper_reports_no_progress_while_the_broker_is_down(fragile_outbox, own_redis):
    fragile_outbox.save("first", "second")
    own_redis.kill()

    assert fragile_outbox.sweep(LEASE_US) == 0
    assert named(state="saved", sends=0) == ["first", "second"]


def test_callers_pause_after_a_failure_and_probe_until_a_success(
    fragile_outbox, own_redis, clocks, monkeypatch
):
    outbox, publish, limits_s = fragile_outbox, Broker.publish_all, {}

    def note_limit(broker, messages, **options):
        limits_s[messages[0].options["headers"]["id"]] = deadlines.cap(math.inf) - clocks.now_s
        return publish(broker, messages, **options)

    outbox.see_worker()
    monkeypatch.setattr(Broker, "publish_all", note_limit)
    monkeypatch.setattr(publishing, "BATCH_SIZE", BATCH)
    own_redis.kill()
    outbox.send("failure", *numbered(BATCH, "behind the failure"))
    clocks.now_s += PAUSE_S - INSTANT_S
    outbox.send("in the first pause")
    clocks.now_s += INSTANT_S
    outbox.send("failed probe")
    own_redis.start()
    clocks.now_s += PAUSE_S - INSTANT_S
    outbox.send("in the second pause")
    clocks.now_s += INSTANT_S
    with rolled_back():
        outbox.delay("no evidence")
    outbox.send("probe", "behind the probe")
    outbox.send("recovered")

    assert limits_s == {
        "failure": math.inf,
        "failed probe": PROBE_S,
        "probe": PROBE_S,
        "behind the probe": math.inf,
        "recovered": math.inf,
    }
    assert outbox.shop.waiting() == ["probe", "behind the probe", "recovered"]
    outbox.sweep(LEASE_US)
    assert sorted(outbox.shop.waiting()) == named()


def test_pause_counts_from_the_end_of_the_failed_publish(
    fragile_outbox, own_redis, clocks, monkeypatch
):
    publish = Broker.publish_all

    def publish_slowly(*args, **options):
        clocks.now_s += PAUSE_S
        return publish(*args, **options)

    monkeypatch.setattr(Broker, "publish_all", publish_slowly)
    own_redis.kill()
    fragile_outbox.send("failure")
    own_redis.start()
    fragile_outbox.send("in the pause")

    assert fragile_outbox.shop.waiting() == []


def test_refused_message_holds_up_no_other(outbox, shop, clocks):
    shop.app.amqp.queues.add(Queue("undeclared", Exchange("orders"), "key"))

    with transaction.atomic():
        outbox.delay("refused", exchange="orders", routing_key="key", declare=[])
        outbox.delay("same transaction")
    outbox.send("next transaction")

    assert shop.waiting() == ["same transaction", "next transaction"]
    due_us = clocks.now_us + 5 * SECOND_US
    assert named(state="saved", error="Unroutable", due_us=due_us) == ["refused"]


def test_unreadable_message_holds_up_no_other_and_is_retried_after_30_seconds(outbox, shop):
    outbox.save("unreadable", "next")
    payload = row("unreadable").payload
    rows("unreadable").update(payload=b"damaged")
    outbox.sweep(LEASE_US)
    rows("unreadable").update(payload=payload)

    outbox.sweep(30 * SECOND_US - 1)
    assert shop.waiting() == ["next"]
    outbox.sweep(1)
    assert shop.waiting() == ["next", "unreadable"]
