"""An outage of the database costs no task on RabbitMQ, whatever its queues do with messages."""

import pytest

from tests.support.celery_outbox.database_route import DatabaseRoute
from tests.support.celery_outbox.site_scenarios import overlapping
from tests.support.waiting import pass_time

pytestmark = [pytest.mark.parametrize("broker", ["rabbitmq"]), pytest.mark.slow]
POLICY_EXPIRES_S = 12


def prepare(site):
    site.broker.set_policy("^expiring$", {"expires": POLICY_EXPIRES_S * 1000})
    site.sweeper()


def declared(queue, **arguments):
    return {"QUEUE_ARGUMENTS": {queue: arguments}}


def cut_off(site, route, queue, **options):
    """Start a worker, and cut it off once it has shown that it claims the queue's messages."""
    worker = site.worker(queue, DATABASES=route.databases, **options).ready()
    site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_worker WHERE queue = %s", queue))
    route.cut()
    site.wait(lambda: "cannot record tasks" in worker.log())
    return worker


def send(caller, queue, count):
    for number in range(count):
        caller(f"idle.apply_async(['{queue} {number}'], queue={queue!r}).id")


def started(site, queue):
    lines = (site.folder / "notes").read_text().splitlines()
    return [int(line.split()[-1]) for line in lines if line.startswith(f"start {queue} ")]


@overlapping
def test_paused_queue_outlasts_a_policy_that_deletes_unused_queues(site):
    with DatabaseRoute(site) as route:
        worker = cut_off(site, route, "expiring")
        site.send("idle", "expiring", "expiring")
        site.wait(lambda: "is paused" in worker.log() and site.rows("expiring")["sent"])
        # The sweeper's look at an overdue message would keep the queue alive too.
        site.sql("UPDATE concord_celery_message SET due_us = due_us * 2 WHERE queue = 'expiring'")

        pass_time(POLICY_EXPIRES_S + 5)

        assert site.depth("expiring") == 1
        route.heal()
        assert site.settled("expiring", "state, sends") == {("succeeded", 1): 1}


@pytest.mark.parametrize(
    "pool",
    ["prefork", "solo", *(pytest.param(p, marks=pytest.mark.soak) for p in ("threads", "gevent"))],
)
@overlapping
def test_worker_keeps_a_limited_queues_messages_in_order_beyond_its_prefetch(site, pool):
    queue = f"kept.{pool}"
    settings = declared(queue, **{"x-max-length": 20})
    with DatabaseRoute(site) as route:
        worker = cut_off(site, route, queue, pool=pool, prefetch=1, **settings)
        send(site.caller(**settings), queue, 8)
        site.wait(lambda: worker.log().count("] received") == 8)
        assert started(site, queue) == []

        route.heal()

        assert site.settled(queue, "state, starts") == {("succeeded", 1): 8}
        assert started(site, queue) == list(range(8))
        options = f"[{worker.hostname!r}], timeout=60"
        assert (
            site.call(f"app.control.inspect({options}).stats()")[worker.hostname]["prefetch_count"]
            == 1
        )


@overlapping
def test_messages_that_a_cut_off_worker_keeps_reach_another(site):
    settings = declared("shared", **{"x-max-length": 20})
    with DatabaseRoute(site) as route:
        worker = cut_off(site, route, "shared", **settings)
        send(site.caller(**settings), "shared", 2)
        site.wait(lambda: worker.log().count("] received") == 2)
        options = f"destination=[{worker.hostname!r}], reply=True, timeout=60"
        site.call(f"app.control.cancel_consumer('shared', {options})")

        site.worker("shared", **settings)

        assert site.settled("shared", "state, reason") == {("succeeded", "returned"): 2}
        route.heal()
        site.wait(lambda: worker.log().count("Dropped a second copy") == 2)
        assert sorted(started(site, "shared")) == [0, 1]


@overlapping
def test_kept_message_goes_back_before_rabbitmq_would_close_the_channel(site):
    settings = declared("long", **{"x-max-length": 20})
    with DatabaseRoute(site) as route:
        worker = cut_off(site, route, "long", KEEP_S=1, **settings)
        send(site.caller(**settings), "long", 1)

        site.wait(lambda: worker.log().count("] received") >= 3)

        route.heal()
        assert site.settled("long", "state, starts") == {("succeeded", 1): 1}
