"""The broker loses its data, or the database is down, while real workers run."""

import re
import time

import pytest
from redis import Redis

from coordination.celery_outbox.core.states import LEASE_S
from coordination.celery_outbox.core.vanishing import DOUBT_SIZE
from tests.support.celery_outbox.site import BROKERS, celery_site, kill_server
from tests.support.waiting import pass_time

QUEUE = "celery"
MANY = DOUBT_SIZE + 20


def start_busy_worker(site, *tasks):
    site.sweeper()
    site.worker(QUEUE, slots=len(tasks), prefetch=1).ready()
    for task in tasks:
        site.send(task, task, QUEUE, gate="gate")
    site.wait(lambda: all(map(site.starts, tasks)))
    site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_broker"))


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["flush", "crash"])
@pytest.mark.parametrize("broker", BROKERS)
def test_loss_of_the_broker_is_no_purge(request, broker, fault):
    with celery_site(request, broker) as site:
        start_busy_worker(site, "atomic")
        site.send("plain", "durable", QUEUE, copies=MANY)
        site.send("plain", "transient", QUEUE, copies=MANY, options="delivery_mode=1")
        site.send("plain", "later", QUEUE, options="countdown=5")

        site.broker.flush([QUEUE]) if fault == "flush" else site.broker.crash()
        back_at = time.time()
        site.open_gate("gate")

        assert site.settled(QUEUE) == {"succeeded": 2 * MANY + 2}
        keys = "atomic", "durable", "transient", "later"
        assert [site.effects(key) for key in keys] == [1, MANY, MANY, 1]
        ((sent_us,),) = site.sql("SELECT max(sent_us) FROM concord_celery_message")
        print(f"The last task was sent {sent_us / 1e6 - back_at:.0f} s after the broker's return.")


def test_worker_outlasts_a_redis_that_dies_during_its_task(request):
    with celery_site(request, "redis") as site:
        worker = site.worker(QUEUE).ready()
        site.send("atomic", "first", QUEUE, gate="gate")
        site.wait(lambda: site.starts("first"))

        with site.broker.stopped():
            site.wait(lambda: re.search("Cannot connect|Unrecoverable", worker.log()))
            site.open_gate("gate")

        assert "Unrecoverable" not in worker.log()
        site.send("plain", "second", QUEUE)
        assert site.settled(QUEUE) == {"succeeded": 2}


@pytest.mark.soak
@pytest.mark.parametrize("broker", BROKERS)
def test_long_outage_of_the_database_only_delays_tasks(request, servers, broker):
    with celery_site(request, broker) as site:
        start_busy_worker(site, "plain", "late", "atomic")
        for task in ("plain", "late", "atomic"):
            site.send(task, "waiting", QUEUE, copies=5)
        site.wait(lambda: site.rows(QUEUE, "sends") == {1: 18})

        servers.stop("postgresql")
        try:
            site.send("atomic", "unsaved", QUEUE)
            pass_time(2 * LEASE_S + 5)
        finally:
            servers.restart("postgresql")
        pass_time(2 * LEASE_S + 5)
        site.open_gate("gate")

        # The running `@once` task has lost its transaction, so it is sent again.
        ends = {("succeeded", 1, 1): 17, ("succeeded", 2, 2): 1}
        assert site.settled(QUEUE, "state, sends, starts") == ends
        site.wait(lambda: site.effects("unsaved"))
        keys = "plain", "late", "atomic", "waiting", "unsaved"
        assert [site.effects(key) for key in keys] == [1, 1, 1, 15, 1]


@pytest.mark.soak
def test_crash_of_the_database_does_not_undo_the_end_of_a_late_task(request, servers):
    with celery_site(request, "redis") as site:
        site.worker(QUEUE).ready()
        for number in range(1, 4):
            site.send("late", "late", QUEUE)
            site.wait(lambda: site.rows(QUEUE)["succeeded"] == number)  # noqa: B023
            kill_server(servers, "postgresql")

            assert site.wait(lambda: site.rows(QUEUE)) == {"succeeded": number}


@pytest.mark.soak
def test_prefetched_messages_of_a_broken_connection_are_no_purge(request):
    with celery_site(request, "redis") as site:
        site.sweeper()
        site.worker(QUEUE, prefetch=2 * MANY).ready()
        site.send("plain", "running", QUEUE, gate="gate")
        last = site.send("plain", "prefetched", QUEUE, copies=MANY)
        site.wait(lambda: site.noted(f"received {last}"))

        with Redis.from_url(site.broker.url) as client:
            client.delete("unacked")  # as if the worker could not reach Redis to return them
            client.client_kill_filter(_type="normal")
        site.open_gate("gate")

        assert site.settled(QUEUE) == {"succeeded": MANY + 1}
        assert site.starts("prefetched") == MANY
