"""How the sweeper and the workers gather the evidence about a vanished message, on real stores."""

import psycopg
import pytest
from celery import current_app
from django.db import connection
from kombu import Connection

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import address_reports, purges, queue_workers, row_changes
from coordination.celery_outbox.operator.explanations import explain
from coordination.celery_outbox.signals import task_cancelled
from coordination.celery_outbox.sweeper import due_times, job, repository, surroundings
from coordination.celery_outbox.tables import CeleryBroker, CeleryPurge
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import consumers as celery_consumers
from tests.support.celery_outbox.stepped_worker import RENEW_S
from tests.support.celery_outbox.stopped_clocks import (
    LEASE_US,
    SECOND_US,
    named,
    numbered,
    row,
    rows,
)
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

MINUTE_US = 60 * SECOND_US
ELSEWHERE = "e" * 32


@pytest.fixture(autouse=True)
def _stop_the_clock_of_purges(clocks, monkeypatch):
    monkeypatch.setattr(purges, "clock", clocks)
    monkeypatch.setattr("coordination.celery_outbox.purge_hooks.clock", clocks)


def purge_through_celery(outbox):
    outbox.clocks.advance_database(1)
    return outbox.shop.app.control.purge()


@pytest.mark.guarantee(name="celery-outbox")
def test_single_message_that_vanishes_without_evidence_is_held_and_runs_if_it_turns_up(
    outbox, shop
):
    surroundings.watch()
    outbox.send("taken")
    message = shop.take()

    outbox.sweep_twice()

    assert (shop.waiting(), named(state="held", payload__isnull=False)) == ([], ["taken"])
    assert "neither the broker nor a worker has failed" in str(explain(row("taken")))
    assert shop.run(message) == "taken"
    assert (row("taken").state, explain(row("taken"))) == ("succeeded", None)


def test_celerys_purge_discards_what_it_removes_and_nothing_that_follows(outbox, shop, clocks):
    outbox.send("taken", "purged")
    message = shop.take()
    assert purge_through_celery(outbox) == 1
    outbox.lose("later")

    outbox.sweep_twice()

    assert named(state="discarded", reason="purged") == ["purged", "taken"]
    assert shop.waiting() == named(reason="data_lost") == ["later"]
    assert shop.run(message) == "taken"


def test_purge_cancels_each_task_once(outbox):
    cancelled = []

    def receiver(args, reason, **_):
        cancelled.append((args, reason))

    outbox.send("purged")
    purge_through_celery(outbox)
    task_cancelled.connect(receiver)
    try:
        outbox.sweep_twice()
        outbox.sweep_twice()
    finally:
        task_cancelled.disconnect(receiver)

    assert cancelled == [(["purged"], "purge")]


def test_purge_of_another_broker_discards_nothing(outbox, shop, own_redis):
    outbox.drop("vanished")
    outbox.clocks.advance_database(1)
    with Connection(own_redis.url) as other:
        shop.app.control.purge(connection=other)

    outbox.sweep_twice()

    assert (CeleryPurge.objects.count(), named(state="held")) == (1, ["vanished"])


def test_purge_succeeds_if_it_cannot_be_recorded(outbox, caplog):
    outbox.send("purged")
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE concord_celery_purge RENAME TO away")
        try:
            assert purge_through_celery(outbox) == 1
        finally:
            cursor.execute("ALTER TABLE away RENAME TO concord_celery_purge")

    assert "will be held" in caplog.text


def test_operators_discard_refuses_the_claim_that_a_purge_allows(outbox, shop):
    outbox.send("discarded")
    rows().update(reason="purged")  # of an earlier send

    assert row_changes.discard(rows()) == 1

    assert shop.run() != "discarded"
    assert row("discarded").starts == 0


@pytest.mark.guarantee(name="celery-outbox")
def test_messages_that_a_purge_has_missed_survive_their_workers_death(worker, outbox, shop):
    worker.deliver("running", "prefetched")
    outbox.send("countdown", countdown=5)
    worker.next_request()
    worker.renew()
    outbox.send("purged")
    assert purge_through_celery(outbox) == 1
    worker.renew()
    worker.main._leases.consumer = None  # so its leases end

    outbox.sweep(6 * MINUTE_US)
    outbox.sweep(LEASE_US)

    assert named(state="discarded") == ["purged"]
    assert named(reason="worker_died") == ["countdown", "prefetched"]


@pytest.mark.parametrize(("count", "state"), [(4, "sent"), (5, "held")])
def test_dead_worker_accounts_for_twice_its_last_prefetch(outbox, count, state):
    outbox.see_worker("dead", prefetch=1)
    outbox.see_worker("dead", prefetch=2)
    outbox.drop(*numbered(count))

    outbox.sweep_twice()

    assert named(state=state, sends=1 + (state == "sent")) == numbered(count)


