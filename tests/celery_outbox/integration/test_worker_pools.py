"""The gate knows each pool's free processes, on every version of Celery."""

import signal
from contextlib import closing
from functools import partial
from urllib.parse import urlsplit

import celery
import psutil
import pytest

from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.interruptions.network import Network
from tests.support.interruptions.protocols import Protocol
from tests.support.process_trees import for_each_existing

pytestmark = [ON_EACH_BROKER, pytest.mark.cases(oldest="all", newest="all")]


def prepare(site):
    """No sweeper runs, so that only the worker can end a row."""


def fill(site, queue, key, slots):
    """Send one task more than the pool can run, and wait until it is full."""
    site.send("idle", key, queue, copies=slots + 1, gate=key)
    site.wait(lambda: site.starts(key) == slots, queue)
    assert site.rows(queue)["running"] == slots


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
@overlapping
def test_pool_runs_as_many_tasks_as_it_has_processes(site, pool):
    site.worker(pool, pool=pool, slots=3).ready()

    fill(site, pool, pool, 3)


@overlapping
def test_spawned_processes_run_and_end_their_tasks(site):
    if celery.VERSION < (5, 7):
        pytest.skip("needs Celery 5.7")
    site.worker("spawned", slots=2, CELERY_WORKER_POOL_START_METHOD="spawn").ready()

    fill(site, "spawned", "spawned", 2)
    site.open_gate("spawned")

    assert site.settled("spawned", "state, starts") == {("succeeded", 1): 3}


@overlapping
def test_tasks_keep_their_leases_when_their_rate_limit_is_replaced(site):
    worker = site.worker("limited").ready()
    worker.command("rate_limit", "idle", "1/h")
    site.send("idle", "limited", "limited", copies=3)
    is_held = "state = 'sent' AND due_us > sent_us + 60000000"
    site.wait(lambda: site.rows("limited", is_held)[True] == 2, "limited")

    worker.command("rate_limit", "plain", "1/h")

    sighting = "SELECT seen_us FROM concord_celery_worker WHERE queue = 'limited'"
    for _ in range(3):
        site.wait(partial(lambda last: site.sql(sighting) != last, site.sql(sighting)))
    assert site.rows("limited", is_held)[True] == 2


@overlapping
def test_autoscaled_pool_grows_for_waiting_tasks(site):
    site.worker("scaled", "--autoscale=3,0").ready()

    fill(site, "scaled", "scaled", 3)


@overlapping
def test_child_that_dies_before_the_pool_has_seen_its_start_is_not_repeated(site):
    worker = site.worker("unseen").ready()
    site.send("idle", "unseen warm-up", "unseen")
    assert site.settled("unseen") == {"succeeded": 1}
    (child,) = worker.children()
    child.send_signal(signal.SIGSTOP)
    site.send("plain", "unseen", "unseen", crashes=1)
    options = f"destination=[{worker.hostname!r}], reply=True, timeout=60"

    site.wait(
        lambda: site.call(f"app.control.broadcast('miss_a_start', {options})")[0][worker.hostname]
    )

    assert site.settled("unseen") == {"succeeded": 1, "lost": 1}
    assert site.starts("unseen") == 1


@pytest.mark.parametrize("fate", ["ends", "dies"])
@overlapping
def test_tasks_that_run_during_a_reconnect_free_their_processes(site, fate):
    queue, network = f"reconnect.{fate}", Network()
    port = urlsplit(site.broker.url).port
    url = site.broker.url.replace(f":{port}", f":{network.proxy(port, Protocol())}")
    with closing(network):
        worker = site.worker(queue, slots=2, CELERY_BROKER_URL=url).ready()
        site.send("idle", queue, queue, copies=2, gate=queue)
        site.wait(lambda: site.starts(queue) == 2)
        network.hang_up()
        site.wait(lambda: worker.log().count("Connected to") > 1)

        if fate == "dies":
            for_each_existing(worker.children(), psutil.Process.kill)
        site.open_gate(queue)

        site.send("idle", f"{queue} later", queue, copies=2, gate="never")
        site.wait(lambda: site.starts(f"{queue} later") == 2, queue)


@overlapping
def test_cold_shutdown_does_not_wait_for_a_once_task_and_leaves_it_to_the_sweeper(site):
    worker = site.worker("cold").ready()
    site.send("atomic", "cold", "cold", gate="never")
    site.wait(lambda: site.starts("cold"))
    query = f"app.control.inspect([{worker.hostname!r}], timeout=60).active()"
    site.wait(lambda: site.call(query)[worker.hostname])

    worker.popen.send_signal(signal.SIGQUIT)

    site.wait(lambda: worker.popen.poll() is not None)
    assert site.rows("cold", "state, may_rerun") == {("running", True): 1}


@overlapping
def test_embedded_beat_saves_its_tasks(site):
    entry = {"task": "idle", "schedule": 0.2, "args": ["beat"], "options": {"queue": "beat"}}
    site.worker("beat", "--beat", CELERY_BEAT_SCHEDULE={"entry": entry}).ready()

    site.wait(lambda: site.starts("beat") >= 2)

    assert site.rows("beat").total() >= 2


@overlapping
def test_workers_that_a_test_embeds_in_one_process_both_run_and_stop(site):
    threads = site.caller()("""
        from celery.contrib.testing.worker import start_worker
        options = {"perform_ping_check": False, "shutdown_timeout": 60}
        options["use_eventloop"] = False  # or Celery would run one loop in two threads
        with start_worker(app, queues=["embedded.a"], hostname="a@embedded", **options):
            with start_worker(app, queues=["embedded.b"], hostname="b@embedded", **options):
                add.apply_async([1, 2], queue="embedded.a").get(60, disable_sync_subtasks=False)
                add.apply_async([1, 2], queue="embedded.b").get(60, disable_sync_subtasks=False)
        threads()
    """)

    assert site.rows("embedded.a") == site.rows("embedded.b") == {"succeeded": 1}
    assert not [name for name in threads if name.startswith("concord-celery")]


@overlapping
def test_nothing_is_claimed_for_a_process_that_is_being_replaced(site):
    options = {"START_GATE": "replaced start", "CELERY_WORKER_PROC_ALIVE_TIMEOUT": 600}
    site.open_gate("replaced start")
    site.worker("replaced", "--max-tasks-per-child=1", **options).ready()
    site.send("idle", "replaced", "replaced", gate="replaced")
    last = site.send("idle", "replaced", "replaced")
    site.wait(lambda: site.starts("replaced") and site.noted(f"received {last}"))
    (site.folder / "replaced start").unlink()

    site.open_gate("replaced")
    site.wait(lambda: site.noted("process waits for replaced start"))

    assert site.wait(lambda: site.rows("replaced")["succeeded"])
    assert site.rows("replaced") == {"succeeded": 1, "sent": 1}
    site.open_gate("replaced start")
    assert site.settled("replaced") == {"succeeded": 2}
