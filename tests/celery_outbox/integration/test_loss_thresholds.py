"""Each limit by which the sweeper takes a run or a message for lost, on both of its sides."""

from datetime import UTC, datetime, timedelta

import pytest

from coordination import conf
from coordination.celery_outbox import row_changes
from coordination.celery_outbox.core import vanishing
from coordination.celery_outbox.sweeper import job, repository, surroundings, vanished_messages
from coordination.celery_outbox.sweeper.repository import DueMessages
from coordination.celery_outbox.tables import CeleryBroker
from tests.support.celery_outbox.stopped_clocks import (
    INSTANT_S,
    LEASE_US,
    SECOND_US,
    named,
    numbered,
    row,
    rows,
)
from tests.support.transactions import broker

pytestmark = pytest.mark.django_db(transaction=True)

BATCH = 3
RESENDS_MAX = 5
CRASHES_MAX = 5
OVERTAKEN_US = 5 * SECOND_US
HOUR_US = 3600 * SECOND_US


def as_datetime(time_us):
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us)


def start(outbox, *names, may_rerun=True, **columns):
    """Leave the rows of tasks that a worker has claimed just now."""
    outbox.drop(*names)
    rows(*names).update(state="running", starts=1, owner="run", may_rerun=may_rerun, **columns)


def renew(clocks, name):
    rows(name).update(is_suspect=False, due_us=clocks.now_us + LEASE_US)


def check(outbox, after_us):
    """Sweep while other rows are overdue, so that only a row's own times protect it."""
    outbox.drop("other run", "other message")
    rows("other run").update(state="running", due_us=0)
    rows("other message").update(queue="other", due_us=0)
    outbox.sweep(after_us)
    rows("other run", "other message").delete()


def test_run_is_given_up_at_the_second_check_after_its_lease(outbox, shop):
    start(outbox, "plain", may_rerun=False)
    start(outbox, "repeatable")
    both = ["plain", "repeatable"]

    check(outbox, LEASE_US - 1)
    assert named(state="running", is_suspect=False) == both
    outbox.sweep(1)
    assert named(state="running", is_suspect=True) == both
    check(outbox, LEASE_US - 1)
    assert named(state="running", is_suspect=True, crashes=0) == both
    outbox.sweep(1)

    assert shop.waiting() == named(state="sent", sends=2) == ["repeatable"]
    assert named(state="lost", error="WorkerLostError", payload__isnull=False) == ["plain"]
    assert named(crashes=1, losses=0, is_suspect=False) == both


def test_message_is_resent_at_the_second_check_after_its_lease(outbox, shop):
    outbox.lose("vanished")

    check(outbox, LEASE_US - 1)
    assert named(is_suspect=True) == []
    outbox.sweep(1)
    assert named(is_suspect=True) == ["vanished"]
    check(outbox, LEASE_US - 1)
    assert named(is_suspect=True, sends=1) == ["vanished"]
    outbox.sweep(1)

    assert shop.waiting() == ["vanished"]
    assert named(state="sent", sends=2, losses=1, crashes=0, is_suspect=False) == ["vanished"]


def test_first_check_is_never_the_last_however_late_it_is(outbox, shop):
    start(outbox, "plain", may_rerun=False)
    start(outbox, "repeatable")
    outbox.lose("vanished")

    outbox.sweep(HOUR_US)
    check(outbox, LEASE_US - 1)

    assert named(is_suspect=True, sends=1) == ["plain", "repeatable", "vanished"]


def test_renewal_between_the_checks_starts_them_again(outbox, shop, clocks):
    start(outbox, "running")
    outbox.lose("prefetched")
    outbox.sweep(LEASE_US)
    for name in named():
        renew(clocks, name)

    outbox.sweep(LEASE_US)
    assert shop.waiting() == []
    outbox.sweep(LEASE_US)
    assert sorted(shop.waiting()) == ["prefetched", "running"]


def test_worker_that_acts_during_the_second_check_keeps_its_message(outbox, clocks, monkeypatch):
    decide_fates = vanishing.decide_fates

    def decide_slowly(*args, **kwargs):
        renew(clocks, "renewed")
        rows("ended").update(state="succeeded", due_us=clocks.now_us + HOUR_US)
        rows("claimed").update(state="running")
        return decide_fates(*args, **kwargs)

    outbox.lose("renewed", "ended", "claimed", "vanished")
    outbox.sweep(LEASE_US)
    monkeypatch.setattr(vanishing, "decide_fates", decide_slowly)
    outbox.sweep(LEASE_US)

    assert outbox.shop.waiting() == named(losses=1) == ["vanished"]


