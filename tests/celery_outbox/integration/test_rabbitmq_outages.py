"""An outage of the database costs no task on RabbitMQ, whatever its queues do with messages."""

import pytest

from tests.support.celery_outbox.database_route import DatabaseRoute
from tests.support.celery_outbox.site import celery_site
from tests.support.celery_outbox.site_scenarios import overlapping
from tests.support.waiting import pass_time

pytestmark = [
    pytest.mark.parametrize("broker", ["rabbitmq"]),
    pytest.mark.cases(newest="all"),
]
POLICY_EXPIRES_S = 12


def prepare(site):
    site.broker.set_policy("^expiring$", {"expires": POLICY_EXPIRES_S * 1000})
    site.sweeper()


def declared(queue, **arguments):
    return {"QUEUE_ARGUMENTS": {queue: arguments}}


def cut_off(site, route, queue, **options):
    """Start a worker, and cut it off once it has shown that it claims the queue's messages."""
    worker = site.worker(queue, DATABASES=route.databases, **options).ready()
    first = queue.partition(",")[0]
    site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_worker WHERE queue = %s", first))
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


@pytest.mark.cases(oldest=1)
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


@pytest.mark.parametrize("kind", ["quorum", "auto_delete"])
@overlapping
def test_worker_keeps_the_messages_of_other_kinds_of_limited_queue(site, kind):
    queue = f"kept.{kind}"
    if kind == "quorum":
        settings = declared(queue, **{"x-max-length": 20, "x-queue-type": "quorum"})
    else:
        settings = declared(queue, **{"x-max-length": 20}) | {"AUTO_DELETE": True}
    with DatabaseRoute(site) as route:
        worker = cut_off(site, route, queue, prefetch=1, **settings)
        send(site.caller(**settings), queue, 8)
        site.wait(lambda: worker.log().count("] received") >= 8)

        route.heal()

        assert site.settled(queue, "state, sends, starts") == {("succeeded", 1, 1): 8}
        assert started(site, queue) == list(range(8))
        assert worker.log().count("] received") == 8


@overlapping
@pytest.mark.cases(oldest=1)
def test_outage_leaves_each_queue_one_consumer_with_the_workers_prefetch_count(site):
    settings = declared("mixed.kept", **{"x-max-length": 20})
    with DatabaseRoute(site) as route:
        worker = cut_off(site, route, "mixed.kept,mixed.paused", prefetch=1, **settings)
        caller = site.caller(**settings)
        send(caller, "mixed.paused", 1)
        site.wait(lambda: "is paused" in worker.log())
        send(caller, "mixed.kept", 4)
        site.wait(lambda: worker.log().count("] received") == 5)

        route.heal()

        assert site.settled("mixed.kept") == {"succeeded": 4}
        assert site.settled("mixed.paused") == {"succeeded": 1}
        # A consumer's count is 0 if the broker limits the whole channel instead.
        assert site.broker.prefetch_counts("mixed.kept") in ([0], [1])
        assert site.broker.prefetch_counts("mixed.paused") in ([0], [1])


def test_message_is_returned_only_once_to_a_queue_that_is_quorum_by_default(request, broker):
    with celery_site(request, broker) as site, DatabaseRoute(site) as route:
        if site.broker.version() < (4,):
            pytest.skip("Celery's global prefetch count fails on a quorum queue before RabbitMQ 4")
        site.broker.set_default_queue_type("quorum")
        site.broker.set_policy("^counted$", {"delivery-limit": 1})
        workers = [site.worker("counted", DATABASES=route.databases) for _ in range(2)]
        for worker in workers:
            worker.ready()
        rows = "SELECT 1 FROM concord_celery_worker WHERE queue = 'counted'"
        site.wait(lambda: len(site.sql(rows)) == 2)
        route.cut()
        site.wait(lambda: all("cannot record tasks" in worker.log() for worker in workers))

        site.send("idle", "counted", "counted")

        def count(text):
            return sum(text in worker.log() for worker in workers)

        site.wait(lambda: count("is paused") + count("tasks wait in this worker") == 2)
        assert count("is paused") == 1
        route.heal()
        assert site.settled("counted", "state, sends, starts") == {("succeeded", 1, 1): 1}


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
