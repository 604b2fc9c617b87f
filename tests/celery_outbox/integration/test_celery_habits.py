"""What a project does with Celery works as before, in each kind of worker."""

from contextlib import suppress

import pytest
from kombu import Connection, Exchange, Queue

from tests.support.celery_outbox.site import APP, celery_site

pytestmark = pytest.mark.cases(oldest="all", newest="all")

QUEUES = "celery,celery.routed,direct,topic.a,topic.b,everyone"
KINDS = ("prefork", "threads", "gevent", "solo", "concord")
SOAK = [f"{kind}-{broker}" for broker in ("redis", "rabbitmq") for kind in KINDS][1:]
GET = "get(timeout=60)"


@pytest.fixture(
    scope="module",
    params=["prefork-redis", *(pytest.param(each, marks=pytest.mark.soak) for each in SOAK)],
)
def site(request):
    kind, broker = request.param.split("-")
    with celery_site(request, broker) as site:
        if kind == "concord":
            site.start("run", "-m", "django", "concord", "run", f"--queues={QUEUES}")
        else:
            site.worker(QUEUES, pool=kind, slots=1 if kind == "solo" else 2).ready()
        yield site


def states(site, task_id):
    sql = "SELECT state, error FROM concord_celery_message WHERE task_id = %s ORDER BY created_us"
    site.wait(lambda: all(row[0] not in ("sent", "running") for row in site.sql(sql, task_id)))
    return site.sql(sql, task_id)


def run(site, call):
    """Return the id and the value or error of a call's result."""
    return site.call(f"result = {call}\nresult.id, result.get(timeout=60, propagate=False)")


def test_results_and_signals(site):
    task_id, value = run(site, "add.delay(1, 2)")

    assert (value, states(site, task_id)) == (3, [("succeeded", "")])
    for signal in site.call("SIGNALS"):
        assert site.noted(f"{signal} {task_id}") == 1, signal


def test_failure_calls_its_errback(site):
    call = "plain.apply_async(['bad'], {'fails': True}, link_error=errback.si('errback'))"
    task_id, error = run(site, call)

    assert (error, states(site, task_id)) == ("bad", [("failed", "ValueError")])
    site.wait(lambda: site.effects("errback"))


def test_retries(site):
    task_id, value = run(site, "retrying.delay('retried')")

    assert value == "retried"
    assert states(site, task_id) == [("retried", "KeyError")] * 2 + [("succeeded", "")]


def test_task_sees_only_its_own_headers(site):
    seen = run(site, "headers.apply_async(headers={'tenant': 'a'})")[1]

    assert seen["tenant"] == "a"
    assert not [name for name in seen if name.startswith("concord")]


@pytest.mark.parametrize(
    ("canvas", "value"),
    [
        ("add.s(1, 2) | add.s(3)", 6),
        ("celery.group(add.s(1, 2), add.s(3, 4))", [3, 7]),
        ("celery.chord([add.s(1, 2), replacing.s(3, 4)], total.s())", 10),
        ("replacing.s(1, 2) | celery.group(add.s(1), add.s(2)) | total.s()", 9),
        ("add.starmap([(1, 2), (3, 4)])", [3, 7]),
    ],
    ids=["chain", "group", "chord", "nested", "starmap"],
)
def test_canvas_in_a_transaction(site, canvas, value):
    site.call(f"with transaction.atomic(): sent = ({canvas}).delay()\nNone")

    assert site.call(f"sent.{GET}") == value


def test_routes_and_named_exchanges(site):
    run(site, "routed.delay('routed')")
    run(site, "add.apply_async([1, 2], exchange='named', routing_key='key')")

    assert site.settled("celery.routed") == site.settled("direct") == {"succeeded": 1}


def test_topic_and_broadcast_reach_every_queue(site):
    run(site, "add.delay(1, 2)")  # the worker has declared its queues
    site.send("plain", "news", "topic.a", options="routing_key='news.sport'")
    # On Redis, kombu takes an exchange that the sender has not declared for a direct one.
    site.send("plain", "everyone", "everyone", options="declare=[Exchange('everyone', 'fanout')]")

    site.wait(lambda: (site.effects("news"), site.effects("everyone")) == (2, 1))
    assert site.settled("", "state, sends") == {("handed_over", 1): 2}


def test_busy_lock_is_retried(site):
    task_id = site.call("""
        with coordination.lock("busy"):
            sent = locking.delay("busy")
            until(lambda: count(f"task_postrun {sent.id}"))
        sent.id
    """)

    site.wait(lambda: site.effects("busy"))
    ends = [state for state, _ in states(site, task_id)]
    assert (ends[0], ends[-1], site.starts("busy")) == ("postponed", "succeeded", 1)


def test_task_sent_event_and_protocol_1(site):
    caller = site.caller(CELERY_TASK_SEND_SENT_EVENT=True, CELERY_TASK_PROTOCOL=1)
    with Connection(site.broker.url) as connection:
        kind = "fanout" if connection.transport.driver_type == "redis" else "topic"
        events = connection.SimpleQueue(Queue("events", Exchange("celeryev", kind), "#"))
        with suppress(events.Empty):
            events.get(timeout=0.2)  # which subscribes, and may get a worker's heartbeat

        task_id, value = caller(f"result = add.delay(1, 2)\nresult.id, result.{GET}")

        while (event := events.get(timeout=60).payload)["type"].startswith("worker-"):
            pass
        events.close()
    assert (value, event["type"], event["uuid"]) == (3, "task-sent", task_id)
    assert states(site, task_id) == [("handed_over", "")]


@pytest.mark.soak
@pytest.mark.parametrize(
    "scheduler", ["celery.beat.Scheduler", "coordination.workers.beat.SharedScheduler"]
)
def test_beat(site, scheduler):
    schedule = {scheduler: {"task": "once", "schedule": 1, "args": [scheduler]}}
    rows = "SELECT count(*) FROM concord_celery_message WHERE task = 'once' AND starts = 1"
    before = site.sql(rows)[0][0]
    command = "-m", "celery", "--app", APP, "beat", f"--scheduler={scheduler}"
    beat = site.start("beat", *command, CELERY_BEAT_SCHEDULE=schedule)

    site.wait(lambda: site.effects(scheduler) >= 2)
    beat.kill()

    assert site.sql(rows)[0][0] >= before + 2


@pytest.mark.soak
def test_rpc_results(site):
    site.worker("rpc", CELERY_RESULT_BACKEND="rpc://")
    caller = site.caller(CELERY_RESULT_BACKEND="rpc://")
    caller("with transaction.atomic(): sent = add.apply_async([1, 2], queue='rpc')\nNone")

    assert site.settled("rpc") == {"succeeded": 1}
    assert caller(f"sent.{GET}") == 3