def test_worker_that_acts_during_the_second_check_keeps_its_run(outbox, clocks, monkeypatch):
    change = DueMessages._change

    def change_late(*args, **params):
        renew(clocks, "renewed")
        rows("requeued").update(state="sent")
        return change(*args, **params)

    start(outbox, "renewed", "requeued", "dead")
    outbox.sweep(LEASE_US)
    monkeypatch.setattr(DueMessages, "_change", change_late)
    outbox.sweep(LEASE_US)

    assert named(crashes=1) == ["dead"]
    assert named(state="running", is_suspect=False) == ["renewed"]


def test_search_for_lost_tasks_runs_every_two_seconds_and_sending_at_each_step(outbox, clocks):
    start(outbox, "first")
    outbox.sweep(LEASE_US)
    start(outbox, "second", due_us=0)
    outbox.save("saved")
    rows("saved").update(due_us=0)

    clocks.now_s += 2 - INSTANT_S
    job.step("default")
    assert (named(is_suspect=True), outbox.shop.waiting()) == (["first"], ["saved"])
    clocks.now_s += INSTANT_S
    job.step("default")
    assert named(is_suspect=True) == ["first", "second"]


@pytest.mark.guarantee(name="celery-outbox")
def test_run_is_repeated_five_times_and_only_with_its_payload(outbox, shop):
    start(outbox, "last chance", crashes=CRASHES_MAX - 1)
    start(outbox, "too often", crashes=CRASHES_MAX)
    start(outbox, "no payload", payload=None)

    outbox.sweep_twice()

    assert shop.waiting() == named(crashes=CRASHES_MAX) == ["last chance"]
    assert named(state="lost") == ["no payload", "too often"]


@pytest.mark.guarantee(name="celery-outbox")
def test_message_is_resent_five_times_and_as_often_after_an_operator_has_sent_it(outbox, shop):
    outbox.send("unlucky")
    for _ in range(2):
        for losses in range(RESENDS_MAX + 1):
            assert shop.waiting() == named(state="sent", losses=losses) == ["unlucky"]
            outbox.lose_data()
            outbox.sweep_twice()
        assert shop.waiting() == []
        assert named(state="lost", error="MessageVanished") == ["unlucky"]
        assert row_changes.send_again(rows()) == 1
        outbox.sweep()


def test_checks_change_their_batches_whole(outbox, shop, monkeypatch):
    monkeypatch.setattr(repository, "BATCH_SIZE", BATCH)
    for count in (BATCH - 1, BATCH, BATCH + 1, 2 * BATCH + 1):
        runs, messages = numbered(count, "run"), numbered(count, "message")
        start(outbox, *runs)
        outbox.lose(*messages)

        outbox.sweep_twice()

        assert (named(crashes=1), named(losses=1)) == (runs, messages)
        assert sorted(shop.waiting()) == messages + runs
        rows().delete()


@pytest.mark.parametrize("count", [BATCH, 2 * BATCH - 1, 2 * BATCH])
def test_check_reads_the_oldest_messages_page_by_page(outbox, monkeypatch, count):
    monkeypatch.setattr(repository, "CHECK_ROWS", BATCH)
    monkeypatch.setattr(repository, "CHECK_PAGES", 2)
    names = numbered(count)
    outbox.lose(*names)

    outbox.sweep_twice()

    assert outbox.shop.waiting() == names[: 2 * BATCH - 1]  # the pages overlap by one


def test_rows_of_another_node_are_left_alone(outbox, shop):
    start(outbox, "running")
    outbox.lose("sent", "ended")
    outbox.save("saved")
    rows("ended").update(state="succeeded")
    before = rows().update(node="other") and list(rows().order_by("id").values())

    check(outbox, LEASE_US)
    check(outbox, LEASE_US)

    assert list(rows().order_by("id").values()) == before
    assert not row_changes.messages("default").exists()


def test_lease_of_a_message_with_an_eta_starts_at_that_time(outbox, shop, clocks):
    eta_us = (clocks.now_us + HOUR_US) // SECOND_US * SECOND_US
    outbox.lose("future", eta=as_datetime(eta_us))
    outbox.lose("past", eta=as_datetime(eta_us - 2 * HOUR_US))
    assert row("past").due_us == clocks.now_us + LEASE_US
    rows("past").delete()

    check(outbox, eta_us - clocks.now_us + LEASE_US - 1)
    assert named(is_suspect=True) == []
    outbox.sweep(1)
    outbox.sweep(LEASE_US)
    assert shop.waiting() == ["future"]


def test_vanished_message_is_resent_only_before_it_expires(outbox, shop, clocks):
    expires_us = (clocks.now_us + HOUR_US) // SECOND_US * SECOND_US
    outbox.lose("expired", "in time", expires=as_datetime(expires_us))
    assert named(expires_us=expires_us) == ["expired", "in time"]
    rows("in time").update(expires_us=expires_us + 1)

    outbox.sweep(LEASE_US)
    outbox.sweep(expires_us - clocks.now_us)

    assert shop.waiting() == ["in time"]
    assert named(state="expired", payload=None) == ["expired"]