def test_purge_that_is_noticed_in_two_waves_is_held_whole(outbox, clocks):
    outbox.see_worker("dead", prefetch=1)
    outbox.drop("first", "second")
    clocks.advance_database(SECOND_US)
    outbox.drop("third", "much later")
    rows("much later").update(due_us=clocks.now_us + MINUTE_US)

    for after_us in [*[LEASE_US - SECOND_US, SECOND_US] * 2, MINUTE_US, LEASE_US]:
        outbox.sweep(after_us)

    assert named(state="held") == named() == ["first", "much later", "second", "third"]


@pytest.mark.parametrize(("late_s", "state"), [(2, "held"), (2.5, "sent")])
def test_overdue_poll_of_redis_accounts_for_a_message(
    worker, outbox, clocks, monkeypatch, late_s, state
):
    monkeypatch.setattr("coordination.connections.celery.compat.clock", clocks)
    outbox.drop("in the lost reply")
    channel = worker.consumer.task_consumer.channel
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(channel, "_in_poll", True)
        sent_at = clocks.now_s + RENEW_S - channel.brpop_timeout - late_s
        patch.setattr(channel, "_brpop_sent_at", sent_at, raising=False)
        worker.renew()

    for _ in range(8):
        worker.renew()
        outbox.sweep()

    assert row("in the lost reply").state == state


@pytest.mark.parametrize(("was_watched", "state"), [(False, "held"), (True, "handed_over")])
def test_message_from_before_the_first_worker_is_held_if_a_loss_would_have_left_no_sign(
    outbox, clocks, was_watched, state
):
    CeleryBroker.objects.all().delete()
    if was_watched:
        surroundings.watch()
    clocks.advance_database(1)
    outbox.drop("flushed")
    clocks.advance_database(1)
    surroundings.watch()
    outbox.see_worker(up_us=0)

    outbox.sweep_twice()

    assert row("flushed").state == state


@pytest.mark.parametrize(("hostname", "state"), [("live", "held"), ("theirs", "handed_over")])
def test_worker_without_concord_is_found_by_remote_control(outbox, monkeypatch, hostname, state):
    monkeypatch.setattr(celery_consumers, "hostnames", lambda *_, **__: [hostname])
    outbox.drop("taken")

    outbox.sweep_twice()

    assert row("taken").state == state


@pytest.mark.parametrize(("calls_celerys", "state"), [(False, "handed_over"), (True, "running")])
def test_own_strategy_gets_its_message_unless_it_calls_celerys(
    worker, outbox, calls_celerys, state
):
    outbox.send("batched")
    request = worker.next_request()

    def strategy():
        if calls_celerys:
            worker.submit(request)

    worker.main.own_strategies.run(strategy, request.request_dict)
    worker.settle()

    assert row("batched").state == state
    assert ("own Strategy" in str(explain(row("batched")))) != calls_celerys


def test_worker_that_has_left_its_last_queue_is_not_dead(worker, outbox, shop):
    outbox.drop("purged")
    worker.consumer.task_consumer.cancel_by_queue(shop.queue)

    for _ in range(8):
        worker.renew()
        outbox.sweep()

    assert named(state="held") == ["purged"]


def test_worker_announces_only_the_queues_that_it_consumes(worker, shop):
    shop.app.amqp.queues.select_add(shop.app.amqp.queues["another service's"])

    worker.renew()

    assert list(queue_workers.read()[0]) == [shop.queue]


def test_messages_that_a_stopping_worker_returns_do_not_seem_overtaken(worker, outbox, clocks):
    worker.deliver("running", "held")
    worker.renew()
    worker.deliver("recent")
    clocks.advance_database(6 * SECOND_US)
    outbox.drop("started later")
    rows("started later").update(state="running")
    outbox.send("backlog")

    worker.stop()
    rows().filter(state="running").update(state="succeeded", due_us=2**60)
    outbox.sweep_twice()

    assert named(state="sent", is_suspect=False) == ["backlog", "held", "recent", "running"]


def test_message_that_the_broker_delays_enters_its_queue_at_its_eta(outbox, clocks):
    outbox.drop("delayed", countdown=20)
    clocks.advance_database(10 * SECOND_US)
    outbox.drop("started earlier")
    rows("started earlier").update(state="succeeded", due_us=2**60)
    outbox.send("backlog")

    outbox.sweep(MINUTE_US)
    outbox.sweep(LEASE_US)

    assert named(state="sent", is_suspect=False) == ["backlog", "delayed"]


def test_resent_messages_do_not_delay_the_rest_of_a_loss(outbox, shop, clocks, monkeypatch):
    monkeypatch.setattr(repository, "CHECK_ROWS", 3)
    outbox.send(*numbered(7))
    clocks.advance_database(5 * SECOND_US)
    outbox.lose("youngest")

    for _ in range(4):
        outbox.sweep(5 * SECOND_US)

    assert shop.waiting() == [*numbered(7), "youngest"]


