"""Workers that die, freeze or are merely slow, in real time. Each test has a queue of its own."""

import signal

import pytest
from kombu import Connection

from coordination.celery_outbox.core.states import LEASE_S
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.waiting import pass_time

pytestmark = ON_EACH_BROKER
#: By this time, the sweeper would have given a silent message up.
TWO_CHECKS_S = 2 * LEASE_S + 8
COUNTS = "state, sends, starts"


def prepare(site):
    site.sweeper()
    site.shared = site.worker("waiting")


def occupy(site, queue, task="plain"):
    """Start a task that runs until the gate of the queue's name is opened."""
    site.send(task, f"{queue} gate", queue, gate=queue)
    site.wait(lambda: site.starts(f"{queue} gate"))


@pytest.mark.cases(valkey=1)
@overlapping
def test_killed_worker_repeats_only_what_may_run_again(site):
    worker = site.worker("killed", slots=3, prefetch=50).ready()
    for task in ("plain", "late", "atomic"):
        site.send(task, f"killed {task}", "killed", gate="killed")
    site.wait(lambda: site.rows("killed")["running"] == 3)
    site.send("plain", "killed eta", "killed", options="countdown=5")
    last = site.send("plain", "killed prefetched", "killed", copies=120)
    site.wait(lambda: site.noted(f"received {last}"))

    worker.kill()
    site.open_gate("killed")
    site.worker("killed")

    assert site.settled("killed", "state, error") == {
        ("succeeded", ""): 123,
        ("lost", "WorkerLostError"): 1,
    }
    keys = "plain", "late", "atomic", "eta", "prefetched"
    assert [site.starts(f"killed {key}") for key in keys] == [1, 2, 2, 1, 120]
    assert [site.effects(f"killed {key}") for key in keys] == [0, 1, 1, 1, 120]


@pytest.mark.soak
@overlapping
def test_countdowns_of_a_killed_worker_are_no_purge(site):
    worker = site.worker("etas", prefetch=200).ready()
    site.worker("etas").ready().stop()
    last = site.send("plain", "etas", "etas", copies=350, options="countdown=20")
    site.wait(lambda: site.noted(f"received {last}"))

    worker.kill()
    site.worker("etas")

    assert site.settled("etas") == {"succeeded": 350}
    assert site.starts("etas") == 350


@pytest.mark.soak
@overlapping
def test_first_worker_of_a_queue_dies_with_earlier_messages(site):
    site.send("atomic", "first gate", "first", gate="first")
    last = site.send("plain", "first", "first", copies=3)
    worker = site.worker("first").ready()
    site.wait(lambda: site.noted(f"received {last}") and site.starts("first gate"))

    worker.kill()
    site.open_gate("first")
    site.worker("first")

    assert site.settled("first") == {"succeeded": 4}
    assert site.effects("first") == 3


@overlapping
def test_frozen_worker_is_replaced_and_repeats_nothing_when_it_wakes(site):
    frozen = site.worker("frozen", slots=2).ready()
    site.send("atomic", "frozen once", "frozen", gate="frozen")
    occupy(site, "frozen")
    last = site.send("plain", "frozen prefetched", "frozen", copies=3)
    site.wait(lambda: site.noted(f"received {last}") and site.starts("frozen once"))

    frozen.signal_all(signal.SIGSTOP)
    site.open_gate("frozen")
    site.worker("frozen", slots=2)
    assert site.settled("frozen") == {"succeeded": 4, "lost": 1}

    frozen.signal_all(signal.SIGCONT)
    site.wait(lambda: frozen.log().count("Dropped a second copy") >= 3)
    site.wait(lambda: site.rows("frozen") == {"succeeded": 5}, "frozen")
    assert [site.effects(f"frozen {key}") for key in ("once", "gate", "prefetched")] == [1, 1, 3]


