"""Real workers of a site that accepts only its own serializer."""

import pytest

from tests.support.celery_outbox.serializers import OWN_JSON, SEALED
from tests.support.celery_outbox.site import celery_site

REJECTED = "ContentDisallowed"


def only(serializer):
    return {
        "CELERY_TASK_SERIALIZER": serializer,
        "CELERY_RESULT_SERIALIZER": serializer,
        "CELERY_ACCEPT_CONTENT": [serializer],
    }


def start_call_worker(site, **settings):
    command = ("-m", "django", "concord", "worker", f"--queues={site.name}.call", "--concurrency=1")
    worker = site.start("call", *command, **settings)
    site.wait(lambda: "ready for tasks" in worker.log() or worker.popen.poll())
    return worker


def call_concord(site, worker, **settings):
    """Return the response to a call of the Celery API, or None if the worker rejects the call."""
    call = site.caller(**settings)
    call("result = app.send_task('coordination.counter.add', ['n', 7], serializer='json')\n0")
    site.wait(lambda: REJECTED in worker.log() or call("result.ready()"))
    return call("result.result")


@pytest.mark.cases(ci=1, oldest=1)
@pytest.mark.parametrize("serializer", [SEALED, OWN_JSON])
def test_task_survives_a_flush_of_the_broker(request, serializer):
    settings = only(serializer)
    with celery_site(request, "redis") as site:
        site.call = site.caller(**settings)
        site.sweeper(**settings)
        site.worker("celery", prefetch=1, **settings).ready()
        site.send("late", "busy", "celery", gate="gate")
        site.wait(lambda: site.starts("busy") and site.sql("SELECT 1 FROM concord_celery_broker"))
        site.wait(lambda: site.depth(f"concord.{site.name}.marker"))
        task_id = site.send("atomic", "flushed", "celery")

        site.broker.flush(["celery"])
        site.open_gate("gate")

        site.wait(lambda: site.hurry("celery") or site.effects("flushed"))
        assert site.settled("celery", "state, sends") == {("succeeded", 1): 1, ("succeeded", 2): 1}
        assert site.call(f"app.AsyncResult({task_id!r}).get(60)") == "flushed"


@pytest.mark.cases(ci=1, oldest=1)
@pytest.mark.parametrize(
    ("serializer", "spawns"), [(OWN_JSON, False), (OWN_JSON, True), ("pickle", False)]
)
def test_concords_worker_accepts_concords_json(request, serializer, spawns):
    settings = only(serializer) | {"AS_ON_MACOS": spawns}
    with celery_site(request, "redis") as site:
        worker = start_call_worker(site, **settings)

        assert call_concord(site, worker, **settings) == {"ok": True, "code": "ok", "value": 7}


def test_no_worker_accepts_json_if_the_site_requires_signatures(request):
    with celery_site(request, "redis") as site:
        worker = start_call_worker(site, **only(SEALED))

        assert call_concord(site, worker, **only(SEALED)) is None
        assert "Add 'json' to CELERY_ACCEPT_CONTENT" in worker.log()


def test_sites_worker_that_rejects_json_leaves_concords_queue_alone(request):
    with celery_site(request, "redis") as site:
        worker = site.worker("celery", **only(OWN_JSON)).ready()

        call = site.caller(**only(OWN_JSON))
        ask = f"app.control.inspect([{worker.hostname!r}], timeout=60, limit=1).active_queues()"
        assert [queue["name"] for queue in call(ask)[worker.hostname]] == ["celery"]