@pytest.mark.parametrize(
    ("policy", "reason"), [("allkeys-lru", "evicted"), ("volatile-lru", "no_evidence")]
)
def test_eviction_is_evidence_only_if_it_can_take_a_queue(
    fragile_outbox, own_redis, policy, reason
):
    surroundings.watch()
    fragile_outbox.send("vanished")
    with own_redis.client() as client:
        client.delete(fragile_outbox.shop.queue)
        marker = f"concord.{conf.current().node}.marker"
        saved = {key: client.dump(key) for key in client.scan_iter()}
        client.set("page", "text", ex=600)
        client.config_set("maxmemory-policy", policy)
        client.config_set("maxmemory", 1)
        until(lambda: client.info("stats")["evicted_keys"])
        client.config_set("maxmemory", 0)
        for key, value in saved.items():
            client.restore(key, 0, value, replace=True)
        assert client.exists(marker)

    fragile_outbox.sweep_twice()

    assert row("vanished").reason == reason


def test_loss_while_no_sweeper_runs_is_evidence(outbox, shop):
    key = f"{conf.current().node}@{celery_addresses.of_app(current_app)}"
    CeleryBroker.objects.create(node=key, server_id="earlier", loss_us=0)
    outbox.drop("lost")

    outbox.sweep_twice()

    assert shop.waiting() == ["lost"]


def leave_rows_of(outbox, address):
    outbox.lose("sent", "running")
    outbox.save("saved")
    rows("running").update(state="running", may_rerun=True)
    rows().update(broker=address)


@pytest.mark.guarantee(name="celery-outbox")
def test_rows_of_a_broker_with_its_own_sweeper_are_left_alone(outbox, shop, clocks):
    leave_rows_of(outbox, ELSEWHERE)
    before = list(rows().order_by("id").values())
    CeleryBroker.objects.create(node=f"{conf.current().node}@{ELSEWHERE}", loss_us=0, seen_us=2**60)

    for _ in range(3):
        outbox.sweep(2 * MINUTE_US)

    assert (shop.waiting(), list(rows().order_by("id").values())) == ([], before)


def test_rows_of_an_unwatched_broker_are_held_until_an_operator_sends_them_here(outbox, shop):
    leave_rows_of(outbox, ELSEWHERE)
    outbox.sweep_twice()

    outbox.sweep(MINUTE_US - LEASE_US - 1)
    assert named(state="held") == []
    outbox.sweep(1)
    assert named(state="held", reason="other_broker") == ["saved", "sent"]
    outbox.sweep(LEASE_US)
    assert (shop.waiting(), row_changes.send_again(rows())) == ([], 3)
    outbox.sweep()

    assert sorted(shop.waiting()) == named(reason="operator") == ["running", "saved", "sent"]


def test_another_address_of_the_broker_is_learned_from_a_message_that_arrives(worker, outbox, shop):
    outbox.send("arrives")
    rows().update(broker=ELSEWHERE)
    worker.receive()
    worker.renew()
    until(lambda: ELSEWHERE in worker.main._reporter._reported_addresses)
    address_reports.send(current_app, ["not an address"])
    surroundings.watch()

    assert sorted(surroundings.addresses().own) == sorted(
        ["", ELSEWHERE, celery_addresses.of_app(current_app)]
    )


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("redis://localhost", "redis://:secret@127.0.0.1:6379/0", True),
        ("amqp://a:b@one;amqp://a:b@two", "amqp://two//;amqp://one//", True),
        ("redis://cache/0", "redis://cache/1", False),
        ("redis://cache", "redis://cache:6380", False),
        ("amqp://host/blue", "amqp://host/green", False),
    ],
)
def test_address_names_the_queues_and_not_the_client(one, other, is_same):
    addresses = {celery_addresses.of_connection(Connection(url)) for url in (one, other)}

    assert (len(addresses) == 1) == is_same


def entries_read(action):
    sql = PortableSql("default")
    read = "SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE relname LIKE '%%_message'"
    counts = []
    for step in (lambda: None, action):
        step()
        sql.value("SELECT pg_stat_force_next_flush()")
        counts.append(sql.value(read))
    return counts[1] - counts[0]


@pytest.fixture
def backup(outbox):
    """Hold a snapshot, while 300 tasks end."""
    with psycopg.connect(**connection.get_connection_params() | {"context": None}) as reader:
        reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        reader.execute("SELECT 1")
        outbox.send(*numbered(300))
        rows().update(state="succeeded", due_us=2**60)
        for _ in range(due_times.OLD_TRANSACTIONS):
            reader.execute("SELECT 1")
            PortableSql("default").value("SELECT pg_current_xact_id()::text")
        outbox.sweep(MINUTE_US)
        yield


def test_old_snapshot_does_not_slow_the_idle_sweeper(outbox, backup):
    poll = job.job().work.sql

    assert entries_read(lambda: (PortableSql("default").value(poll), job.step("default"))) < 20


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("late_us", "after_s"), [(2 * SECOND_US, 0), (5 * MINUTE_US, 15), (2**50, 60)]
)
def test_row_that_commits_late_is_found_under_an_old_snapshot(
    outbox, shop, clocks, backup, late_us, after_s
):
    outbox.purge()
    outbox.save("late")
    rows("late").update(due_us=clocks.now_us - late_us)

    if after_s:
        clocks.now_s += after_s - 1
        job.step("default")
        assert shop.waiting() == []
        clocks.now_s += 1
    job.step("default")

    assert shop.waiting() == ["late"]