@overlapping
def test_countdown_and_rate_limit_are_no_loss(site):
    site.shared.ready()
    site.send("plain", "countdown", "waiting", options=f"countdown={TWO_CHECKS_S}")
    site.send("limited", "limited", "waiting", copies=3)

    assert site.settled("waiting", COUNTS) == {("succeeded", 1, 1): 4}


@pytest.mark.parametrize(
    "pool",
    [
        "prefork",
        *(pytest.param(pool, marks=pytest.mark.soak) for pool in ("solo", "threads", "gevent")),
    ],
)
@overlapping
def test_long_task_and_its_backlog_are_no_loss(site, pool):
    queue = f"long.{pool}"
    site.worker(queue, pool=pool).ready()
    occupy(site, queue, "late")
    site.send("plain", queue, queue, copies=8)
    revoked = site.send("plain", f"{queue} revoked", queue)
    site.send("plain", f"{queue} expired", queue, options="expires=5")
    if pool != "solo":
        site.call(f"app.control.revoke({revoked!r})")

    pass_time(TWO_CHECKS_S)
    assert not site.rows(queue).keys() & {"lost", "held"}
    site.open_gate(queue)

    ends = {("succeeded", 1, 1): 9, ("expired", 1, 0): 1, ("revoked", 1, 0): 1}
    if pool == "solo":
        ends = {("succeeded", 1, 1): 10, ("expired", 1, 0): 1}
    assert site.settled(queue, COUNTS) == ends


@overlapping
def test_warm_shutdown_is_no_loss(site):
    worker = site.worker("warm").ready()
    occupy(site, "warm")
    last = site.send("plain", "warm", "warm", copies=3)
    site.wait(lambda: site.noted(f"received {last}"))

    worker.popen.terminate()
    pass_time(TWO_CHECKS_S)
    assert site.rows("warm", "state, is_suspect") == {("running", False): 1, ("sent", False): 3}
    site.open_gate("warm")
    worker.stop()
    site.worker("warm")

    assert site.settled("warm", COUNTS) == {("succeeded", 1, 1): 4}


@pytest.mark.soak
@overlapping
def test_backlog_behind_urgent_messages_is_no_loss(site):
    site.worker("ranked", prefetch=1).ready()
    urgent, idle = (0, 9) if site.broker.url.startswith("redis") else (9, 0)
    occupy(site, "ranked")
    site.send("plain", "idle", "ranked", copies=5, options=f"priority={idle}")
    pass_time(6)
    site.send("plain", "urgent", "ranked", copies=30, takes_s=1, options=f"priority={urgent}")
    site.open_gate("ranked")

    assert site.settled("ranked", COUNTS) == {("succeeded", 1, 1): 36}


@pytest.mark.soak
@overlapping
def test_task_that_outlasts_the_visibility_timeout_runs_once(site):
    options = {"CELERY_BROKER_TRANSPORT_OPTIONS": {"visibility_timeout": 2}}
    # A virtual host or database of its own would need another sweeper, so only the key differs.
    options["CELERY_BROKER_TRANSPORT_OPTIONS"] |= {
        f"unacked_{name}key": f"visible.{name}" for name in ("", "index_", "mutex_")
    }
    site.worker("visible", slots=2, **options).ready()
    site.send("atomic", "visible once", "visible", gate="visible")
    occupy(site, "visible")
    site.send("plain", "visible prefetched", "visible")
    site.send("plain", "visible eta", "visible", options="countdown=20")
    pass_time(3)
    # A worker that starts restores the overdue messages.
    with Connection(site.broker.url, transport_options=options.popitem()[1]) as connection:
        if connection.transport.driver_type == "redis":
            with connection.default_channel.conn_or_acquire() as client:
                client.delete("visible.mutex_")
            connection.default_channel.qos.restore_visible()
    site.worker("visible", slots=2).ready()

    pass_time(TWO_CHECKS_S)
    site.open_gate("visible")

    assert site.settled("visible") == {"succeeded": 4}
    assert {site.starts(f"visible {key}") for key in ("once", "gate", "prefetched", "eta")} == {1}