@pytest.mark.parametrize(("silent_us", "is_resent"), [(LEASE_US, True), (LEASE_US + 1, False)])
def test_message_is_resent_only_while_a_worker_has_a_lease(outbox, silent_us, is_resent):
    outbox.lose("vanished")
    outbox.sweep(2 * LEASE_US)
    outbox.is_served = False
    outbox.see_worker(ago_us=silent_us - LEASE_US)

    outbox.sweep(LEASE_US)

    assert named(losses=1) == ["vanished"] * is_resent


def test_message_in_a_backlog_is_gone_once_a_much_later_one_has_started(outbox, clocks):
    outbox.drop("overtaken")
    clocks.advance_database(1)
    outbox.drop("barely overtaken", "resent")
    rows("barely overtaken").update(created_us=clocks.now_us)
    rows("resent").update(created_us=clocks.now_us - HOUR_US)
    clocks.advance_database(OVERTAKEN_US)
    outbox.drop("earlier", "later")
    rows("earlier").update(state="succeeded", created_us=1, due_us=clocks.now_us + HOUR_US)
    outbox.send("backlog")

    started = ["running", "succeeded", "failed", "retried", "ignored"]
    for state in [*started, "revoked", "expired", "discarded", "held"]:
        rows("later").update(state=state, due_us=clocks.now_us + HOUR_US)
        rows().update(is_suspect=False)
        outbox.sweep(LEASE_US)
        assert named(is_suspect=True) == (["overtaken"] if state in started else []), state


def test_only_a_start_in_the_same_queue_and_priority_overtakes(outbox, shop, clocks):
    for priority in (0, 3, 6, 9):
        outbox.drop(f"priority {priority}", priority=priority)
    clocks.advance_database(2 * OVERTAKEN_US)
    start(outbox, "other queue", queue="other", priority=3)
    for priority in (0, 6):
        start(outbox, f"started {priority}", priority=priority)
    outbox.send("backlog")

    outbox.sweep()

    assert named(is_suspect=True) == ["priority 0", "priority 6"]


def test_each_queue_is_checked(outbox, shop):
    outbox.drop("first", "second", "third")
    for name in named():
        rows(name).update(queue=f"{shop.queue} {name}")

    outbox.sweep(LEASE_US)

    assert named(is_suspect=True) == ["first", "second", "third"]


@pytest.mark.parametrize(("count_max", "left"), [(BATCH + 1, ["taken"]), (BATCH, [])])
def test_queue_without_a_claiming_worker_holds_the_newest_messages(
    outbox, shop, clocks, monkeypatch, count_max, left
):
    monkeypatch.setattr(vanished_messages, "COUNT_MAX", count_max)
    outbox.is_served = False
    outbox.drop("taken")
    for name in numbered(BATCH):
        clocks.advance_database(1)
        outbox.send(name)

    outbox.sweep_twice()

    assert named(state="handed_over") == left
    assert shop.waiting() == numbered(BATCH)


def flush(server):
    with server.client() as client:
        client.flushall()


def restart_from_snapshot(server):
    server.kill()
    server.start()
    with server.client() as client:
        assert client.llen(f"concord.{conf.current().node}.marker") == 1


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize("lose_data", [flush, restart_from_snapshot])
def test_brokers_loss_is_resent_whatever_its_size_and_explains_no_later_purge(
    fragile_outbox, own_redis, clocks, lose_data, is_watched
):
    outbox, lost, purged = fragile_outbox, numbered(BATCH + 1), numbered(BATCH + 1, "purged")
    surroundings.watch()
    with own_redis.client() as client:
        client.save()
    outbox.send(*lost)
    clocks.advance_database(1)
    lose_data(own_redis)
    if is_watched:
        surroundings.watch()

    outbox.sweep_twice()
    assert outbox.shop.waiting() == lost

    rows().delete()
    outbox.drop(*purged)
    outbox.sweep_twice()
    assert named(state="held") == purged


def test_marker_is_planted_once_and_each_loss_is_dated_once(outbox, clocks):
    def watch():
        clocks.advance_database(SECOND_US)
        surroundings.watch()
        with broker.queues() as client:
            assert client.llen(f"concord.{conf.current().node}.marker") == 1
        return CeleryBroker.objects.get().loss_us

    assert [watch(), watch()] == [0, 0]
    for lose_data in (broker.clear, lambda: CeleryBroker.objects.update(server_id="earlier")):
        lose_data()
        noticed_us = clocks.now_us + SECOND_US
        assert [watch(), watch()] == [noticed_us, noticed_us]
